--- Implements conn:script: splits SQL text into statements and runs them one at a time.
-- @module dqlite.client.script

local calls = require "dqlite.client.calls"
local cleanup = require "dqlite.util.cleanup"
local errors = require "dqlite.error"
local lifecycle = require "dqlite.client.lifecycle"
local options = require "dqlite.config.options"
local preflight = require "dqlite.client.preflight"
local retry = require "dqlite.client.retry"
local savepoints = require "dqlite.client.savepoint"
local statement_info = require "dqlite.client.statement_info"

local ipairs, type = ipairs, type

local script = {}

local function with_index(i, err)
  return errors.is_error(err) and errors.with(err, { index = i }) or err
end

local function problem(conn, info)
  if info.problem then return calls.refuse(info.problem, info.reason, info) end
  if info.params > 0 then
    return calls.refuse("value", "a script takes no parameters: run this statement with execute",
      info)
  end
  return calls.check_reads_only(conn, info)
end

-- Checks all statements before the first one runs.
local function check(conn, list)
  if #list == 0 then return errors.new { kind = "value", message = "the script is empty" } end
  for i, info in ipairs(list) do
    local wrong = calls.check_control(conn, info) or problem(conn, info)
    if wrong then return with_index(i, wrong) end
  end
end

-- Runs one statement. Returns whether a transaction opened by the script is open afterwards, and
-- the error, if any. `opened` is that flag before the statement.
local function run_one(conn, info, opened)
  local ready, err = true, nil
  -- Outside a transaction, SAVEPOINT opens one.
  if info.kind == "savepoint" then ready, err = savepoints.find_open(conn) end
  local was_open = conn.core:transaction()
  if ready then ready, err = preflight.send(conn, info) end
  if not ready then return opened, err end
  local done, failed = calls.run(conn, "execute", info, info.text)
  calls.end_handle(conn, info, failed)
  if not done then return opened, failed end
  if info.kind == "commit" or info.kind == "rollback" then return false end
  return info.kind == "begin" or opened or info.kind == "savepoint" and not was_open
end

local function run_all(conn, list)
  local opened, has_committed = false, false
  local has_written = conn.core:transaction() -- perhaps, before the script
  for i, info in ipairs(list) do
    local err
    opened, err = run_one(conn, info, opened)
    if err then
      if opened and conn.core:transaction() then savepoints.undo(conn, "transaction") end
      return nil, with_index(i, has_committed and retry.as_partial(err) or err)
    end
    local _, surely_open = conn.core:transaction()
    if info.kind == "rollback" and info.control then has_written = false end
    has_written = has_written or info.writes and not info.control and not info.alters
      or info.is_read and conn.core:has_write_lock() -- a function of an extension can then write
    has_committed = has_committed or has_written and not surely_open
  end
  return #list
end

--- Splits a script into the infos of its statements. Raises unless it is a string.
function script.read(text)
  if type(text) ~= "string" then
    errors.misuse("a script must be a string, not a " .. type(text))
  end
  return statement_info.split(text)
end

--- See Connection:script. `list` is from `read`.
function script.run(conn, text, list, opts)
  lifecycle.check_usable(conn)
  local settings = opts == nil and conn.settings or options.call(opts, conn.settings)
  local wrong = check(conn, list)
  if wrong then return lifecycle.reject(conn, wrong) end
  local ready, err = lifecycle.begin_with(conn, text, settings)
  if not ready then return lifecycle.reject(conn, err) end
  return lifecycle.finish(conn, cleanup.on_close(conn.abandon_transaction, run_all, conn, list))
end

return script
