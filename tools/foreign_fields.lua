-- foreign_fields.lua FILE...: reports where a file writes a field of an object that another file
-- has made. A file's own objects are `self`, tables and classes that it makes, and fields in one
-- of its table constructors.

-- The exceptions: the beginning of a file's name, the object, and the reason.
local EXCEPTIONS = {
  { "lua/dqlite/client/last_insert_id.lua", "result", "C makes the results" },
  { "lua/dqlite/client/lifecycle.lua", "conn", "it records the SQL of the current call" },
  { "lua/dqlite/client/preflight.lua", "conn.detected", "it is a list of what was found out" },
  { "lua/dqlite/client/server_features.lua", "conn.detected", "likewise" },
  { "lua/dqlite/util/class.lua", "class", "it is being defined" },
  { "lua/dqlite/util/class.lua", "state", "all objects with one have this field" },
  { "lua/dqlite/util/result_copy.lua", "own", "C has just made this copy for it" },
  { "lua/dqlite/command.lua", "parser", "argparse calls its method `error`" },
  { "lua/dqlite/command/status_page.lua", "document", "this is JavaScript" },
  { "lua/dqlite/session.lua", "rows", "C makes the messages" },
  { "lua/dqlite/session.lua", "response.rows", "likewise" },
  { "lua/dqlite/shared/dict.lua", "row", "C makes the rows" },
  { "lua/dqlite/shared/feed_tables.lua", "row", "likewise" },
  { "lua/dqlite/shared/migration_history.lua", "record", "likewise" },
  { "lua/dqlite/loop/", "wait", "the parts of a scheduler share what stands for a coroutine" },
  { "lua/dqlite/loop/", "last", "a wait" },
  { "lua/dqlite/loop/", "loop", "each layer of a loop adds its functions" },
  { "lua/dqlite/loop/backend/luv.lua", "stream",
    "its own kind, of a class that loop/stream.lua makes" },
  { "lua/dqlite/loop/backend/host.lua", "entry", "poll(2) gets the same list again" },
}

local function without_comments(path)
  local lines = {}
  for line in io.lines(path) do lines[#lines + 1] = line:gsub("%-%-.*", "") end
  return lines
end

-- Returns the names of what a file makes, and the fields that its constructors list.
local function own_of(lines)
  local own = { self = true }
  for _, line in ipairs(lines) do
    local names, value = line:match "^%s*local ([%w_, ]+) = (.*)"
    if names and (value:find "^{" or value:find "^setmetatable%(") then
      own[names:match "^[%w_]+"] = true
    end
    for name in line:gmatch "setmetatable%(([%w_]+)," do own[name] = true end
    for field in line:gmatch "[{,]%s*([%w_]+) = " do own["." .. field] = true end
    local listed = line:match "^%s+([%w_]+) = .*,%s*$"
    if listed then own["." .. listed] = true end
  end
  return own
end

local used = {}

local function is_excepted(path, object)
  for _, each in ipairs(EXCEPTIONS) do
    if object == each[2] and path:sub(1, #each[1]) == each[1] then
      used[each] = true
      return true
    end
  end
end

-- Returns what a line assigns to.
local function targets_of(line)
  local left = (" " .. line):match "^(.-) = "
  if not left then return "" end
  return left:gsub(".* then ", ""):gsub(".* do ", ""):gsub(".* else ", "")
end

local function check(path)
  local lines = without_comments(path)
  local own = own_of(lines)
  for number, line in ipairs(lines) do
    for target in targets_of(line):gmatch "[^,]+" do
      local object, field = target:match "^%s*([%w_.]+)%.([%w_]+)$"
      local is_own = object and (own[object] or own["." .. field] or object:find "^%u[%w_]*$")
      if object and not is_own and not is_excepted(path, object) then
        print(("%s:%d: %s.%s"):format(path, number, object, field))
      end
    end
  end
end

for _, path in ipairs(arg) do check(path) end
for _, each in ipairs(EXCEPTIONS) do
  if not used[each] then print(("no exception is needed for %s in %s"):format(each[2], each[1])) end
end
