--- Schema migrations. Each is applied and recorded in one transaction, which first compares the
-- whole history, so that concurrent callers and retries never apply one twice.
-- @module dqlite.shared.migrate

local classes = require "dqlite.util.class"
local errors = require "dqlite.error"
local exactly_once = require "dqlite.shared.exactly_once"
local histories = require "dqlite.shared.migration_history"
local migration_list = require "dqlite.shared.migration_list"
local migration_text = require "dqlite.shared.migration_text"
local options = require "dqlite.config.pool_options"
local report = require "dqlite.loop.suspend".report
local strict = require "dqlite.client.strict"

local error, getmetatable, ipairs, pcall = error, getmetatable, ipairs, pcall
local pairs, setmetatable, type = pairs, setmetatable, type

local migrations = {}

local refuse = errors.refuse

-- The table `dqlite_restoring` marks an unfinished restore; see dqlite.cluster.restore.
local IS_UNFINISHED = "SELECT count(*) > 0 FROM sqlite_schema WHERE name = 'dqlite_restoring'"
local BRIEFLY = require "dqlite.config.options".new { busy_timeout = 0.2 }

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

-- ---- one transaction ----

-- Returned while a restore is in progress. The migration is retried until its timeout expires.
local UNFINISHED = errors.new {
  kind = "busy",
  message = "the database is being restored: if the restore failed, run it again",
  retryable = true,
}

local Step = {}
Step.__index = Step

-- A step is one transaction, with its retries. `job` has the `pool`, the `list` of migrations, the
-- `deadline`, and `allows_newer`.
local function new_step(job)
  return setmetatable({
    job = job,
    migration = nil, -- the one being applied
    is_applying = false, -- the last attempt ended inside the migration
    is_unfinished = false, -- the last attempt found a restore in progress
    needs_no_keys = false, -- the migration needs foreign keys off
    orphans = nil, -- once foreign keys are off: the counts of violations that already existed
  }, Step)
end

local function name_in(err, migration)
  if not errors.is_error(err) then return err end
  return errors.with(err, { message = ("%s: %s"):format(migration.name, err.message) })
end

-- Runs before each attempt's transaction: turns foreign keys off if an earlier attempt found that
-- the migration needs that. SQLite ignores the PRAGMA inside a transaction.
function Step:prepare(conn)
  self.is_applying = false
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

-- Applies the next pending migration.
function Step:apply(conn, history)
  local is_sound, conflict = history:check(self.job.allows_newer)
  if not is_sound then return nil, conflict end
  local pending = history:pending()[1]
  self.migration = self.migration or pending
  -- An earlier attempt or another program may have applied it.
  if not pending or pending ~= self.migration then return history end
  local body = pending.body
  local run = type(body) == "string" and self.run_text or self.run_function
  self.is_applying = true
  local done, err = run(self, conn, body)
  if not done then return nil, err end
  self.is_applying = false
  if self.orphans then done, err = check_keys(conn, self.orphans) end
  if not done then return nil, err end
  return history:save(conn, self.migration)
end

function Step:read_history(conn)
  local found, err = conn:fetchval(IS_UNFINISHED)
  if not found then return nil, err end
  self.is_unfinished = found == 1
  if self.is_unfinished then return nil, UNFINISHED end
  return histories.read(conn, self.job.list)
end

-- Returns the result of action(step, conn, history). Without an action, returns the history, and
-- does not take the write lock.
function Step:run(action)
  local pool = self.job.pool
  local function try(conn)
    local history, err = self:read_history(conn)
    if not (history and action) then return history, err end
    return action(self, conn, history)
  end
  -- This module's own statements are safe to retry after a lost response, however long they took.
  local function is_repeatable(problem) return problem.fatal and not self.is_applying end
  local plan = { timeout = self.job.deadline - pool.loop.now() }
  if not action then plan.mode = "read" end
  local history, err = exactly_once.until_known(pool, try, plan, is_repeatable,
    function(conn) return self:prepare(conn) end)
  if self.is_unfinished and errors.is_error(err) and err.kind == "timeout" then err = UNFINISHED end
  return history, self.migration and name_in(err, self.migration) or err
end

-- ---- the whole run ----

--- Returns true if neither the history nor the text of a pending migration is a reason to refuse a
-- run; otherwise, nil and the error.
function migrations.check(history, allows_newer)
  local is_sound, conflict = history:check(allows_newer)
  if not is_sound then return nil, conflict end
  for _, migration in ipairs(history:pending()) do
    if type(migration.body) == "string" then
      local statements, err = migration_text.read(migration.body)
      if not statements then return nil, name_in(err, migration) end
    end
  end
  return true
end

-- Reconciles the table and the count. Nothing is pending, so a caller that may not write, or would
-- have to wait for the write lock, leaves this to a later run. BEGIN raises an error if the caller
-- itself holds the lock.
local function try_to_save(conn, job)
  local ok, has_begun = pcall(conn.execute, conn, "BEGIN IMMEDIATE", BRIEFLY)
  if not (ok and has_begun) then return end
  local history = new_step(job):read_history(conn)
  local is_saved = history and history:check(job.allows_newer) and history:save(conn)
  conn:execute(is_saved and "COMMIT" or "ROLLBACK")
end

local function apply_pending(job)
  local history, err = new_step(job):run()
  if not history then return nil, err end
  local is_sound, conflict = migrations.check(history, job.allows_newer)
  if not is_sound then return nil, conflict end
  while history:pending()[1] do
    history, err = new_step(job):run(Step.apply)
    if not history then return nil, err end
  end
  if history:needs_saving() then job.pool:with(function(conn) try_to_save(conn, job) end) end
  return history
end

local function set_baseline(job, given)
  local version = migration_list.parse_version(given) or errors.visible(given)
  return new_step(job):run(function(_, conn, history)
    local done, err = history:set_baseline(version)
    if not done then return nil, err end
    if history.count < history.stored_count then
      report(("the baseline lowers PRAGMA user_version from %d to %d: all later migrations will"
        .. " run"):format(history.stored_count, history.count))
    end
    return history:save(conn)
  end)
end

local function new_job(pool, list, settings)
  pool:bind()
  return { pool = pool, list = list, allows_newer = settings.allow_newer,
    deadline = pool.loop.now() + (settings.timeout or pool.settings.timeout) }
end

--- Returns the history (dqlite.shared.migration_history), or nil and the error. Changes nothing.
-- @tparam table pool
-- @tparam table list from dqlite.shared.migration_list
function migrations.inspect(pool, list)
  return new_step(new_job(pool, list, {})):run()
end

--- Applies the pending migrations or sets a baseline. Returns the history, or nil and the error.
-- @tparam table pool
-- @tparam table list from dqlite.shared.migration_list
-- @tparam table settings the options of dqlite.migrate
function migrations.update(pool, list, settings)
  local job = new_job(pool, list, settings)
  if settings.baseline then return set_baseline(job, settings.baseline) end
  return apply_pending(job)
end

local function run(pool, given, opts)
  if getmetatable(pool) ~= "dqlite.pool" then
    errors.misuse "migrate takes a pool: see dqlite.create_pool"
  end
  local settings = options.migrate(opts)
  local list, history, err
  if settings.dir and given ~= nil then errors.misuse "migrate takes a list or `dir`, not both" end
  if settings.dir then
    list, err = migration_list.read(settings.dir, report)
  else
    list = migration_list.convert(given)
  end
  if list then history, err = migrations.update(pool, list, settings) end
  if history then return history.count end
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
