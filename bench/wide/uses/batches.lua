-- Many statements in one call: executemany, script, pipeline and atomic.
local data = require "bench.wide.data"
local luasql = require "bench.wide.luasql"
local use = require "bench.wide.use"

local in_batches, item, key, list = use.in_batches, data.item, data.key, data.list

---@param size integer
---@param sql string
---@param set_of fun(i: integer): table
---@return bench.wide.Side
local function executemany(size, sql, set_of)
  return in_batches(size, function(conn, done)
    return conn:executemany(sql, list(size, function(i) return set_of(done + i) end))
  end)
end

---@param size integer rows in one transaction
---@return bench.wide.Side
local function long_inserts(size)
  if size > 1000 then return use.in_transaction(long_inserts(500)) end
  return in_batches(size, function(conn, done)
    return conn:execute(data.long_insert(done, size))
  end)
end

---@param size integer
---@param count integer
---@return bench.wide.Use
local function inserts(size, count)
  return use.filling { title = ("conn:executemany, %d INSERTs"):format(size), per = "row",
    count = count, ours = executemany(size, data.PUT, function(i) return { item(i) } end),
    peers = { libpq = long_inserts(size) }, sqlite = long_inserts(size) }
end

---@param i integer
---@return table
local function named(i)
  local id, name, price, stock, note = item(i)
  return { id = id, name = name, price = price, stock = stock, note = note }
end

---@type bench.wide.Side
local function prepared_updates(conn, count)
  local updates = list(count, function(i) return ("EXECUTE change (%d, %d);"):format(i + 1, i) end)
  assert(conn:execute("PREPARE change AS UPDATE sink SET stock = $1 WHERE id = $2;"
    .. table.concat(updates) .. "DEALLOCATE change"))
end

local script = use.lazy(function() return data.dump(5000) end)

-- libpq returns only the last result, which favours it.
---@param size integer
---@return bench.wide.Use
local function pipeline(size)
  return { title = ("conn:pipeline, %d reads"):format(size), per = "statement", count = 5000,
    ours = in_batches(size, function(conn, done)
      return conn:pipeline(list(size, function(i) return { data.GET, key(done + i) } end))[size][1]
    end),
    peers = { libpq = in_batches(size, function(conn, done)
      local statements = list(size, function(i) return "EXECUTE get (" .. key(done + i) .. ");" end)
      return luasql.fetch(conn, table.concat(statements))[1]
    end) } }
end

---@param size integer
---@return bench.wide.Use
local function atomic(size)
  return use.filling { title = ("conn:atomic, %d INSERTs"):format(size), per = "statement",
    count = 3000,
    ours = in_batches(size, function(conn, done)
      return conn:atomic(list(size, function(i) return { data.PUT, item(done + i) } end))
    end),
    peers = { libpq = in_batches(size, function(conn, done)
      return conn:execute(data.format_rows(luasql.EXECUTE_PUT, done, size))
    end) } }
end

---@type bench.wide.Use[]
return {
  inserts(10, 3000),
  inserts(100, 10000),
  inserts(200, 10000),
  inserts(30000, 30000),
  use.filling { title = "conn:executemany, 20000 INSERTs by name", per = "row", count = 20000,
    ours = executemany(20000, "INSERT INTO sink VALUES (:id, :name, :price, :stock, :note)", named),
    peers = { libpq = long_inserts(20000) }, sqlite = long_inserts(20000) },
  use.filling { title = "conn:executemany, 10000 UPDATEs", per = "row", count = 10000,
    before = function(server)
      server.empty()
      assert(server.conn:execute(data.long_insert(0, 10000)))
    end,
    ours = executemany(10000, "UPDATE sink SET stock = ? WHERE id = ?",
      function(i) return { i + 1, i } end),
    peers = { libpq = prepared_updates } },
  use.filling { title = "conn:script, 5000 INSERTs in a transaction", per = "statement",
    count = 5000, ours = function(conn) assert(conn:script(script())) end,
    peers = { libpq = function(conn) assert(conn:execute(script())) end },
    sqlite = use.in_transaction(luasql.put) },
  pipeline(10),
  pipeline(1000),
  atomic(3),
  atomic(1000),
}
