--- A dqlite connection with LuaSQL's methods, for use by one coroutine at a time. It is lost when
-- its node stops being the leader. The error (the third result of the failed call) then has `fatal`
-- set, and `env:connect` connects to the next leader.
-- @classmod dqlite.luasql.connection

local classes = require "dqlite.util.class"
local copy_arguments = require "dqlite.config.options".copy_arguments
local coroutines = require "dqlite.util.coroutine"
local cursors = require "dqlite.luasql.cursor"
local drop_table = require "dqlite.client.drop_table"
local gather = require "dqlite.config.options".gather
local object = require "dqlite.luasql.class"
local running = require "dqlite.loop".running
local statement_info = require "dqlite.client.statement_info"

local next, select, setmetatable, type = next, select, setmetatable, type

local connection = {}

local Connection = object.class "connection"

local NULL = require "dqlite.core".null
local WEAK = { __mode = "k" } -- a cursor that was garbage-collected does not count as open

--- Wraps a dqlite connection in a LuaSQL connection object.
-- @tparam table handle from dqlite.connect
-- @tparam boolean is_read_only
-- @treturn table
-- @local
function connection.new(handle, is_read_only)
  classes.state_of(handle):use_sqlite_rules()
  classes.state_of(handle):allow_strings()
  return object.new(Connection, {
    handle = handle,
    is_read_only = is_read_only,
    is_query_only = false, -- that PRAGMA is known to be on
    cursors = setmetatable({}, WEAK), -- the open cursors, as keys
    autocommit = true,
    foreign_keys = false, -- the PRAGMA as it would be in SQLite
    -- If the next statement begins a transaction, unless one is open: the coroutine that wants it
    begin_pending = false,
    last_id = 0, -- the last inserted rowid; nil: ask the server
  })
end

-- ---- statements ----

-- True if the next statement must begin a transaction. LuaSQL sends BEGIN eagerly, in
-- `setautocommit(false)`, `commit` and `rollback`. Here it is deferred, because an idle program
-- with an open transaction would block other writers, or miss newer rows.
local function needs_begin(self)
  return self.begin_pending and not self.handle:in_transaction()
end

-- A generator may send the first statement, but the transaction is that of the coroutine that
-- resumes it. Under an event loop, a task has such a parent too, but only until its first wait.
local function give_transaction(conn, owner)
  local is_resuming = not (coroutines.is_suspended(owner) or coroutines.is_dead(owner))
  if is_resuming and conn.channel.loop.is_blocking then conn:set_owner(owner) end
end

-- Sends the deferred BEGIN. For a write it takes the write lock at once, because upgrading a read
-- transaction later can fail with SQLITE_BUSY_SNAPSHOT.
local function begin_if_pending(self, info)
  if needs_begin(self) then
    local writes = info.writes and info.kind ~= "unknown" and not self.is_read_only
    local begun, err =
      self.handle:begin { mode = writes and "immediate" or "deferred", on_error = "commit" }
    if not begun then return nil, err end
    give_transaction(classes.state_of(self.handle), self.begin_pending)
  end
  self.begin_pending = false
  return true
end

-- Replaces NaN with NULL, as SQLite does. Several values are in a table, the call's own copy.
local function without_nan(...)
  local params = ...
  if params ~= params then return NULL, select(2, ...) end
  if type(params) ~= "table" then return ... end
  for key, value in next, params do
    if value ~= value then params[key] = NULL end
  end
  return ...
end

-- Makes the node reject writes, again after a statement that may have undone it. Returns an error.
local function forbid_writes(self, text)
  local err = not self.is_query_only and select(2, self.handle:execute "PRAGMA query_only = ON")
  self.is_query_only = not err and not text:lower():find("query_only", 1, true)
  return err
end

local function run(self, info, text, ...)
  local failure = self.is_read_only and forbid_writes(self, text)
  if failure then return object.failed(failure) end
  if self.begin_pending and not info.problem then
    local begun, err = begin_if_pending(self, info)
    if not begun then return object.failed(err) end
  end
  if info.kind == "change" then self.last_id = nil end
  local query = info.drops_table and not self.foreign_keys and drop_table.run or self.handle.query
  text = not self.is_read_only and statement_info.locking_begin(info) or text
  local result, err = query(self.handle, text, without_nan(...))
  if not result then return object.failed(err) end
  if info.sets_foreign_keys and not self.handle:in_transaction() then
    self.foreign_keys = not info.disables_foreign_keys
  end
  if info.yields_rows then return cursors.new(result, self.cursors, self) end
  self.last_id = result.last_insert_id or self.last_id
  return result.rows_affected or 0
end

