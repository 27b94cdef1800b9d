--- A dqlite.luasql environment, which creates connections.
-- @classmod dqlite.luasql.environment

local check = require "dqlite.util.check"
local classes = require "dqlite.util.class"
local connections = require "dqlite.luasql.connection"
local dqlite = require "dqlite"
local errors = require "dqlite.error"
local object = require "dqlite.luasql.class"
local options = require "dqlite.config.options"

local math, pairs, select, tonumber, tostring, type = math, pairs, select, tonumber, tostring, type

local environment = {}

local Environment = object.class "environment"

local DEFAULTS = options.DEFAULTS

-- Separates the database from "host:port,host:port/database". dqlite.connect parses the rest.
local function parse(source)
  if source:find("://", 1, true) then return source end
  local nodes, database = source:match "^([^/@][^/]*)/(.*)$"
  return nodes or source, database
end

-- Returns the nodes and the name of the database to connect to.
local function target_of(self, source)
  if type(source) == "number" then source = tostring(source) end
  if self.where then return self.where, object.text(source, 1, "connect") end
  if type(source) == "table" then return source end
  return parse(object.text(source, 1, "connect"))
end

-- Returns a copy of the options `base`, overridden by each table in `...` and then by `database`.
-- The first value in `...` may be LuaSQL's `locktimeout`, which must also fit into a call's time.
local function with_options(base, database, ...)
  local settings, lock_ms = {}, tonumber((...) or "")
  for name, value in pairs(check.copy(base, options.CLUSTER)) do settings[name] = value end
  if lock_ms then settings.busy_timeout = math.max(lock_ms, 0) / 1000 end
  for i = 1, select("#", ...) do
    local given = select(i, ...)
    given = type(given) == "table" and check.copy(given, options.CLUSTER) or {}
    for name, value in pairs(given) do settings[name] = value end
  end
  if lock_ms and not settings.timeout and settings.busy_timeout > DEFAULTS.busy_timeout then
    settings.timeout = settings.busy_timeout - DEFAULTS.busy_timeout + DEFAULTS.timeout
  end
  settings.database = database or settings.database
  return settings
end

--- Makes an environment, see dqlite.luasql.
-- @local
function environment.new(where, opts)
  if opts ~= nil and type(opts) ~= "table" then
    errors.misuse("options must be a table, not a " .. type(opts))
  end
  return object.new(Environment, {
    where = where, -- if nil, each `connect` call names the nodes itself
    options = check.copy(opts or {}, options.CLUSTER),
  })
end

--- Connects to the leader.
-- @tparam Where source nodes and database: "10.0.0.1:9001", "10.0.0.1:9001,10.0.0.2:9001/inventory"
-- (several nodes, any of which may be down; without a name the database is "default"),
-- "[::1]:9001/inventory", "/path/to/socket"; or a URL, a list, a store or a cluster, as for
-- dqlite.connect. If the nodes were given to the environment, this is just the database name
-- @tparam string|number|boolean|ClusterOptions ... `locktimeout` and `readOnlyMode`, as for
-- LuaSQL's SQLite driver: the milliseconds to wait for the write lock, and true to reject writes,
-- even to temporary tables. A user name and a password in their place are ignored. Any argument may
-- also be a table of dqlite.connect options (an extension to LuaSQL)
-- @treturn[nodiscard] dqlite.luasql.connection|nil
-- @treturn string|nil "LuaSQL: " followed by the error message
-- @treturn dqlite.error|nil the error, as for dqlite.connect
function Environment:connect(source, ...)
  object.check(Environment, self, "connect")
  local where, database = target_of(self, source)
  local handle, err = dqlite.connect(where, with_options(self.options, database, ...))
  if not handle then return object.failed(err) end
  local _, is_read_only = ...
  return connections.new(handle, is_read_only == true)
end

--- Closes the environment. Its connections stay open, as in LuaSQL's SQLite driver.
-- @treturn boolean false if it is already closed
-- @treturn string|nil the reason
function Environment:close()
  object.check_kind(Environment, self, "close")
  if self.closed then return false, "the environment is already closed" end
  self.closed = true
  return true
end

Environment.__close = Environment.close

classes.lock(Environment)

return environment
