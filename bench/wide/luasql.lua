-- Sides for the drivers with LuaSQL's interface: libpq, a local SQLite, and dqlite.luasql.
local data = require "bench.wide.data"
local use = require "bench.wide.use"

---@class bench.wide.luasql
local luasql = {}

---@param conn table
---@param sql string
---@return table[] rows
function luasql.fetch(conn, sql)
  local cursor, rows = assert(conn:execute(sql)), {}
  for row in function() return cursor:fetch({}, "a") end do rows[#rows + 1] = row end
  return rows
end

---@type bench.wide.Side
function luasql.fetch_all(conn, count)
  assert(#luasql.fetch(conn, data.SELECT) == count)
end

---@type bench.wide.Side
function luasql.stream_all(conn, count)
  local cursor = assert(conn:execute(data.SELECT))
  while cursor:fetch({}, "a") do count = count - 1 end
  assert(count == 0)
end

luasql.get = use.each(function(conn, i)
  return luasql.fetch(conn, data.SELECT .. " WHERE id = " .. data.key(i))[1]
end)

luasql.put = use.each(function(conn, i) return conn:execute(data.INSERT:format(data.item(i))) end)

luasql.get_text = use.each(function(conn)
  return luasql.fetch(conn, "SELECT body FROM docs")[1].body == data.text()
end)

-- ---- PostgreSQL's prepared statements ----

luasql.PREPARE = (([[PREPARE get AS $select WHERE id = $1;
  PREPARE star AS SELECT * FROM items WHERE id = $1;
  PREPARE list (int[]) AS $select WHERE id = ANY ($1);
  PREPARE page AS $select WHERE id >= $1 ORDER BY id LIMIT 100;
  PREPARE put AS INSERT INTO sink VALUES ($1, $2, $3, $4, $5)]]):gsub("%$select", data.SELECT))

luasql.EXECUTE_PUT = "EXECUTE put " .. data.ROW .. ";"

luasql.get_prepared = use.each(function(conn, i)
  return luasql.fetch(conn, "EXECUTE get (" .. data.key(i) .. ")")[1]
end)

luasql.put_prepared = use.each(function(conn, i)
  return conn:execute(luasql.EXECUTE_PUT:format(data.item(i)))
end)

return luasql
