-- Calls that are not possible where they are made. Each raises an error at the caller's line that
-- says what to do instead; no byte is sent and nobody else is affected.
-- Tags: #waits
local blocking = require "dqlite.loop.backend.blocking"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local luv = require "dqlite.loop.backend.luv"
local no_probes = require "spec.support.no_probes"
local on_collect = require "dqlite.util.cleanup".on_collect
local handles = require "spec.support.handles"
local misused = require "spec.support.misused"
local raises = require "spec.support.raises"
local session = require "dqlite.session"
local uv = require "luv"

local close = rawget(coroutine, "close") -- Lua 5.4

local ALL = misused.ALL
local is_over = misused.is_over
local start, stop, connect = misused.start, misused.stop, misused.connect
local uses_of, refused, works = misused.uses_of, misused.refused, misused.works

setup(no_probes.install)
teardown(no_probes.remove)

-- ---- places where no call can wait ----

-- Places in a coroutine under luv's loop with C code between it and the loop. Each calls a
-- function, once or several times.
local BEHIND_C = {
  ["table.sort"] = function(fn)
    table.sort({ 1, 2 }, function(a, b)
      fn()
      return a < b
    end)
  end,
  ["string.gsub"] = function(fn)
    local _ = ("x"):gsub("x", function() fn() end)
  end,
  ["require"] = function(fn)
    package.preload["dqlite.spec.module"] = function()
      fn()
      return true
    end
    require "dqlite.spec.module"
    package.loaded["dqlite.spec.module"] = nil
  end,
  ["a finalizer"] = function(fn)
    local done, failed = false, nil
    local function finalize()
      if done then return end
      done = true
      local ok, err = pcall(fn)
      if not ok then failed = err end
    end
    if jit then -- compiled code in a finalizer may loop for ever (LuaJIT 2.1-20230119)
      jit.off()
      jit.flush()
    end
    coroutine.wrap(function() -- the registers of this coroutine keep none of them afterwards
      for _ = 1, 20 do on_collect(finalize) end
    end)()
    for _ = 1, 100 do
      if not done then collectgarbage() end
    end
    if jit then jit.on() end
    assert(done)
    assert(not failed, failed)
  end,
}
if close then
  BEHIND_C["a __close under coroutine.close"] = function(fn)
    local ran, failed = false, nil
    local thread = coroutine.create(assert(load [[
      local closing = ...
      local scope <close> = setmetatable({}, { __close = closing })
      coroutine.yield()
    ]]))
    assert(coroutine.resume(thread, function()
      ran = true
      local ok, err = pcall(fn)
      if not ok then failed = err end
    end))
    assert(close(thread))
    assert(ran)
    assert(not failed, failed)
  end
end

describe("in a function that C code calls, a call that would wait raises:", function()
  before_each(start)
  after_each(stop)

  for place, enter in pairs(BEHIND_C) do
    it(place, function()
      dqlite.run(function()
        local conn = connect()
        local uses = uses_of(conn)
        uses.connect = function() dqlite.connect(misused.server.address) end
        uses.session = function() session.connect(misused.server.address) end
        uses.sleep = function() dqlite.sleep(0) end
        local gate = luv.cond()
        local task = dqlite.spawn(gate.wait, gate)
        uses.wait = function() task:wait() end
        dqlite.sleep(0) -- lets everything that was sent arrive
        enter(function() refused(uses, "nothing can wait here: .*before or after it") end)
        gate:signal()
        task:wait()
        works(conn)
        conn:close()
      end)
    end)

    it("a step of rows in " .. place, function()
      dqlite.run(function()
        local conn = connect()
        local next_row = conn:rows(ALL)
        assert.equal(1, next_row().a)
        enter(function()
          raises("nothing can wait here", function() next_row() end)
        end)
        assert.equal(2, next_row().a) -- it can go on elsewhere
        assert.is_nil(next_row())
        works(conn)
        conn:close()
      end)
    end)

    it("a transaction handle in " .. place, function()
      dqlite.run(function()
        local conn = connect()
        local tx = assert(conn:begin())
        assert(conn:execute "DELETE FROM t")
        enter(function()
          raises("nothing can wait here", function() tx:commit() end)
          raises("nothing can wait here", function() conn:execute "DELETE FROM t" end)
        end)
        assert.is_true(conn:in_transaction())
        assert.is_true(tx:commit())
        works(conn)
        conn:close()
      end)
      assert.same({ "DELETE FROM t", "INSERT INTO t VALUES (1)" }, misused.source.applied)
    end)

    it("but close works: " .. place, function()
      dqlite.run(function()
        for _, leave in ipairs { false, true } do
          local conn = connect()
          if leave then conn:rows(ALL)() end
          enter(function() assert.is_true(conn:close()) end)
          assert.is_false(conn:is_open())
        end
        eventually("the connections are closed", is_over)
      end)
    end)
  end

  if close then
    it("a transaction's __close under coroutine.close: its connection is lost", function()
      dqlite.run(function()
        local conn = connect()
        local thread = coroutine.create(assert(load [[
          local conn, pause = ...
          local tx <close> = assert(conn:begin())
          assert(conn:execute "DELETE FROM t")
          pause()
        ]]))
        local inside = false
        assert(coroutine.resume(thread, conn, function()
          inside = true
          coroutine.yield()
        end))
        eventually("the transaction is open", function() return inside end)
        close(thread)
        -- it cannot be rolled back there, and the next user must not get into it
        local result = select(2, pcall(conn.execute, conn, "DELETE FROM u"))
        assert.is_falsy(type(result) == "table" and result.rows_affected)
        conn:close()
      end)
      assert.same({}, misused.source.applied)
    end)

    it("but a connection's __close works", function()
      dqlite.run(function()
        local thread = coroutine.create(assert(load [[
          local dqlite, address, pause = ...
          local conn <close> = assert(dqlite.connect(address))
          conn:rows("SELECT a FROM t")()
          pause()
        ]]))
        local inside = false
        assert(coroutine.resume(thread, dqlite, misused.server.address, function()
          inside = true
          coroutine.yield()
        end))
        eventually("the transaction is open", function() return inside end)
        assert.equal(1, misused.server.peers)
        assert.is_true(close(thread))
        eventually("the connections are closed", is_over)
      end)
    end)
  end
end)

