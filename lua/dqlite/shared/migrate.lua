--- Schema migrations. The number of migrations applied is stored in the database's `PRAGMA
-- user_version`, which changes in the same transaction as the schema.
-- @module dqlite.shared.migrate

local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local exactly_once = require "dqlite.shared.exactly_once"
local migration_text = require "dqlite.shared.migration_text"
local options = require "dqlite.config.pool_options"
local strict = require "dqlite.client.strict"

local io, error, getmetatable, ipairs, pcall = io, error, getmetatable, ipairs, pcall
local pairs, setmetatable, sort, tonumber, type = pairs, setmetatable, table.sort, tonumber, type

local migrations = {}

local refuse = errors.refuse

-- The table `dqlite_restoring` marks an unfinished restore; see dqlite.cluster.restore.
local IS_UNFINISHED = "SELECT count(*) > 0 FROM sqlite_schema WHERE name = 'dqlite_restoring'"
local VERSION = "PRAGMA user_version"

-- ---- reading migrations from a directory ----

local function refuse_numbering(dir, problem, ...)
  return refuse("%s: the files must be numbered from 1, such as 001_notes.sql, but " .. problem,
    dir, ...)
end

-- Returns `names` if their `numbers` are 1, 2, 3 and so on.
local function check_sequence(dir, names, numbers)
  if names[0] then return refuse_numbering(dir, "%s has the number 0", names[0]) end
  sort(numbers)
  for i, number in ipairs(numbers) do
    if number ~= i then
      return refuse_numbering(dir, "there is no number %d before %s", i, names[number])
    end
  end
  return names
end

-- Returns the file names indexed by their number. Down migrations, such as 001_notes.down.sql, are
-- ignored.
local function find(dir)
  local files, _, reason = core.list_files(dir)
  if not files then return refuse("%s: %s", dir, reason) end
  sort(files)
  local names, numbers, unnumbered = {}, {}, nil
  for _, name in ipairs(files) do
    local is_sql = name:lower():find "%.sql$" and not name:lower():find "%.down%.sql$"
    local number = is_sql and tonumber(name:match "^%d*")
    if number and names[number] then
      return refuse("%s: %s and %s have the same number", dir, names[number], name)
    elseif number then
      names[number], numbers[#numbers + 1] = name, number
    elseif is_sql then
      unnumbered = unnumbered or name
    end
  end
  if numbers[1] then return check_sequence(dir, names, numbers) end
  if unnumbered then return refuse_numbering(dir, "%s does not begin with a number", unnumbered) end
  return refuse_numbering(dir, "there is no number 1")
end

-- Uses io.open rather than core.read_file, because directories in containers often consist of
-- symbolic links.
local function read_file(path)
  local file, reason = io.open(path, "rb")
  if not file then return nil, reason end
  local text, fault = file:read "*a"
  file:close()
  return text, fault and ("%s: %s"):format(path, fault)
end

local function read(dir)
  local names, err = find(dir)
  if not names then return nil, err end
  local list = {}
  for i, name in ipairs(names) do
    local text, reason = read_file(dir .. "/" .. name)
    if not text then return refuse("%s", reason) end
    list[i] = text
  end
  return list, names
end

-- ---- migrations given as a list of SQL strings and functions ----

local function check_list(list)
  if type(list) ~= "table" then
    errors.misuse("migrations must be a list of SQL strings and functions, not a " .. type(list))
  end
  local copy = {}
  for i, each in pairs(list) do
    copy[i] = each
    if type(i) ~= "number" or i ~= 1 and list[i - 1] == nil then
      errors.misuse("migrations must be a list without gaps or named fields; for a directory,"
        .. " write migrate(pool, nil, { dir = path })")
    elseif type(each) ~= "string" and type(each) ~= "function" then
      errors.misuse(("migration %d must be an SQL string or a function, not a %s"):format(i,
        type(each)))
    end
  end
  return copy, {}
end

-- ---- foreign keys ----

-- DROP TABLE first deletes the rows, which cascades to the tables that refer to them. A migration
-- that drops a table is therefore restarted with foreign keys off, and they are checked before
-- COMMIT (https://sqlite.org/lang_altertable.html#otheralter).
local NEEDS_NO_KEYS = errors.new {
  kind = "value",
  message = "the migration drops a table, so it restarts with foreign keys off",
  retryable = true,
}

local TURN_OFF = "PRAGMA foreign_keys = OFF"
-- The prefix "temp." keeps a table of the same name from hiding the function.
local ORPHANS = [[SELECT printf('rows of %s would refer to missing rows of %s', "table", parent)]]
  .. " AS what, count(*) AS count, ifnull(', the first with rowid ' || min(rowid), '') AS first"
  .. " FROM temp.pragma_foreign_key_check GROUP BY 1"

-- Turns foreign keys off, which must happen before the transaction. Returns the counts of existing
-- violations. The pool closes the altered connection when it comes back.
local function turn_keys_off(conn)
  local done, err = conn:execute(TURN_OFF)
  if not done then return nil, err end
  local rows, failed = conn:fetch(ORPHANS)
  -- Tolerate foreign keys that cannot be checked because their parent key is missing: the migration
  -- may fix that.
  if not rows and failed.kind ~= "sql" then return nil, failed end
  local counts = {}
  for _, row in ipairs(rows or {}) do counts[row.what] = row.count end
  return counts
end

local function check_keys(conn, before)
  local rows, err = conn:fetch(ORPHANS)
  if not rows then return nil, err end
  for _, row in ipairs(rows) do
    if row.count > (before[row.what] or 0) then
      return refuse("%s (%d%s)", row.what, row.count, row.first)
    end
  end
  return true
end

-- ---- one migration ----

-- Returned while a restore is in progress. The migration is retried until its timeout expires.
local UNFINISHED = errors.new {
  kind = "busy",
  message = "the database is being restored: if the restore failed, run it again",
  retryable = true,
}

local Step = {}
Step.__index = Step

-- Runs before each attempt's transaction: turns foreign keys off if an earlier attempt found that
-- the migration needs that. SQLite ignores the PRAGMA inside a transaction.
function Step:prepare(conn)
  if not self.needs_no_keys then return true end
  local err
  self.orphans, err = turn_keys_off(conn)
  return self.orphans, err
end

function Step:run_text(conn, text)
  local statements, second = migration_text.read(text)
  if not statements then return nil, second end
  self.needs_no_keys = second
  if second and not self.orphans then return nil, NEEDS_NO_KEYS end
  if statements == "" then return true end
  return conn:script(statements)
end

-- Runs a migration function. If the connection detects a statement that needs foreign keys off,
-- such as DROP TABLE, while they are on, the attempt fails and is retried with them off.
function Step:run_function(conn, fn)
  local found = classes.state_of(conn).detected
  found.needs_no_keys = false
  local ok, done, err = pcall(fn, conn)
  self.needs_no_keys = found.needs_no_keys
  if self.needs_no_keys and not self.orphans then return nil, NEEDS_NO_KEYS end
  if not ok then error(done, 0) end
  if errors.is_failure(done, err) then return nil, err end
  return true
end

function Step:apply(conn, migration)
  local run = type(migration) == "string" and self.run_text or self.run_function
  local done, err = run(self, conn, migration)
  if done and self.orphans then done, err = check_keys(conn, self.orphans) end
  if not done then return nil, err end
  return conn:execute(("PRAGMA user_version = %d"):format(self.number))
end

-- Runs inside the transaction: applies the next migration, if any, and returns the new version.
function Step:advance(conn)
  local found, err = conn:fetchval(IS_UNFINISHED)
  if not found then return nil, err end
  self.is_unfinished = found == 1
  if self.is_unfinished then return nil, UNFINISHED end
  local version, unread = conn:fetchval(VERSION)
  if not version then return nil, unread end
  local latest = #self.list
  if version > latest then
    return refuse("the database is at version %d, but this program knows only %d migrations: use a"
      .. " newer version of the program", version, latest)
  end
  -- Nothing to do if the schema is up to date, or if an earlier attempt or another program has
  -- already applied this migration.
  if version == latest or self.number and version >= self.number then return version end
  self.number = version + 1
  local done, failed = self:apply(conn, self.list[self.number])
  return done and self.number, failed
end

-- This module's own statements are safe to retry after a lost response, however long they took.
local function is_repeatable(problem)
  local text = problem.sql
  return problem.fatal
    and (text == IS_UNFINISHED or text == VERSION or text == TURN_OFF or text == ORPHANS)
end

-- Applies the next migration. Returns the version of the database.
local function apply_next(pool, list, names, deadline)
  local step = setmetatable({
    list = list,
    number = nil, -- the migration being applied
    is_unfinished = false, -- the last attempt found a restore in progress
    needs_no_keys = false, -- the migration needs foreign keys off
    orphans = nil, -- once foreign keys are off: the counts of violations that already existed
  }, Step)
  local version, err = exactly_once.until_known(pool, function(conn) return step:advance(conn) end,
    deadline - pool.loop.now(), is_repeatable, function(conn) return step:prepare(conn) end)
  if version or not errors.is_error(err) then return version, err end
  if step.is_unfinished and err.kind == "timeout" then return nil, UNFINISHED end
  if not step.number then return nil, err end
  local name = names[step.number] or "migration " .. step.number
  return nil, errors.with(err, { message = ("%s: %s"):format(name, err.message) })
end

local function run(pool, list, opts)
  if getmetatable(pool) ~= "dqlite.pool" then
    errors.misuse "migrate takes a pool: see dqlite.create_pool"
  end
  local settings = options.migrate(opts)
  if settings.dir and list ~= nil then errors.misuse "migrate takes a list or `dir`, not both" end
  local found, names = (settings.dir and read or check_list)(settings.dir or list)
  if not found then return nil, names end
  pool:bind()
  local deadline = pool.loop.now() + (settings.timeout or pool.settings.timeout)
  local version, err
  repeat
    version, err = apply_next(pool, found, names, deadline)
  until version == nil or version == #found
  if version then return version end
  return nil, err
end

-- With a strict pool, functions receive a strict connection, and every failure is raised.
local function run_strict(pool, list, opts)
  local wrapped = type(list) == "table" and {}
  for i, each in pairs(wrapped and list or {}) do wrapped[i] = strict.callback(each) end
  local version, err = run(pool, wrapped or list, opts)
  if version then return version end
  if errors.is_error(err) then errors.raise(err) end
  error(err, 0)
end

--- See dqlite.migrate.
function migrations.run(pool, list, opts)
  local target = strict.unwrap(pool)
  return (target == pool and run or run_strict)(target, list, opts)
end

return migrations
