-- Reads over TLS.
local data = require "bench.wide.data"
local dqlite = require "dqlite"
local luasql = require "bench.wide.luasql"
local servers = require "bench.wide.servers"
local use = require "bench.wide.use"

local each = use.each

---@param title string
---@param per string
---@param count integer
---@param libpq bench.wide.Side
---@param ours bench.wide.Side
---@return bench.wide.Use
local function over_tls(title, per, count, libpq, ours)
  return { title = "TLS, " .. title, per = per, count = count, node = servers.tls_node, ours = ours,
    peers = { libpq = function(_, _, server) libpq(server.tls_conn, count, server) end } }
end

local connect_with_libpq = each(function(_, _, server)
  local conn = assert(servers.connect_libpq(server.port, nil, true))
  return luasql.fetch(conn, data.SELECT .. " WHERE id = 1")[1] and conn:close()
end)

return {
  over_tls("fetchone by key", "call", 3000, luasql.get_prepared, each(function(conn, i)
    return conn:fetchone(data.GET, { data.key(i) })
  end)),
  over_tls("100,000 rows", "row", data.ROWS, luasql.fetch_all, function(conn, count)
    assert(#conn:fetch(data.SELECT) == count)
  end),
  over_tls("a text of 1 MB", "call", 30, luasql.get_text, each(function(conn)
    return conn:fetch "SELECT body FROM docs"[1].body == data.text()
  end)),
  over_tls("connect, a query, close", "call", 30, connect_with_libpq, each(function(_, _, server)
    local conn <close> = assert(dqlite.connect(server.address, server.options))
    return conn:fetchone(data.GET, { 1 })
  end)),
}
