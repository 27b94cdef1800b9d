-- The interfaces of lsqlite3 and LuaSQL.
local data = require "bench.wide.data"
local luasql = require "bench.wide.luasql"
local servers = require "bench.wide.servers"
local use = require "bench.wide.use"

local db = use.lazy(function()
  local sqlite3 = require "dqlite.lsqlite3"
  sqlite3.configure(servers.node().address)
  return assert(sqlite3.open "shop")
end)

local luasql_conn = use.lazy(function()
  return assert(require "dqlite.luasql".dqlite(servers.node().address):connect "shop")
end)

local inserts = use.in_transaction(luasql.put)

-- Returns a use in which all three drivers run the same code.
---@param title string
---@param per string
---@param count integer
---@param side bench.wide.Side
---@return bench.wide.Use
local function with_luasql(title, per, count, side)
  return { title = "luasql, " .. title, per = per, count = count,
    ours = function() side(luasql_conn(), count, nil) end, peers = { libpq = side }, sqlite = side }
end

---@type bench.wide.Use[]
return {
  { title = "lsqlite3, a prepared read by key", per = "call", count = 3000,
    ours = function(_, count)
      local statement <close> = assert(db():prepare(data.GET))
      for i = 1, count do
        statement:bind_values(data.key(i))
        for row in statement:nrows() do assert(row.id) end
      end
    end,
    peers = { libpq = luasql.get_prepared }, sqlite = luasql.get },
  { title = "lsqlite3, nrows of 100,000 rows", per = "row", count = data.ROWS,
    ours = function(_, count)
      for _ in db():nrows(data.SELECT) do count = count - 1 end
      assert(count == 0)
    end,
    peers = { libpq = luasql.stream_all }, sqlite = luasql.stream_all },
  use.filling { title = "lsqlite3, prepared INSERTs in a transaction", per = "call", count = 3000,
    ours = function(_, count)
      local statement <close> = assert(db():prepare(data.PUT))
      db():exec "BEGIN"
      for i = 1, count do
        statement:bind_values(data.item(i))
        statement:step()
        statement:reset()
      end
      db():exec "COMMIT"
    end,
    peers = { libpq = use.in_transaction(luasql.put_prepared) }, sqlite = inserts },
  with_luasql("a read by key", "call", 2000, luasql.get),
  with_luasql("100,000 rows", "row", data.ROWS, luasql.stream_all),
  use.filling(with_luasql("INSERTs in a transaction", "call", 2000, inserts)),
}
