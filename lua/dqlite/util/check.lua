--- Validates option tables. A module declares its options as a table that maps each name to a
-- check. A check returns nil for a valid value, otherwise a description of what was expected.
-- @module dqlite.util.check

local errors = require "dqlite.error"

local table, getmetatable, ipairs, pairs = table, getmetatable, ipairs, pairs
local pcall, tostring, type = pcall, tostring, type

local check = {}

local MIB = 1024 * 1024

-- Error messages for options that exist, but were passed to a call that does not accept them.
local MISPLACED = {
  consistency = "applies only to fetch calls",
  backlog = "applies only to nginx",
  max_age = "applies only to a pool's fetch calls",
  arrays = "applies only to rows, pipeline and atomic",
  reuse = "applies only to rows",
  stale = "applies only to a pool's fetch calls, together with max_age",
  mode = 'applies only to transaction(), in a plain table: transaction(fn, { mode = "read" })',
  on_error = "applies only to transaction(), in a plain table after the function",
  retries = "applies only to create_pool, dqlite.retry and pool:transaction, in a plain table",
}

--- What `getmetatable` returns for the result of dqlite.options.
check.OPTIONS_CLASS = "dqlite.options"

--- True if a table of options may have fields that `pairs` does not find.
function check.may_inherit(given)
  local class = getmetatable(given)
  return class ~= nil and class ~= check.OPTIONS_CLASS
end

--- True for a table that can be called. It could be mistaken for empty options or an empty list.
function check.is_callable_table(value)
  local class = type(value) == "table" and getmetatable(value)
  return type(class) == "table" and class.__call ~= nil
end

local function field(given, name) return given[name] end

--- Returns a plain copy of a table of options, without validation. Of the fields that it inherits
-- through `__index`, only known ones are copied: a parent may also have methods and other settings.
-- @tparam table given
-- @tparam table known its keys are the names of the options
-- @treturn table
function check.copy(given, known)
  local copy = {}
  for name, value in pairs(given) do copy[name] = value end
  if not check.may_inherit(given) then return copy end
  for name in pairs(known) do
    local ok, value = pcall(field, given, name) -- some tables raise for a missing key
    if ok then copy[name] = value end
  end
  return copy
end

--- True if options are the same as an earlier copy. Their values are compared by identity.
-- @param given the user's options
-- @tparam table copy from `check.copy`
-- @tparam table known as for `check.copy`
-- @tparam[opt] table nested the options whose tables are compared by their fields instead. Each
-- name maps to the `known` of that table
function check.is_same(given, copy, known, nested)
  if type(given) ~= "table" or type(copy) ~= "table" then return false end
  if check.may_inherit(given) then given = check.copy(given, known) end
  for name, value in pairs(copy) do
    if given[name] ~= value
      and not (nested and nested[name] and check.is_same(given[name], value, nested[name])) then
      return false
    end
  end
  for name in pairs(given) do
    if copy[name] == nil then return false end
  end
  return true
end

--- Returns an error message for invalid options, or nil if all are valid.
-- @param given the user's options
-- @tparam table known maps option names to checks. The check of a nested option table may return a
-- complete message as its second result
-- @tparam[opt] string prefix put before option names in messages, such as "tls."
-- @tparam[opt] table misplaced maps the names of options that similar calls accept to messages
-- @treturn string|nil
function check.problem(given, known, prefix, misplaced)
  if type(given) ~= "table" then
    return ("options must be a table, such as { timeout = 5 }, not a %s"):format(type(given))
  end
  for name, value in pairs(check.may_inherit(given) and check.copy(given, known) or given) do
    if not known[name] then
      local advice = misplaced and misplaced[name] or not prefix and MISPLACED[name]
      return (advice and "option '%s%s' %s" or "unknown option '%s%s'")
        :format(prefix or "", tostring(name), advice)
    end
    local expected, nested_problem = known[name](value)
    if nested_problem then return nested_problem end
    if expected then return ("option '%s%s' must be %s"):format(prefix or "", name, expected) end
  end
end

--- Validates options, and raises an error at the caller's line if they are invalid.
-- @param given the user's options; nil for none
-- @tparam table known as for `problem`
-- @tparam[opt] table misplaced as for `problem`
-- @treturn table a plain copy of the options
function check.options(given, known, misplaced)
  if given == nil then return {} end
  if type(given) == "table" then given = check.copy(given, known) end
  local problem = check.problem(given, known, nil, misplaced)
  if problem then errors.misuse(problem) end
  return given
