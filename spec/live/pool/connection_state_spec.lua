-- No caller of a pool sees the state that another has left on a connection.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local lsqlite3 = require "dqlite.lsqlite3"

local ORDER = "INSERT INTO orders DEFAULT VALUES"
local ITEM = "INSERT INTO items VALUES (last_insert_rowid())"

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

  it("is not read by a call that has not written", function()
    for _, call in ipairs { "last_insert_rowid()", "CHANGES /**/ ( )", '"total_changes"(*)' } do
      local read, write = "SELECT " .. call, "INSERT INTO items SELECT " .. call
      for _, refused in ipairs {
        function() pool:fetchval(read) end,
        function() pool:fetch(read, dqlite.options { max_age = 1 }) end,
        function() pool:watch(read)() end,
        function() pool:execute(write) end,
        function() pool:execute("CREATE TABLE copy AS " .. read) end,
        function() pool:executemany(write, { {} }) end,
        function() pool:pipeline { { write } } end,
        function() pool:atomic { { "SELECT 1" }, { write }, { ORDER } } end,
        function() pool:once("id", { { write } }) end,
        function() pool:script(write) end,
      } do
        assert.error_matches(refused, "another caller's write: use .* pool:atomic")
      end
    end
    assert.error(function() pool:atomic { { "DELETE FROM items" }, { ITEM } } end)
    assert.equal(0, pool:fetchval "SELECT count(*) FROM items")
  end)

  it("can be read after a write of the same call", function()
    local function both(conn) return conn:execute(ORDER) and conn:execute(ITEM) end
    assert(pool:transaction(both))
    assert(pool:with(both))
    assert(pool:script(ORDER .. ";" .. ITEM))
    assert(pool:pipeline { { ORDER }, { ITEM } })
    assert(pool:atomic { { ORDER }, { ITEM } })
    assert(pool:once("id", { { ORDER }, { ITEM } }))
    assert(pool:execute("CREATE TRIGGER g AFTER INSERT ON orders BEGIN " .. ITEM .. "; END"))
    assert(pool:execute(ORDER))
    assert.same({ 1, 2, 3, 4, 5, 6, 7 }, pool:fetchcol "SELECT order_id FROM items")
    assert.equal(7, pool:atomic { { "DELETE FROM items" }, { "SELECT changes() AS n" } }[2][1].n)
  end)

  it("is not confused with tables, strings or comments", function()
    assert(pool:execute "CREATE TABLE changes (changes)")
    assert(pool:execute "INSERT INTO changes (changes) VALUES ('changes()') -- changes()")
    assert.equal(1, pool:fetchval "SELECT count(changes) FROM changes")
  end)

  it("is emulated for each database object of the lsqlite3 API", function()
    lsqlite3.configure(server.address, live.patient { max_size = 1 })
    local mine, other = lsqlite3.open(server.database), lsqlite3.open(server.database)
    finally(function() return mine:close(), other:close() end)
    assert.equal(lsqlite3.OK, mine:exec(ORDER))
    assert.equal(lsqlite3.OK, other:exec "INSERT INTO orders VALUES (7), (8)")
    local rows = {}
    for row in mine:nrows "SELECT LAST_INSERT_ROWID(), changes() AS n" do rows[#rows + 1] = row end
    assert.same({ { ["LAST_INSERT_ROWID()"] = 1, n = 1 } }, rows)
    assert.equal(lsqlite3.OK, mine:exec(("BEGIN; %s; %s; %s; COMMIT"):format(ITEM, ORDER, ITEM)))
    assert.same({ 1, 9 }, pool:fetchcol "SELECT order_id FROM items")
    assert.equal(lsqlite3.OK, other:exec [[BEGIN; INSERT OR IGNORE INTO orders VALUES (1);
      INSERT INTO orders VALUES (last_insert_rowid() + 10), (last_insert_rowid() + 10); COMMIT]])
    assert.same({ 18, 28 }, pool:fetchcol "SELECT id FROM orders WHERE id > 9")
  end)
end)
