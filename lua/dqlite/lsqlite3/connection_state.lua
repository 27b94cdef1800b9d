--- Emulates the state that SQLite keeps per connection: the transaction, the change counters and
-- the last error. There is one such state per nginx request or coroutine (see @{dqlite.lsqlite3}).
-- Statements run on any pooled connection, except while a transaction, a PRAGMA or a temporary
-- table requires one connection to be kept ("pinned").
-- @{dqlite.lsqlite3} says to whom it belongs here.
-- @module dqlite.lsqlite3.connection_state

local classes = require "dqlite.util.class"
local Connection = require "dqlite.client.connection".Connection
local core = require "dqlite.core"
local drop_table = require "dqlite.client.drop_table"
local errors = require "dqlite.error"
local loops = require "dqlite.loop"
local ngx = require "dqlite.util.platform".ngx
local pool_slots = require "dqlite.pool.slots"
local sql = require "dqlite.client.statement_info"
local unknown_ids = require "dqlite.client.last_insert_id".unknown

local tostring = tostring
local ipairs, setmetatable, type = ipairs, setmetatable, type

local NULL = core.null
local OK, ERROR, IOERR, ROW, DONE = 0, 1, 10, 100, 101

-- SQLite's messages for the result codes that are not errors.
local MESSAGES = {
  [OK] = "not an error", [ROW] = "another row available", [DONE] = "no more rows available",
}

local MAX_ATTEMPTS = 3 -- per statement, when pooled connections turn out to be lost

-- Database object -> true if the program itself has turned foreign keys on.
local wants_foreign_keys = setmetatable({}, { __mode = "k" })

local State = {}
State.__index = State

local connection_state = {}

--- Returns the state of the calling request or coroutine, creating it on first use.
-- @tparam table db
-- @treturn table
function connection_state.of(db)
  if db.closed then errors.misuse "attempt to use closed sqlite database" end
  db.pool:bind()
  local loop, states, key = db.pool.loop.name, db.states, db
  if loop == "nginx" then
    states = ngx.ctx
  elseif loop ~= "blocking" then
    key = loops.running()
  end
  states[key] = states[key] or setmetatable({
    pool = db.pool,
    db = db,
    is_per_coroutine = key ~= db,
    conn = false, -- the pinned connection, if any
    has_begun = false, -- a transaction is open on the pinned connection
    status = OK, -- of the last call: an error object, or OK, ROW or DONE
    runs = 0, -- how many statements it has run
    statements = {}, -- maps a statement shared by nginx requests to this request's copy
    changes = 0, total_changes = 0, last_id = 0,
  }, State)
  return states[key]
end

-- ---- statements ----

-- Returns true if the connection cannot go back to the pool yet: a transaction is open, or it has a
-- PRAGMA or a temporary table, which other connections would not see. A transaction on a lost
-- connection counts as open until COMMIT or ROLLBACK, so that its remaining statements fail rather
-- than run in autocommit mode.
local function must_stay_pinned(self, conn, info)
  if conn:is_open() or info.ends then self.has_begun = conn:in_transaction() end
  return self.has_begun or conn:is_open() and conn.core:is_altered()
end

-- Calls a method on `self.conn`, first taking a connection from the pool if there is none. If a
-- newly taken connection turns out to be lost, another one is tried. Afterwards the connection is
-- released, unless later statements need it.
local function call_pinned(self, info, method, ...)
  local tries = self.conn and 1 or MAX_ATTEMPTS
  local result, err
  repeat
    local conn, failed = self.conn, nil
    if not conn then conn, failed = self.pool:acquire() end
    if not conn then return nil, failed end
    conn = classes.state_of(conn)
    self.conn = conn
    -- Lets the pool reclaim the connection if the coroutine dies.
    if self.is_per_coroutine then pool_slots.mark_scoped(conn.lease) end
    result, err = method(conn, ...)
    if not must_stay_pinned(self, conn, info) then self:release() end
    tries = tries - 1
  until result or tries == 0 or not (err.fatal and err.retryable)
  return result, err
end

-- Converts rows to the values that SQLite itself returns: no booleans, and nil for NULL.
local function to_sqlite_values(result)
  for _, row in ipairs(result) do
    for i = 1, #result.columns do
      local value = row[i]
      if type(value) == "boolean" then row[i] = value and 1 or 0 end
      if value == NULL then row[i] = nil end
    end
  end
end

local function count(self, info, result)
  local changes = result and result.rows_affected or 0
  self.changes, self.total_changes = changes, self.total_changes + changes
  if info.inserts and changes > 0 then
    self.last_id = result.last_insert_id
      or not (info.returning or unknown_ids[result]) and self.last_id
  end
