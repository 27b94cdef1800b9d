--- A prepared statement, from `conn:prepare`. It has the query methods of a connection, without the
-- SQL argument.
--
-- A statement with `RETURNING *`, or with `SELECT *` on an unguarded node, is sent as text each
-- time, because its column names could be stale after a schema change.
-- Name the columns to avoid that.
-- @classmod dqlite.statement
-- @tfield int nparams the number of parameters

local calls = require "dqlite.client.calls"
local classes = require "dqlite.util.class"
local cleanup = require "dqlite.util.cleanup"
local copy_arguments = require "dqlite.config.options".copy_arguments
local core = require "dqlite.core"
local errors = require "dqlite.error"
local executemany = require "dqlite.client.executemany"
local lifecycle = require "dqlite.client.lifecycle"
local preflight = require "dqlite.client.preflight"
local request = require "dqlite.client.request"
local rows = require "dqlite.client.rows"

local statement = {}

local states, state_of = classes.states, classes.state_of

local Statement = {}
Statement.__name = "dqlite.statement"

-- A statement that the scanner does not recognize is sent anyway, so the server reports the error.
local function check_preparable(info)
  if info.problem then return calls.refuse(info.problem, info.reason, info) end
  if info.preparable or info.kind == "unknown" then return nil end
  return calls.refuse("value",
    info.verb .. " cannot be prepared because preparing it may run it: use execute or fetch", info)
end

-- Connection -> linked list of its statements that were garbage-collected without being closed.
local collected = setmetatable({}, { __mode = "k" })

-- Closes the connection's garbage-collected statements. This is deferred to the next `prepare`,
-- because a statement's last call may still be in progress when its finalizer runs.
local function close_collected(conn)
  local list = collected[conn]
  local entry = list and list.first
  if entry then list.first = false end
  while entry do
    request.close_statement(conn, entry.stmt)
    entry = entry.next
  end
end

local function new(conn, stmt, info)
  local list, entry = collected[conn] or { first = false }, { stmt = stmt, next = false }
  collected[conn] = list
  return classes.public({
    conn = conn,
    stmt = stmt, -- its handle in the C session; nil once closed
    -- On collection, adds the statement to the list of those that the next `prepare` closes. A
    -- finalizer must not allocate, so `entry` is created in advance.
    finalizer = cleanup.on_collect(function() entry.next, list.first = list.first, entry end),
  }, Statement, { nparams = info.params })
end

--- See Connection:prepare.
-- @local
function statement.prepare(conn, text)
  lifecycle.check_usable(conn)
  local info = request.info(conn, text)
  local err = check_preparable(info)
  if err then return lifecycle.reject(conn, err) end
  local ready, refused = lifecycle.begin(conn, text)
  if not ready then return lifecycle.reject(conn, refused) end
  close_collected(conn)
  ready, refused = preflight.check(conn, info)
  local stmt = ready and request.new_statement(conn, info)
  if ready then ready, refused = request.run(conn, "prepare", stmt) end
  if not ready then
    request.close_statement(conn, stmt)
    return lifecycle.finish(conn, nil, refused)
  end
  lifecycle.leave(conn)
  return new(conn, stmt, info)
end

-- ---- public methods ----

-- Returns the connection and the statement's handle. Raises if the statement is closed.
local function parts_of(self)
  local state = state_of(self)
  if not state.stmt then errors.misuse("the statement is closed") end
  return state.conn, state.stmt
end

--- Runs the statement. See `conn:execute`.
-- @function Statement:execute
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @treturn Outcome|nil
-- @treturn dqlite.error|nil the error

--- Fetches all rows by column name. See `conn:fetch`.
-- @function Statement:fetch
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @treturn {Row,...}|nil
-- @treturn dqlite.error|nil the error

--- Fetches all rows by position. See `conn:fetchall`.
-- @function Statement:fetchall
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @treturn {Array,...}|nil
-- @treturn dqlite.error|nil the error

--- Fetches the first row by column name. See `conn:fetchone`.
-- @function Statement:fetchone
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @treturn Row|nil the row; nil without an error if there is none
-- @treturn dqlite.error|nil the error

--- Fetches the first column of the first row. See `conn:fetchval`.
-- @function Statement:fetchval
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @return the value; nil for NULL and when there is no row
-- @treturn dqlite.error|nil the error

--- Fetches the first column of all rows. See `conn:fetchcol`.
-- @function Statement:fetchcol
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @treturn {any,...}|nil
-- @treturn dqlite.error|nil the error

--- Runs the statement and returns its rows and metadata. See `conn:query`.
-- @function Statement:query
-- @param[options=FetchOptions] ... a table of parameters or a single value
-- @treturn Result|nil
-- @treturn dqlite.error|nil the error

for _, name in ipairs(calls.NAMES) do
  local call, resume, keep_arguments = core.call[name], calls.resume, core.keep_arguments
  Statement[name] = function(self, ...)
    local state = states[self] or state_of(self)
    local conn, stmt = state.conn, state.stmt
    if not stmt then parts_of(self) end
    local want, first, second = call(conn.core, stmt, ...)
    if not want then return first end
    return resume(conn, name, want, first, second, keep_arguments(want, stmt, ...))
  end
end

--- Iterates over rows, holding only one batch of them in memory. See `conn:rows`.
-- @param[options=RowsOptions] ... a table of parameters or a single value
-- @treturn[nodiscard] fun():Row iterator. Errors are raised
-- @treturn {string,...}|nil the names of the columns, if the `arrays` option is set
function Statement:rows(...)
  local conn, stmt = parts_of(self)
  return rows.open(conn, copy_arguments(stmt, ...))
end

--- Runs the statement once for each set of parameters, atomically. See `conn:executemany`.
-- @tparam {Parameters,...}|fun():Parameters? list parameter sets, or an iterator that returns them
-- @tparam[opt] CallOptions opts
-- @treturn Outcome|nil the total `rows_affected`
-- @treturn dqlite.error|nil the error; `index` identifies the parameter set
function Statement:executemany(list, opts)
  local conn, stmt = parts_of(self)
  return executemany.execute(conn, stmt, executemany.read(list), opts)
end

--- Closes the statement. The server is notified with the connection's next request. Calling `close`
-- again does nothing.
-- @treturn true
function Statement:close()
  local state = state_of(self)
  request.close_statement(state.conn, state.stmt)
  state.stmt = nil
  return true
end

Statement.__close = Statement.close

function Statement:__tostring()
  return ("dqlite statement (%s)"):format(state_of(self).stmt and "open" or "closed")
end

classes.lock(Statement)

return statement