--- Runs a statement.
-- @tparam string text one statement. LuaSQL ignores what follows the first statement; here it is an
-- error
-- @tparam Parameter|Parameters|Options ... parameters (an extension to LuaSQL), given
-- individually or as one table, optionally followed by `dqlite.options`. For a statement without
-- parameters, these arguments are ignored unless the first is a table
-- @treturn dqlite.luasql.cursor|any a cursor if the statement has columns (SELECT, even without
-- rows, RETURNING, EXPLAIN, a PRAGMA that returns a value); otherwise the number of changed rows,
-- which is an integer on Lua 5.3 and 5.4, and a float in LuaSQL
-- @treturn string|nil "LuaSQL: " followed by the error message
-- @treturn dqlite.error|nil the error; `ambiguous` if the statement may have been applied
function Connection:execute(text, ...)
  object.check(Connection, self, "execute")
  text = object.text(text, 1, "execute")
  local info = statement_info.examine(text)
  -- Extra arguments are ignored because `execute(text:gsub(...))` passes a count after the text.
  if info.params == 0 and type((...)) ~= "table" then return run(self, info, text) end
  return run(self, info, copy_arguments(text, gather(...)))
end

--- Doubles the single quotes in a string, for use inside a quoted literal. Also works on a closed
-- connection.
-- @tparam string text
-- @treturn string the escaped string. A NUL is preserved, and `execute` rejects it; LuaSQL
-- truncates the string there
function Connection:escape(text)
  object.check_kind(Connection, self, "escape")
  return (object.text(text, 1, "escape"):gsub("'", "''"))
end

--- Returns the rowid of the last row inserted by this connection.
-- @treturn int|string|nil 0 if it has inserted none; a string on LuaJIT, 5.1 and 5.2 if a number
-- cannot hold it
-- @treturn string|nil "LuaSQL: " followed by the error message. The call can fail because it
-- queries the server, unless the last change was an INSERT or REPLACE on this connection
-- @treturn dqlite.error|nil the error
function Connection:getlastautoid()
  object.check(Connection, self, "getlastautoid")
  if self.last_id then return self.last_id end
  local id, err = self.handle:fetchval "SELECT last_insert_rowid()"
  if not id then return object.failed(err) end
  self.last_id = id
  return id
end

-- ---- transactions ----

-- Commits or rolls back; `how` is the name of the method. With autocommit off, the next statement
-- then begins a new transaction, even if this call fails.
local function finish(self, how)
  if needs_begin(self) then return true end
  self.begin_pending = not self.autocommit and running()
  local handle = self.handle
  local done, err = handle[how](handle)
  if not done then return object.failed(err) end
  return true
end

--- Commits the transaction, even one started by a BEGIN statement. With autocommit off, the next
-- statement begins another one.
-- @treturn true|nil
-- @treturn string|nil "LuaSQL: " followed by the error message: no transaction is open, or the
-- server has rolled it back (INSERT OR ROLLBACK). In the second case, subsequent statements were
-- not run; SQLite runs them outside the transaction
-- @treturn dqlite.error|nil the error; `ambiguous` if the response was lost
function Connection:commit()
  object.check(Connection, self, "commit")
  return finish(self, "commit")
end

--- Rolls back the transaction; otherwise like `commit`.
-- @treturn true|nil
-- @treturn string|nil as for `commit`
-- @treturn dqlite.error|nil the error
function Connection:rollback()
  object.check(Connection, self, "rollback")
  return finish(self, "rollback")
end

--- Turns autocommit on (the default) or off. Turning it on rolls back an open transaction, as in
-- LuaSQL.
-- @tparam boolean on
-- @treturn true|nil true, even if autocommit is already off (LuaSQL raises an error in that case)
-- @treturn string|nil "LuaSQL: " followed by the error message
-- @treturn dqlite.error|nil the error
function Connection:setautocommit(on)
  object.check(Connection, self, "setautocommit")
  on = on and true or false
  -- A failure may have ended a transaction that a statement began. BEGIN succeeds only if so.
  if self.autocommit and self.handle:in_transaction() and self.handle:execute "BEGIN" then
    self.handle:rollback()
  end
  self.autocommit, self.begin_pending = on, not on and running()
  if on and self.handle:in_transaction() then return finish(self, "rollback") end
  return true
end

-- ---- closing ----

--- Closes the connection. An open transaction is rolled back.
-- @treturn boolean false if it is already closed or has open cursors
-- @treturn string|nil the reason
function Connection:close()
  object.check_kind(Connection, self, "close")
  if self.closed then return false, "the connection is already closed" end
  if next(self.cursors) then return false, "there are open cursors" end
  self.handle:close()
  self.closed = true
  return true
end

-- Unlike `close`, this succeeds even with open cursors. Failing here would hide the error, if any,
-- that ended the scope of the to-be-closed variable.
function Connection:__close()
  if self.closed then return end
  self.handle:close()
  self.closed = true
end

classes.lock(Connection)

return connection
