--- dqlite for programs that were written for LuaSQL. It provides the same environments, connections
-- and cursors as LuaSQL's SQLite driver. Only one line of the program changes:
--
--    local env = require "luasql.sqlite3".sqlite3() -- before
--    local env = require "dqlite.luasql".dqlite "10.0.0.1:9001,10.0.0.2:9001" -- now
--
-- `env:connect "people.db"` then opens the database of that name. Alternatively, put the nodes in
-- each source name, so that only the module name changes:
--
--    local luasql = require "dqlite.luasql"
--    local env = assert(luasql.sqlite3())
--    local conn = assert(env:connect "10.0.0.1:9001,10.0.0.2:9001/people.db")
--    local cur = assert(conn:execute "SELECT name FROM people")
--    local row = cur:fetch({}, "a")
--
-- A call that fails returns nil, a message that begins with "LuaSQL: ", and an error value
-- (dqlite.error), which LuaSQL does not have. Misuse raises an error. As with `dqlite`, calls work
-- on every event loop. Other differences from LuaSQL are noted under each function.
-- @module dqlite.luasql

local dqlite = require "dqlite"
local environments = require "dqlite.luasql.environment"

local luasql = {
  _VERSION = ("lua-dqlite %s (as LuaSQL 2.8)"):format(dqlite._VERSION),
  _COPYRIGHT = "Copyright (c) 2026 lua-dqlite authors",
  _DESCRIPTION = "LuaSQL's interface to dqlite",
  _CLIENTVERSION = dqlite._VERSION,
}

--- Creates an environment without opening a connection.
-- @function dqlite
-- @tparam[opt] Where where the nodes for all connections: a comma-separated list of "host:port"
-- addresses, or anything that dqlite.connect accepts. A source name is then only the name of a
-- database. If omitted, each source name must have the form "host:port,.../database"
-- @tparam[opt] ClusterOptions opts dqlite.connect options for all its connections
-- @treturn dqlite.luasql.environment
luasql.dqlite = environments.new

--- The same as @{dqlite.luasql.dqlite}, under the name that SQLite programs use.
-- @function sqlite3
-- @tparam[opt] Where where as above
-- @tparam[opt] ClusterOptions opts as above
-- @treturn dqlite.luasql.environment
luasql.sqlite3 = environments.new

return luasql