end

--- Returns the rowid of the last inserted row. Raises if the node has not reported it.
function State:last_insert_rowid()
  return self.last_id or errors.misuse("last_insert_rowid is not known after this statement: get"
    .. " the id with a RETURNING clause")
end

-- ---- last_insert_rowid(), changes() and total_changes() in SQL ----

local COUNTERS = { "last_insert_rowid", "changes", "total_changes" }
local READ_COUNTERS = "SELECT last_insert_rowid() || '', changes() || '', total_changes() || ''"

-- Returns the SQL to use instead of each function whose value on the connection, in `found`, is due
-- to another caller. A statement that inserts several rows still sees its own rowids.
local function substitutes_for(self, found)
  local own, substitutes = { self.last_id, self.changes, self.total_changes }, {}
  for i, name in ipairs(COUNTERS) do
    local value = own[i] and tostring(core.int64(own[i]))
    substitutes[name] = value and value ~= found[i]
      and ("coalesce(nullif(%s(), %s), %s)"):format(name, found[i], value)
  end
  return substitutes
end

-- Returns the text with the substitutes, and what each of them has replaced.
local function substitute(text, substitutes)
  local tokens, originals = {}, {}
  for kind, value, first, last in core.tokens(text) do
    tokens[#tokens + 1] = { kind = kind, value = value, first = first, last = last }
  end
  for i = #tokens - 2, 1, -1 do
    local name, close, new = tokens[i], tokens[i + 2], substitutes[tokens[i].value]
    if new and tokens[i + 1].kind == "(" and close.kind == ")" then
      originals[new] = text:sub(name.first, close.last)
      text = text:sub(1, name.first - 1) .. new .. text:sub(close.last + 1)
    end
  end
  return text, originals
end

local function query_with_own_counters(conn, info, self, ...)
  local found, err = conn:fetchall(READ_COUNTERS)
  if not found then return nil, err end
  local text, originals = substitute(info.text, substitutes_for(self, found[1]))
  local result, failed = conn:query(text, ...)
  for i, name in ipairs(result and result.columns or {}) do
    result.columns[i] = name:gsub("coalesce%(nullif%b(), %-?%d+%)", originals)
  end
  return result, failed
end

-- ---- running a statement ----

--- Runs a statement.
-- @tparam string text
-- @param ... parameters
-- @treturn table|nil as for Connection:query, but without dqlite.null and booleans
function State:run(text, ...)
  local info = sql.examine(text)
  local result, err
  self.runs = self.runs + 1
  text = sql.locking_begin(info) or text
  if info.depends_on == "inserts" and not self.conn then self:last_insert_rowid() end -- or raise
  if info.drops_table and not wants_foreign_keys[self.db] then
    result, err = call_pinned(self, info, drop_table.run, text, ...)
  elseif info.depends_on and not info.problem then
    result, err = call_pinned(self, info, query_with_own_counters, info, self, ...)
  elseif self.conn or info.is_stateful then
    result, err = call_pinned(self, info, Connection.query, text, ...)
  else
    result, err = self.pool:query(text, ...)
  end
  if result and info.sets_foreign_keys and not self.has_begun then
    wants_foreign_keys[self.db] = not info.disables_foreign_keys
  end
  self.status = err or OK
  -- SQLITE_ERROR means that the statement never ran, so the counters keep their values.
  if info.counts and self:code() ~= ERROR then count(self, info, result) end
  if result then to_sqlite_values(result) end
  return result
end

--- Prepares a statement on the server without running it, to check it for errors.
-- @tparam string text
-- @treturn table|nil the error
function State:check(text)
  local _, err = call_pinned(self, sql.examine(text), Connection.prepare, text)
  return err
end

--- Returns the pinned connection to the pool. An open transaction is rolled back.
function State:release()
  if self.conn then self.conn:release() end
  self.conn = false
end

-- ---- the last error ----

--- Sets the status of the last call.
-- @param status an error, or one of the codes OK, ROW and DONE
-- @treturn number code
function State:note(status)
  self.status = status
  return self:code()
end

--- Returns the error of the last call.
-- @treturn dqlite.error|nil
function State:error()
  return not MESSAGES[self.status] and self.status or nil
end

--- Returns SQLite's code for the last call.
-- @treturn number
function State:code()
  local err = self:error()
  if not err then return self.status end
  local code = (err.code or 0) % 256
  if code > OK and code < ROW then return code end
  return (err.fatal or err.retryable) and IOERR or ERROR
end

--- Returns SQLite's message for the last call.
-- @treturn string
function State:message()
  return MESSAGES[self.status] or errors.sqlite_message(self.status)
end

return connection_state
