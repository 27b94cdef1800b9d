-- Reads on a connection.
local data = require "bench.wide.data"
local dqlite = require "dqlite"
local luasql = require "bench.wide.luasql"
local servers = require "bench.wide.servers"
local use = require "bench.wide.use"

local SELECT, GET, ROWS, key = data.SELECT, data.GET, data.ROWS, data.key
local each, fetch = use.each, luasql.fetch

local pgmoon_get = each(function(_, i, server)
  return server.pgmoon:query("EXECUTE get (" .. key(i) .. ")")[1]
end)

---@param size integer
---@return bench.wide.Use
local function list_of_keys(size)
  local function keys(i) return data.list(size, function(k) return key(i * size + k) end) end
  local function literal(format)
    return each(function(conn, i)
      return #fetch(conn, format:format(table.concat(keys(i), ","))) == size
    end)
  end
  return { title = "conn:fetch, dqlite.list of " .. size, per = "call",
    count = 30000 // (size + 20),
    ours = each(function(conn, i)
      return #conn:fetch(SELECT .. " WHERE id IN (?)", { dqlite.list(keys(i)) }) == size
    end),
    peers = { libpq = literal "EXECUTE list ('{%s}')" },
    sqlite = literal(SELECT .. " WHERE id IN (%s)") }
end

---@type bench.wide.Side
local function fetch_wide(conn, count)
  assert(#(conn.fetch or fetch)(conn, "SELECT * FROM wide") == count)
end

---@type bench.wide.Use[]
return {
  { title = "conn:fetchone by key", per = "call", count = 3000,
    ours = each(function(conn, i) return conn:fetchone(GET, { key(i) }) end),
    peers = { libpq = luasql.get_prepared, pgmoon = servers.has_pgmoon and pgmoon_get or nil },
    sqlite = luasql.get },
  { title = "statement:fetchone by key", per = "call", count = 3000,
    ours = function(conn, count)
      local statement <close> = assert(conn:prepare(GET))
      for i = 1, count do assert(statement:fetchone { key(i) }) end
    end,
    peers = { libpq = luasql.get_prepared } },
  { title = "conn:fetchone, named parameter", per = "call", count = 3000,
    ours = each(function(conn, i)
      return conn:fetchone(SELECT .. " WHERE id = :id", { id = key(i) })
    end),
    peers = { libpq = luasql.get_prepared } },
  { title = "conn:fetchone, SELECT *", per = "call", count = 3000,
    ours = each(function(conn, i)
      return conn:fetchone("SELECT * FROM items WHERE id = ?", { key(i) })
    end),
    peers = {
      libpq = each(function(conn, i) return fetch(conn, "EXECUTE star (" .. key(i) .. ")")[1] end),
    } },
  { title = "conn:fetchone, a new text each time", per = "call", count = 2000,
    ours = each(function(conn, i) return conn:fetchone(SELECT .. " WHERE id = " .. key(i)) end),
    peers = { libpq = luasql.get }, sqlite = luasql.get },
  list_of_keys(10),
  list_of_keys(1000),
  { title = "conn:fetch, 100 rows", per = "call", count = 400,
    ours = each(function(conn, i)
      return conn:fetch(SELECT .. " WHERE id >= ? ORDER BY id LIMIT 100", { key(i) })[100]
    end),
    peers = { libpq = each(function(conn, i)
      return fetch(conn, "EXECUTE page (" .. key(i) .. ")")[100]
    end) },
    sqlite = each(function(conn, i)
      return fetch(conn, SELECT .. " WHERE id >= " .. key(i) .. " ORDER BY id LIMIT 100")[100]
    end) },
  { title = "conn:fetch, 100,000 rows", per = "row", count = ROWS,
    ours = function(conn) assert(#conn:fetch(SELECT) == ROWS) end,
    peers = { libpq = luasql.fetch_all }, sqlite = luasql.fetch_all },
  { title = "conn:fetchall, 100,000 rows", per = "row", count = ROWS,
    ours = function(conn) assert(#conn:fetchall(SELECT) == ROWS) end,
    peers = { libpq = luasql.fetch_all } },
  { title = "conn:rows, 100,000 rows", per = "row", count = ROWS,
    ours = function(conn, count)
      for _ in conn:rows(SELECT) do count = count - 1 end
      assert(count == 0)
    end,
    peers = { libpq = luasql.stream_all }, sqlite = luasql.stream_all },
  { title = "conn:fetch, rows of 100 columns", per = "row", count = data.WIDE_ROWS,
    ours = fetch_wide, peers = { libpq = fetch_wide }, sqlite = fetch_wide },
  { title = "conn:fetch, a text of 1 MB", per = "call", count = 30,
    ours = each(function(conn)
      return conn:fetch "SELECT body FROM docs"[1].body == data.text()
    end),
    peers = { libpq = luasql.get_text }, sqlite = luasql.get_text },
  { title = "connect, a query, close", per = "call", count = 100,
    ours = each(function(_, _, server)
      local conn <close> = assert(dqlite.connect(server.address, server.options))
      return conn:fetchone(GET, { 1 })
    end),
    peers = { libpq = each(function(_, _, server)
      local conn = assert(servers.connect_libpq(server.port))
      return fetch(conn, SELECT .. " WHERE id = 1")[1] and conn:close()
    end) } },
}
