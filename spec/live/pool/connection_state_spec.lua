-- No caller of a pool sees the state that another has left on a connection.
local dqlite = require "dqlite"
local live = require "spec.support.live"

live.each("the state of a pooled connection", function(server)
  local pool

  before_each(function()
    pool = assert(dqlite.create_pool(server.address, server:options { max_size = 1 }))
    assert(pool:script [[CREATE TABLE orders (id INTEGER PRIMARY KEY);
      CREATE TABLE items (order_id REFERENCES orders)]])
  end)
  after_each(function() pool:close() end)

  it("includes deferred foreign keys, which end with their atomic list", function()
    local function list(item, order)
      return { { "PRAGMA defer_foreign_keys = ON" }, { "INSERT INTO items VALUES (?)", item },
        { "INSERT INTO orders VALUES (?)", order } }
    end
    assert(pool:atomic(list(1, 1)))
    assert(pool:once("id", list(2, 2)))
    live.fails("constraint", pool:atomic(list(3, 4)))
    assert.same({ 1, 2 }, pool:fetchcol "SELECT order_id FROM items")
    assert.equal(0, pool:fetchval "PRAGMA defer_foreign_keys")
    assert.error_matches(function() pool:pipeline(list(3, 3)) end, "use pool:atomic")
  end)
end)
