--- Plain SQLite, with one connection for each client, which can go back to an earlier state. It
-- uses the node's binding for SQLite files: LuaSQL 2.6 runs a write with RETURNING twice.
local core = require "dqlite.core"
local node_core = require "dqlite.node_core"
local outcome = require "spec.live.node.serial.outcome"
local scratch = require "spec.support.scratch"

local model = {}

local Model = {}
Model.__index = Model

local function same(value) return value end
local PLAIN_VALUES = { null = core.null, blob = same, real = same }

-- The binding returns only messages. The first pattern that matches gives the extended code.
local CODES = {
  { "^UNIQUE .* t%.id$", 1555 }, { "^UNIQUE .* keyed%.k$", 1555 }, { "^UNIQUE", 2067 },
  { "^CHECK", 275 }, { "^NOT NULL", 1299 }, { "^FOREIGN KEY", 787 }, { "^raised", 1811 },
  { "^cannot store", 3091 }, { "^datatype mismatch", 20 }, { "readonly database", 8 }, { "", 1 },
}

local function code_of(message)
  for _, each in ipairs(CODES) do
    if message:find(each[1]) then return each[2] end
  end
end

local function query(conn, sql)
  local begun, message = conn:query(sql)
  if not begun then return nil, message end
  return conn:rows(math.huge, PLAIN_VALUES)
end

local function connect(path)
  local conn = assert(node_core.sqlite_file(path))
  for _, pragma in ipairs { "foreign_keys = ON", "synchronous = OFF", "journal_mode = MEMORY" } do
    assert(query(conn, "PRAGMA " .. pragma))
  end
  return conn
end

local function counters(conn)
  local row = assert(query(conn, "SELECT changes(), last_insert_rowid()"))[1]
  return row[1], row[2]
end

local function run(conn, sql)
  local _, previous_id = counters(conn)
  local rows, message = query(conn, sql)
  if not rows then return outcome.of_error(code_of(message), message) end
  if outcome.has_rows(sql) then return outcome.of_rows(rows) end
  local result = outcome.of_count(sql, counters(conn))
  result.has_new_id = result.id ~= nil and result.id ~= previous_id
  return result
end

local function connection_of(self, client)
  self.conns[client] = self.conns[client] or connect(self.path)
  return self.conns[client]
end

--- Makes a database.
-- @tparam string path of a file that may be overwritten
-- @tparam table schema statements
function model.new(path, schema)
  scratch.write(path, "")
  local conn = connect(path)
  for _, sql in ipairs(schema) do assert(query(conn, sql)) end
  conn:close()
  return setmetatable({ path = path, initial = scratch.read(path), conns = {}, log = {} }, Model)
end

function Model:close()
  for _, conn in pairs(self.conns) do conn:close() end
  self.conns = {}
end

--- Runs a statement that changes nothing.
-- @treturn table its outcome
function Model:read(client, sql)
  return outcome.of_rows(assert(query(connection_of(self, client), sql)))
end

--- Runs an entry `{ sql, text parameter }`.
-- @treturn table its outcome
function Model:run(client, entry)
  local sql = entry[2] and entry[1]:gsub("%?", "'" .. entry[2] .. "'") or entry[1]
  self.log[#self.log + 1] = { client = client, sql = sql }
  return run(connection_of(self, client), sql)
end

--- Returns the present state, for `rewind`.
function Model:position()
  return #self.log
end

--- Goes back by starting over: no savepoint covers PRAGMAs, counters and several connections.
function Model:rewind(position)
  if position == #self.log then return end
  self:close()
  scratch.write(self.path, self.initial)
  for i = #self.log, position + 1, -1 do self.log[i] = nil end
  for _, each in ipairs(self.log) do query(connection_of(self, each.client), each.sql) end
end

return model
