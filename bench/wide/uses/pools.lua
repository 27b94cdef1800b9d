-- Reads and transactions through a pool.
local data = require "bench.wide.data"
local dqlite = require "dqlite"
local luasql = require "bench.wide.luasql"
local use = require "bench.wide.use"

local GET, key = data.GET, data.key
local CALLERS = 32

---@type bench.wide.Side
local function read_concurrently(_, count, server)
  dqlite.run(function()
    local pool <close> = assert(dqlite.create_pool(server.address, server.options))
    local tasks = data.list(CALLERS, function(caller)
      return dqlite.spawn(function()
        for i = caller, count, CALLERS do assert(pool:fetchone(GET, { key(i) })) end
      end)
    end)
    for _, task in ipairs(tasks) do task:wait() end
  end)
end

---@param i integer
---@return fun(conn: any): any
local function transfer(i)
  return function(conn)
    return conn:fetchone(GET, { key(i) }) and conn:execute(data.PUT, { data.item(i) }) and i
  end
end

---@param first string? a format for the transaction's first statement
---@return bench.wide.Side
local function transfer_with_libpq(first)
  return use.each(function(conn, i)
    assert(conn:execute "BEGIN" and (not first or conn:execute(first:format(i))))
    assert(luasql.fetch(conn, "EXECUTE get (" .. key(i) .. ")")[1])
    return conn:execute(luasql.EXECUTE_PUT:format(data.item(i))) and conn:execute "COMMIT"
  end)
end

---@param mode string?
---@return bench.wide.Use
local function transaction(mode)
  local options = mode and { mode = mode }
  return use.filling { title = "pool:transaction, " .. (mode or "a read and a write"), per = "call",
    count = 500, is_extra = mode and true,
    ours = use.pooled(function(pool, i) return pool:transaction(transfer(i), options) end),
    peers = { libpq = transfer_with_libpq() } }
end

local requests = 0

---@param mode string?
---@return bench.wide.Use
local function once(mode)
  local options = mode and { mode = mode }
  return use.filling { title = "pool:once, " .. (mode or "a read and a write"), per = "call",
    count = 500, is_extra = mode and true,
    ours = use.pooled(function(pool, i)
      requests = requests + 1
      return pool:once("request-" .. requests, transfer(i), options)
    end),
    peers = { libpq = transfer_with_libpq(
      "INSERT INTO bulk (id, body) VALUES (%d, 'done') ON CONFLICT DO NOTHING") } }
end

---@type bench.wide.Use[]
return {
  { title = "pool:fetchone by key", per = "call", count = 3000,
    ours = use.pooled(function(pool, i) return pool:fetchone(GET, { key(i) }) end),
    peers = { libpq = luasql.get_prepared } },
  { title = "pool:fetchone, 32 callers under luv", per = "call", count = 6400,
    ours = read_concurrently, peers = { libpq = luasql.get_prepared } },
  { title = "pool:fetch, 100,000 rows", per = "row", count = data.ROWS,
    ours = function(_, count, server) assert(#server.pool:fetch(data.SELECT) == count) end,
    peers = { libpq = luasql.fetch_all } },
  transaction(),
  once(),
  transaction "optimistic",
  once "optimistic",
}