describe("outside of a coroutine, a connection on luv raises in", function()
  before_each(start)
  after_each(stop)

  it("the main program", function()
    local conn, uses, next_row
    dqlite.run(function()
      conn = connect()
      uses = uses_of(conn)
      uses["a step of rows"] = function() next_row() end
      next_row = conn:rows(ALL)
      assert.equal(1, next_row().a)
    end)
    refused({ uses["a step of rows"] }, "only a coroutine can wait: .*dqlite.run")
    uses["a step of rows"] = nil
    refused(uses, "only a coroutine can wait: .*dqlite.run")
    dqlite.run(function()
      works(conn)
      conn:close()
    end)
  end)

  it("a callback", function()
    dqlite.run(function()
      local conn = connect()
      local uses, ok, message = uses_of(conn), nil, nil
      local timer = uv.new_timer()
      timer:start(1, 0, function()
        timer:close()
        ok, message = pcall(refused, uses, "only a coroutine can wait: .*dqlite.spawn")
      end)
      eventually("it has ended", function() return ok ~= nil end)
      assert(ok, message)
      works(conn)
      conn:close()
    end)
  end)
end)

-- ---- blocking calls in a running loop ----

-- The blocking loop with a server in this process, which runs between a request and its answer.
local function pumped()
  local loop = {}
  for name, value in pairs(blocking) do loop[name] = value end
  function loop.connect(address, deadline)
    local stream, kind, reason = blocking.connect(address, deadline)
    if not stream then return nil, kind, reason end
    local recv = stream.recv
    function stream.recv(...)
      if not uv.loop_mode() then handles.turn(3) end
      return recv(...)
    end
    return stream
  end
  return loop
end

describe("a blocking call while luv's loop runs raises, and does not stop the loop:", function()
  before_each(start)
  after_each(stop)

  local PATTERN = "freeze the running luv loop.*dqlite.spawn"

  -- Calls a function in a coroutine of the loop and in a callback.
  local function inside(fn)
    dqlite.run(fn)
    local ok, message
    local timer = uv.new_timer()
    timer:start(0, 0, function()
      timer:close()
      ok, message = pcall(fn)
    end)
    uv.run()
    assert(ok, message)
  end

  it("every call of an open connection", function()
    local conn = connect { loop = pumped() }
    local uses = uses_of(conn)
    local next_row = conn:rows(ALL)
    assert.equal(1, next_row().a)
    uses.step = function() next_row() end
    inside(function() refused({ uses.step }, PATTERN) end)
    assert.equal(2, next_row().a)
    assert.is_nil(next_row())
    uses.step = nil
    inside(function() refused(uses, PATTERN) end)
    works(conn)
    conn:close()
  end)

  it("commit of a transaction", function()
    local conn = connect { loop = pumped() }
    local tx = assert(conn:begin())
    assert(conn:execute "DELETE FROM t")
    inside(function()
      raises(PATTERN, function() tx:commit() end)
      raises(PATTERN, function() tx:rollback() end)
    end)
    conn:close()
    assert.same({}, misused.source.applied)
  end)

  it("connect and a raw session", function()
    inside(function()
      refused({
        function() dqlite.connect(misused.server.address, { loop = "blocking" }) end,
        function() session.connect(misused.server.address, { loop = "blocking" }) end,
      }, PATTERN)
    end)
    assert.equal(0, misused.server.accepted)
  end)

  it("sleep, in a callback", function()
    local ok, message
    local timer = uv.new_timer()
    timer:start(0, 0, function()
      timer:close()
      ok, message = pcall(raises, PATTERN, function() dqlite.sleep(0.001) end)
    end)
    uv.run()
    assert(ok, message)
  end)

  it("but close works", function()
    local conn = connect { loop = pumped() }
    conn:rows(ALL)()
    dqlite.run(function() assert.is_true(conn:close()) end)
    assert.is_false(conn:is_open())
  end)
end)

describe("a pool connects on first use if it is created in", function()
  before_each(start)
  after_each(stop)

  for place, enter in pairs(BEHIND_C) do
    it(place, function()
      dqlite.run(function()
        local pool
        enter(function()
          pool = assert(dqlite.create_pool(misused.server.address, { min_size = 2 }))
          raises("nothing can wait here", function() pool:ping() end)
        end)
        assert.equal(0, pool:stats().size)
        pool:with(works)
        pool:close()
      end)
    end)
  end
end)

describe("an option inside the list of addresses", function()
  local ADVICE = "the list of addresses has the key 'database': options belong outside that list"

  for _, name in ipairs { "connect", "create_pool", "cluster" } do
    it("is refused by " .. name, function()
      for _, first in ipairs { "a:1", "a:1,b:1", "dqlite://a:1/shop", { "a:1", "b:1" } } do
        raises(ADVICE, function() dqlite[name] { first, database = "shop" } end)
        raises(ADVICE, function() dqlite[name] { first, { database = "shop" } } end)
      end
    end)
  end

  it("is not suspected if a table describes a node", function()
    for _, list in ipairs { { { host = "a", port = 1 } }, { "a:1", { address = "b:1" } } } do
      assert.matches("an address must be a string", select(2, dqlite.cluster(list)).message)
    end
  end)
end)
