--- Reads a program's migrations from a directory or a list. The result is in order of version, and
-- each entry has a `version`, a `name`, a `body` (SQL or a function) and, for SQL, a `checksum`.
--
-- A version is a string, since timestamps can exceed 2^64: numbers without leading zeros, separated
-- by dots.
-- @module dqlite.shared.migration_list

local core = require "dqlite.core"
local errors = require "dqlite.error"
local migration_text = require "dqlite.shared.migration_text"

local io, ipairs, pairs, sort, type = io, ipairs, pairs, table.sort, type

local migration_list = {}

local refuse = errors.refuse

-- ---- versions ----

-- Splits a name such as 2026-01-05-090000_notes.sql after the numbers that follow its date.
local function split_date(name)
  local date, rest = name:match "^(20%d%d[-_.]?%d%d[-_.]?%d%d)%f[%D](.*)$"
  if not date then return nil end
  local version = date:gsub("%D", "")
  while true do
    local number, after = rest:match "^[-_.T](%d+)Z?%f[%W](.*)$"
    if not number then return version, rest end
    version, rest = version .. "." .. number, after
  end
end

local function normalize(version)
  return (version:gsub("_", "."):gsub("0*(%d+)", "%1"))
end

--- Returns the version in a file name and the description that follows it, or nil.
function migration_list.split_name(name)
  local version, rest = name:match "^V(%d[%d._]-)__(.*)$" -- as Flyway names them
  if not version then version, rest = split_date(name) end
  if not version then version, rest = name:match "^(%d+)(.*)$" end
  if not version then return nil end
  return normalize(version), (rest:lower():gsub("%.sql$", ""):gsub("%.up$", ""):gsub("^%p+", ""))
end

--- Converts a version as a user gives it: a number, "007", "V1.2" or a file name. nil if invalid.
function migration_list.parse_version(given)
  if type(given) == "number" then return ("%.0f"):format(given) end
  local digits = given:match "^V?(%d[%d.]*)$" or given:match "^V(%d[%d_]*)$"
  return digits and normalize(digits) or (migration_list.split_name(given))
end

--- True if the version of `a` is earlier than that of `b`.
function migration_list.is_before(a, b)
  local next_of_a, next_of_b = a.version:gmatch "%d+", b.version:gmatch "%d+"
  while true do
    local x, y = next_of_a() or "", next_of_b() or ""
    if x ~= y or x == "" then return #x < #y or #x == #y and x < y end
  end
end

local function new_migration(version, name, body)
  return { version = version, name = name, body = body,
    checksum = type(body) == "string" and migration_text.checksum(body) or nil }
end

-- ---- directories ----

local NAMING = "migrations are directly in the directory, and named like 001_notes.sql,"
  .. " 20260105090000_notes.sql or V1__notes.sql"

-- Uses io.open rather than core.read_file, because directories in containers often consist of
-- symbolic links.
local function read_file(path)
  local file, reason = io.open(path, "rb")
  if not file then return nil, reason end
  local text, fault = file:read "*a"
  file:close()
  return text, fault and ("%s: %s"):format(path, fault)
end

-- Includes the files in direct subdirectories, so that they can be reported.
local function list_sql_files(dir)
  local files, _, reason = core.list_files(dir)
  if not files then return refuse("%s: %s", dir, reason) end
  local names = {}
  for i = 1, #files do
    local inner = not files[i]:find "^%." and core.list_files(dir .. "/" .. files[i])
    for _, name in ipairs(inner or {}) do files[#files + 1] = files[i] .. "/" .. name end
  end
  for _, name in ipairs(files) do
    local lower = name:lower()
    if lower:find "%.sql$" and not lower:find "%.down%.sql$" then names[#names + 1] = name end
  end
  sort(names)
  return names
end

--- Reads the migrations in a directory.
-- @tparam string dir
-- @tparam function warn called with a message for each SQL file that is not a migration
-- @treturn table|nil
-- @treturn dqlite.error|nil
function migration_list.read(dir, warn)
  local names, err = list_sql_files(dir)
  if not names then return nil, err end
  local list, taken = {}, {}
  for _, name in ipairs(names) do
    local is_other = name:find "/" or name:lower():find "%.rollback%.sql$" -- as in yoyo
    local version = not is_other and migration_list.split_name(name)
    if not version then
      warn(("%s/%s is ignored: %s"):format(dir, errors.visible(name), NAMING))
    elseif taken[version] then
      return refuse("%s: %s and %s have the same number. Renumber the one that no database has"
        .. " applied or, if it undoes the other, end its name with .down.sql", dir, taken[version],
        name)
    else
      local text, reason = read_file(dir .. "/" .. name)
      if not text then return refuse("%s", reason) end
      list[#list + 1], taken[version] = new_migration(version, name, text), name
    end
  end
  if not list[1] then
    return refuse("%s has no migrations%s: %s", dir,
      names[1] and ", only files such as " .. errors.visible(names[1]) or "", NAMING)
  end
  sort(list, migration_list.is_before)
  return list
end

-- ---- lists ----

--- Converts a list of SQL strings and functions, whose positions are their versions. Raises an
-- error if it is invalid.
function migration_list.convert(list)
  if type(list) ~= "table" then
    errors.misuse("migrations must be a list of SQL strings and functions, not a " .. type(list))
  end
  local copy = {}
  for i, each in pairs(list) do
    if type(i) ~= "number" or i ~= 1 and list[i - 1] == nil then
      errors.misuse("migrations must be a list without gaps or named fields; for a directory,"
        .. " write migrate(pool, nil, { dir = path })")
    elseif type(each) ~= "string" and type(each) ~= "function" then
      errors.misuse(("migration %d must be an SQL string or a function, not a %s"):format(i,
        type(each)))
    end
    copy[i] = new_migration(("%d"):format(i), ("migration %d"):format(i), each)
  end
  return copy
end

return migration_list