end

--- Raises if a list has a hole or a named field, since a loop over it would skip those values.
-- @tparam table list it may have its length in `n`, as from table.pack
-- @tparam string what names the list in messages
-- @tparam[opt] table fields the set of the named fields that are allowed
function check.list(list, what, fields)
  local count, highest = 0, 0
  for key, value in pairs(list) do
    if type(key) == "number" and key >= 1 and key % 1 == 0 then
      count, highest = count + 1, key > highest and key or highest
    elseif key == "n" and type(value) == "number" then
      if value ~= #list then errors.misuse(what .. " cannot have a hole") end
    elseif not (fields and fields[key]) then
      errors.misuse(("%s cannot have the field '%s': its keys must be 1, 2, 3 and so on")
        :format(what, errors.visible(tostring(key))))
    end
  end
  if count ~= highest then errors.misuse(what .. " cannot have a hole") end
end

-- ---- value checks: each returns nil if the value is valid, or else what was expected ----

function check.seconds(value)
  if type(value) ~= "number" or not (value > 0) then
    return "a positive number of seconds"
  end
end

function check.seconds_or_none(value)
  if type(value) ~= "number" or not (value >= 0) then
    return "a number of seconds, 0 for none"
  end
end

function check.count_or_none(value)
  if type(value) ~= "number" or value < 0 or value % 1 ~= 0 then
    return "a whole number, 0 for none"
  end
end

function check.memory_limit(value)
  if check.count_or_none(value) or value > 0 and value < 32e6 or value > 1e15 then
    return "a number of bytes from 32000000 (32 MB) to 10^15, or 0 for no quota"
  end
end

function check.bytes(value)
  if type(value) ~= "number" or value < 8 or value % 1 ~= 0 then
    return "a whole number of bytes"
  end
end

function check.frame_bytes(value)
  if check.bytes(value) or value > 1024 * MIB then
    return "a whole number of bytes up to 1 GiB"
  end
end

function check.count(value)
  if type(value) ~= "number" or value < 1 or value % 1 ~= 0 then
    return "a positive whole number"
  end
end

function check.text(value)
  if type(value) ~= "string" then return "a string" end
end

function check.number(value)
  if type(value) ~= "number" then return "a number" end
end

function check.flag(value)
  if type(value) ~= "boolean" then return "true or false" end
end

function check.table(value)
  if type(value) ~= "table" then return "a table" end
end

function check.nodes(value)
  if type(value) ~= "table" and type(value) ~= "string" then return "a table or a string" end
end

-- The C modules take them as one string, separated by colons.
function check.paths(value)
  local expected, count = "a list of file names without colons, of at most 4000 bytes in all", 0
  if type(value) ~= "table" then return expected end
  for _ in pairs(value) do
    count = count + 1
    if type(value[count]) ~= "string" or not value[count]:find "^[^:%c]+$" then return expected end
  end
  if #table.concat(value, ":") > 4000 then return expected end
end

function check.fn(value)
  if type(value) ~= "function" then return "a function" end
end

local in_nginx = require "dqlite.util.platform".ngx ~= nil

function check.shared_dict(value)
  if type(value) ~= "string" then return "the name of an nginx lua_shared_dict" end
end

local function under_nginx(problem)
  return function(value)
    if in_nginx then return problem(value) end
    return "omitted: only nginx keeps connections alive"
  end
end

check.kept_text = under_nginx(check.text)
check.kept_count = under_nginx(check.count)
check.kept_count_or_none = under_nginx(check.count_or_none)

function check.anything() end

function check.one_of(...)
  local names = { ... }
  return function(value)
    for _, name in ipairs(names) do
      if value == name then return nil end
    end
    return "one of \"" .. table.concat(names, "\", \"") .. "\""
  end
end

local is_luajit = require "dqlite.util.platform".is_luajit
local int64_policy = check.one_of("string", "cdata", "number", "string-all", "wrap")

function check.int64(value)
  if value == "cdata" and not is_luajit then
    return "another policy: cdata needs LuaJIT"
  end
  return int64_policy(value)
end

function check.loop(value)
  if type(value) == "table" then
    if value.connect and value.now and value.sleep then return nil end
    return "a table with connect, now and sleep"
  end
  return check.one_of("blocking", "luv", "nginx", "cqueues")(value)
end

return check
