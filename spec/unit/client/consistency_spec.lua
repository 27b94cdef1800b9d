-- The option `consistency`, as each kind of node sees it, on every route that a read can take.
-- Tags: #waits
local clock = require "spec.support.library_clock"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local network = require "spec.support.fake.network"
local sqlite_rules = require "spec.support.sqlite_rules"
local virtual_loop = require "spec.support.virtual_loop"

local READ, WRITE = "SELECT a FROM t", "DELETE FROM t"
local FIRST_READ = "SELECT 0"
local ROLLS_BACK = "UPDATE OR ROLLBACK t SET a = 1"
local BARRIER = "PRAGMA user_version = 1"
local LINEARIZABLE = dqlite.options { consistency = "linearizable" }
local LEADER = dqlite.options { consistency = "leader" }
local CONFIRMS, GUARDED = 0x464E4F43, "\243\217" -- src/core/extensions.h

local NODES = {
  ["a node that confirms"] = { extra = GUARDED, pad = CONFIRMS, confirms = true },
  ["an unguarded node"] = { extra = "\0\0", pad = CONFIRMS }, -- as uninitialized memory may be
}

local world, seen

local function count(request, is_flagged, peer)
  if request.text == BARRIER then seen.barriers = seen.barriers + 1 end
  local is_counted = request.name:find "^QUERY" and request.text ~= FIRST_READ
    and request.text ~= "PRAGMA data_version" -- the cache's connection runs no `init`
  if is_counted and is_flagged then seen.flagged = seen.flagged + 1 end
  peer.reads = peer.reads + (request.text == READ and 1 or 0)
end

local function sign_responses(peer, extra)
  local respond = peer.respond
  function peer.respond(_, frames, ...)
    local signed = {}
    for i, frame in ipairs(frames) do signed[i] = frame:sub(1, 6) .. extra .. frame:sub(9) end
    return respond(peer, signed, ...)
  end
end

-- Makes the node of one connection. It gets one request at a time, since decoding drops the header.
-- Each confirmed read starts a new lease of 100 ms in real time, so the node sets the clock back.
local function new_node(kind, peer)
  local node = fake.server()
  local receive = node.receive
  node.answers.OPEN = { fake.frame("DB", { unused = kind.pad }) }
  node:roll_back_on(ROLLS_BACK, { fake.failure(19, "constraint failed") })
  node:on("DELETE FROM dqlite_dict WHERE dict = ?", { fake.result(0, 0) })
  sign_responses(peer, kind.extra)
  function node.receive(_, _, bytes)
    if not node.sent[1] then return receive(node, peer, bytes) end
    peer.reads = 0
    while bytes ~= "" do
      local size, index = 8 + 8 * bytes:byte(1), #node.sent + 1
      receive(node, peer, bytes:sub(1, size))
      local request, is_flagged = node.sent[index], bytes:byte(7) > 0
      if request and request.name ~= "PREPARE" then count(request, is_flagged, peer) end
      if is_flagged then clock.shift(-clock.HOUR) end
      bytes = bytes:sub(size + 1)
    end
    seen.pipelined = math.max(seen.pipelined, peer.reads)
  end
  return node
end

-- After this read, a connection relies on the lease.
local function trust_lease(conn)
  local _, err = conn:fetch(FIRST_READ, LEADER)
  assert.is_nil(err)
end

local function run(kind, consistency, fn, opts)
  clock.shift(100 * clock.HOUR) -- so that it stays positive when the nodes set it back
  world, seen = virtual_loop.new(1), { flagged = 0, barriers = 0, pipelined = 0 }
  local net = network.new(world)
  net.latency = 0.001
  function net.any(peer) return new_node(kind, peer) end
  world:complete(function()
    local pool = assert(dqlite.create_pool(fake.ADDRESS,
      { loop = world.loop, consistency = consistency, min_size = 2, max_size = 2,
        init = trust_lease }))
    fn(pool, opts)
    pool:close(0)
  end)
end

local function on_connection(fn)
  return function(pool, opts)
    local conn = assert(pool:acquire())
    fn(conn, opts)
    conn:release()
  end
end

local function read(db, opts) assert(db:fetchval(READ, {}, opts)) end

-- Each of these reads once, with the options of a call.
local ROUTES = {
  pool = read,
  connection = on_connection(read),
  query = function(pool, opts) assert(pool:query(READ, {}, opts)) end,
  pragma = function(pool, opts) assert(pool:fetchval("PRAGMA application_id", {}, opts)) end,
  pipeline = function(pool, opts) assert(pool:pipeline({ { WRITE }, { READ } }, opts)) end,
  rows = on_connection(function(conn, opts) assert(conn:rows(READ, {}, opts)()) end),
  prepared = on_connection(function(conn, opts) assert(conn:prepare(READ):fetch({}, opts)) end),
}

