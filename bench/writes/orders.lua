-- The tables of the load `automatic-ids`. A transaction inserts an order, whose ID the database
-- chooses, and then two items that refer to it.

---@class bench.orders
local orders = {}

local MAX_PRICE = 1000

-- Without rowids, inserting an item leaves SQLite's last_insert_rowid() unchanged.
local DIALECTS = {
  dqlite = { identity = "", options = "WITHOUT ROWID" },
  postgresql = { identity = "GENERATED ALWAYS AS IDENTITY", options = "" },
}

local SCHEMA = {
  "CREATE TABLE IF NOT EXISTS orders (id integer $identity PRIMARY KEY, total integer)",
  [[CREATE TABLE IF NOT EXISTS items (order_id integer, line integer, price integer,
    PRIMARY KEY (order_id, line)) $options]],
}

---@type bench.Invariants
orders.INVARIANTS = {
  count = "SELECT count(*) FROM orders",
  violations = [[SELECT count(*) FROM orders
    WHERE total <> (SELECT coalesce(sum(price), 0) FROM items WHERE order_id = id)]],
}

---@param cluster table from run.lua
function orders.prepare(cluster)
  for _, sql in ipairs(SCHEMA) do
    cluster.query((sql:gsub("%$(%a+)", DIALECTS[cluster.system.kind])))
  end
end

---@return integer[] prices of the items of a new order
function orders.random_prices()
  return { math.random(MAX_PRICE), math.random(MAX_PRICE) }
end

return orders
