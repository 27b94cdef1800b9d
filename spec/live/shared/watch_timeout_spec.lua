-- The option `timeout` of pool:watch. An interval or a timeout of FOREVER hangs a spec that waits
-- for it.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local raises = require "spec.support.raises"

local QUERY, SECONDS = "SELECT a FROM t", 0.05

describe("a watch with a timeout", function()
  local one, pool

  before_each(function()
    one = cluster.start { nodes = 1 }
    pool = assert(dqlite.create_pool(one:addresses(), { timeout = live.FOREVER }))
    assert(pool:execute "CREATE TABLE t AS SELECT 1 AS a")
  end)

  after_each(function()
    pool:close(0)
    one:stop()
    live.reset_clock()
  end)

  local function watch(interval, client)
    return (client or pool):watch(QUERY, {}, { interval = interval, timeout = SECONDS })
  end

  local function await_change(next_rows)
    return eventually("new rows", function()
      local rows, why = next_rows()
      return not why and rows
    end)
  end

  for _, interval in ipairs { 0.01, live.FOREVER } do
    it("returns a copy of its last rows after that time, with interval " .. interval, function()
      local next_rows = watch(interval, pool:strict())
      await_change(next_rows)[1].a = "changed"
      for _ = 1, 2 do
        local seconds, rows, why = live.timed(next_rows)
        assert.same({ { { a = 1 } }, "timeout", true }, { rows, why, seconds >= SECONDS })
        rows[1].a = "changed"
      end
    end)
  end

  it("keeps to its interval, and then reports a change as one", function()
    local next_rows = watch(live.FOREVER)
    await_change(next_rows)
    assert(pool:execute "UPDATE t SET a = 2")
    assert.same({ { { a = 1 } }, "timeout" }, { next_rows() })
    live.advance_clock(live.FOREVER)
    assert.same({ { a = 2 } }, await_change(next_rows))
  end)

  it("returns without a leader, with false if it has had no rows, and goes on later", function()
    local node, old, new = one:leader(), watch(0.01), watch(0.01, pool:strict())
    await_change(old)
    node:kill()
    assert.same({ { { a = 1 } }, "timeout" }, { old() })
    assert.same({ false, "timeout" }, { new() })
    node:restart()
    assert.same({ { a = 1 } }, await_change(new))
  end)

  it("gives a read more time after the leader has not answered", function()
    local given, fetch = {}, pool.fetch
    local spy = setmetatable({ fetch = function(_, text, params, opts)
      given[#given + 1] = opts.timeout
      if #given > 2 then return fetch(pool, text, params, opts) end
      return nil, require "dqlite.error".new { kind = "timeout", message = "", retryable = true }
    end }, { __index = pool })
    await_change(require "dqlite.shared.watch".rows(spy, QUERY, {}, { timeout = SECONDS }))
    assert.same({ 1, 2, 4 }, { given[1], given[2], given[3] })
  end)

  it("shows where its options go", function()
    for _, opts in ipairs { { interval = 1 }, dqlite.options { timeout = 1 } } do
      raises("options after the parameters", function() pool:watch(QUERY, opts) end)
    end
    assert.same({ { a = 1 } }, pool:watch(QUERY, {}, { timeout = 5 })())
    assert.same({ { a = 2 } }, pool:watch("SELECT :timeout AS a", { timeout = 2 })())
  end)

  it("ends with its pool, and refuses a timeout that is not a positive number", function()
    local next_rows = watch(0.01)
    await_change(next_rows)
    raises("timeout", function() pool:watch(QUERY, {}, { timeout = -1 }) end)
    pool:close(0)
    assert.same({}, { next_rows() })
  end)
end)