-- Each of these reads once with the pool's setting.
local DEFAULT_ROUTES = {
  ["a read transaction"] = function(pool) assert(pool:transaction(read, { mode = "read" })) end,
  ["a nested transaction"] = function(pool)
    assert(pool:transaction(function(conn) return conn:transaction(read) end))
  end,
  ["a handle"] = on_connection(function(conn) read(assert(conn:begin()) and conn) end),
  BEGIN = on_connection(function(conn) read(assert(conn:execute "BEGIN") and conn) end),
  SAVEPOINT = on_connection(function(conn) read(assert(conn:script "SAVEPOINT s") and conn) end),
  ["a watch"] = function(pool) assert(pool:watch(READ)()) end,
  ["a call after unfinished rows"] = on_connection(function(conn)
    assert(conn:rows(READ, {}, LEADER)())
    assert(conn:fetchval(READ))
  end),
}

local function read_concurrently(pool, opts)
  local left = 30
  for i = 1, left do
    world.loop.start(function()
      read(pool, i % 3 > 0 and opts or nil)
      left = left - 1
    end)
  end
  world.loop.sleep(5)
  assert.equal(0, left)
end

for name, kind in pairs(NODES) do
  describe("on " .. name .. ", `consistency`", function()
    after_each(clock.reset)
    after_each(fake.verify)

    local function expect(n, ...)
      run(kind, ...)
      assert.same(kind.confirms and { n, 0 } or { 0, n }, { seen.flagged, seen.barriers })
    end

    for route, fn in pairs(ROUTES) do
      it("of the call, or else of the pool, applies to: " .. route, function()
        expect(0, nil, fn)
        expect(1, nil, fn, LINEARIZABLE)
        expect(1, "linearizable", fn)
        expect(1, "linearizable", fn, dqlite.options { timeout = 1 })
        expect(0, "linearizable", fn, LEADER)
      end)
    end

    for route, fn in pairs(DEFAULT_ROUTES) do
      it("of the pool applies to: " .. route, function()
        expect(0, nil, fn)
        expect(1, "linearizable", fn)
      end)
    end

    it("applies to each multiplexed read separately", function()
      expect(10, "linearizable", read_concurrently, LEADER)
      expect(20, nil, read_concurrently, LINEARIZABLE)
      if kind.confirms then assert.is_true(seen.pipelined > 20) end
    end)

    it("applies after a failure has ended the transaction", function()
      expect(kind.confirms and 1 or 2, "linearizable", on_connection(function(conn)
        assert(sqlite_rules(conn):execute "BEGIN")
        assert.is_nil(conn:execute(ROLLS_BACK))
        read(conn)
      end))
    end)

    it("of the pool does not affect writes or cached reads", function()
      expect(0, "linearizable", function(pool)
        assert(pool:execute(WRITE, {}, dqlite.options { timeout = 1 }))
        local sets = { { 1 }, { 2 } } -- through an iterator, since the fake node has no groups
        assert(pool:executemany("INSERT INTO t VALUES (?)",
          function() return table.remove(sets) end))
        assert(pool:pipeline { { WRITE } })
        assert(pool:script(WRITE))
        local cached = assert(pool:fetch(READ, {}, dqlite.options { max_age = 1 }))
        local queries = pool:stats().queries
        assert.same(cached, pool:fetch(READ, {},
          dqlite.options { max_age = 1, consistency = "leader" }))
        assert.equal(queries, pool:stats().queries)
        read(pool, dqlite.options { max_age = 1, max_rows = 1 })
        assert.is_false((pcall(pool.execute, pool, WRITE, {}, LINEARIZABLE)))
      end)
    end)

    it("backs up a dictionary's DELETE of no rows, unless the node confirms that", function()
      expect(kind.confirms and 0 or 1, nil, function(pool) assert(pool:dict "d":flush_all()) end)
    end)

    it("of a call in a transaction is refused", function()
      expect(0, nil, on_connection(function(conn)
        assert(conn:begin "read")
        assert.equal("value", select(2, conn:fetchval(READ, {}, LINEARIZABLE)).kind)
        assert.equal("value", select(2, conn:pipeline({ { READ } }, LINEARIZABLE)).kind)
        assert.equal("value", select(2, pcall(function()
          for _ in conn:rows(READ, {}, LINEARIZABLE) do error "a row" end
        end)).kind)
      end))
    end)
  end)
end
