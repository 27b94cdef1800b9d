-- Limits, events and counters are the same whether a call waits for a connection of its own or for
-- a shared one (dqlite.pool.queue), and no option keeps calls from sharing.
-- Tags: #concurrent
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local patient = require "spec.support.patient"

local MANY = 12 -- coroutines
local INSERT = "INSERT INTO t VALUES (?)"
local SHARED = { reads = "SELECT NULL, ?", writes = INSERT .. " RETURNING NULL, a" }
local ALL = { reads = SHARED.reads, writes = SHARED.writes, others = INSERT .. " RETURNING *" }

describe("the queue of a pool", function()
  local nodes, other, pool, events

  setup(function()
    nodes = cluster.start { nodes = 1 }
    other = nodes:leader():connect()
    assert(other:execute "CREATE TABLE t (a)")
  end)
  after_each(function()
    pool:close(0)
    other:execute "ROLLBACK"
    assert(other:execute "DELETE FROM t")
  end)
  teardown(function()
    other:close()
    cluster.stop_all()
  end)

  local function note(event)
    events[event.name] = events[event.name] or {}
    table.insert(events[event.name], event)
  end

  -- Returns the only connection of a new pool.
  local function saturate(opts)
    if pool then pool:close(0) end
    opts, events = patient(opts), {}
    opts.max_size, opts.min_size, opts.on_event = 1, 0, note
    pool = assert(dqlite.create_pool(nodes:addresses(), opts))
    return assert(pool:acquire { timeout = live.FOREVER })
  end

  -- Starts many calls, then releases `held`, if any. Returns their results.
  local function run_many(held, fn)
    local tasks, results = {}, {}
    for i = 1, MANY do tasks[i] = dqlite.spawn(function() return { fn(i) } end) end
    dqlite.spawn(function() end):wait() -- the others have begun
    if held then held:release() end
    for i = 1, MANY do results[i] = tasks[i]:wait() end
    return results
  end

  local function fetcher(text)
    return function(i) return pool:fetchall(text, i) end
  end

  for name, text in pairs(SHARED) do
    it("lets " .. name .. " share a connection, each with its own options", function()
      eventually("no read has stalled", function()
        local held = saturate { acquire_timeout = live.FOREVER, backlog = MANY }
        local results = run_many(held, function(i)
          if i % 2 == 0 then return pool:fetchall(text, i) end
          return pool:fetchall(text, i, dqlite.options { null = -i, timeout = live.FOREVER + i })
        end)
        for i, result in ipairs(results) do
          assert.same({ { { i % 2 == 0 and dqlite.null or -i, i } } }, result)
        end
        assert.same({ { dqlite.null, 0 } }, pool:fetchall(text, 0))
        return pool:stats().acquires == 3
      end)
    end)
  end

  for name, text in pairs(ALL) do
    it("reports each of the " .. name .. " once, even an invalid one", function()
      run_many(saturate(), function(i) return pcall(fetcher(text), i == 2 and print or i) end)
      assert.same({ MANY, MANY }, { #events.query_start, #events.query_end })
      local failed = 0
      for _, event in ipairs(events.query_end) do
        assert.same({ text, nodes:leader().address }, { event.sql, event.address })
        if event.error then failed = failed + 1 end
      end
      assert.equal(1, failed)
      assert.is_true(#events.pool_wait >= MANY - 1)
      assert.equal(#events.pool_wait, pool:stats().waits)
    end)

    it("refuses the " .. name .. " beyond the backlog", function()
      local results = run_many(saturate { backlog = 5 }, fetcher(text))
      for i = 1, 5 do assert(results[i][1], results[i][2]) end
      for i = 6, MANY do
        assert.matches("5 calls are already", live.fails("pool", nil, results[i][2]).message)
      end
      assert.equal(MANY - 5, pool:stats().timeouts)
    end)

    it("frees a place in the backlog as soon as " .. name .. " get a connection", function()
      local held, first = saturate { backlog = 1 }, dqlite.spawn(fetcher(text), 1)
      for _ = 1, 2 do dqlite.spawn(function() end):wait() end -- its sender is waiting too
      held:release()
      assert(pool:fetchall(text, 2))
      assert(first:wait())
    end)

    it("never sends " .. name .. " that have exceeded acquire_timeout", function()
      local held = saturate { acquire_timeout = 0.05, timeout = live.FOREVER }
      for _, result in ipairs(run_many(nil, fetcher(text))) do
        assert.is_true(live.fails("pool", result[1], result[2]).retryable)
      end
      assert.same({ MANY, 0 }, { pool:stats().timeouts, pool:stats().waiting })
      held:release()
      assert.equal(0, eventually("a read", function()
        return pool:fetchval "SELECT count(*) FROM t"
      end))
    end)
  end

  for _, limit in ipairs { "max_rows", "max_result_bytes" } do
    it("batches the increments of a dictionary despite " .. limit, function()
      saturate { [limit] = 1000 }:release()
      local dict = pool:dict "counters"
      assert(dict:set("n", 0))
      local held, before = assert(pool:acquire()), pool:stats().acquires
      run_many(held, function() return dict:incr("n", 1) end)
      assert.same({ before + 1, MANY }, { pool:stats().acquires, (dict:get "n") })
    end)
  end

  for _, option in ipairs { "timeout", "busy_timeout" } do
    it("lets each write of a batch wait for the lock as its " .. option .. " allows", function()
      local held = saturate { timeout = live.FOREVER, busy_timeout = live.FOREVER }
      assert(other:execute "BEGIN IMMEDIATE")
      local results = run_many(held, function(i)
        if i > 1 then return pool:execute(INSERT, i) end
        local done, err = pool:execute(INSERT, i, dqlite.options { [option] = 0.5 })
        assert(other:execute "ROLLBACK")
        return done, err
      end)
      assert.is_nil(results[1][1])
      for i = 2, MANY do assert(results[i][1], results[i][2]) end
      assert.equal(MANY - 1, other:fetchval "SELECT count(*) FROM t WHERE a > 1")
    end)
  end

  if os.getenv "DQLITE_LOOP" ~= "luv" then
    return pending "coroutines that start at once: only luv lets any coroutine wait"
  end

  it("returns the result of a batched write if the loop starts coroutines at once", function()
    saturate():release()
    local loop, start = pool.loop, pool.loop.start
    finally(function() loop.start = start end)
    function loop.start(fn) coroutine.wrap(fn)() end
    pool.writes.active_until = math.huge
    assert.equal(1, assert(pool:execute(INSERT, 1)).rows_affected)
  end)
end)
