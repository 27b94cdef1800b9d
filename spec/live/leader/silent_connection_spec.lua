-- A firewall or a proxy can forget a connection without telling anybody: what is sent on it is
-- lost, while new connections work. The clock is advanced, so that nobody has to wait.
local dqlite = require "dqlite"
local fork = require "spec.support.fork"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local watchdog = require "spec.support.watchdog"

local TIMEOUT = watchdog.SECONDS / 2

live.each("a connection that was forgotten", function(server)
  local front, on_watch, opts

  -- An address is translated when the search for a new leader begins, as an answer is overdue.
  local function translate()
    if on_watch then live.advance_clock(on_watch) end
    on_watch = nil
    return front.address
  end

  before_each(function()
    front, on_watch = proxy.start(server.address), nil
    opts = server:options { timeout = TIMEOUT, translate = translate }
  end)
  after_each(function()
    front:stop()
    dqlite.sleep(0.1) -- what the search has begun ends by this clock
  end)

  -- Forgets the connection after it was idle for some seconds. Some more pass while its next answer
  -- is awaited.
  local function forget(idle, silence)
    front:forget()
    live.advance_clock(idle)
    on_watch = silence
  end

  it("is replaced by its pool, and nothing is lost or done twice", function()
    opts.max_size = 1
    local pool = assert(dqlite.create_pool(front.address, opts))
    assert(pool:execute "CREATE TABLE t (a)")
    local function insert(conn) return conn:execute "INSERT INTO t VALUES (1)" end
    for i, case in ipairs {
      { idle = 2, silence = 1, call = insert },
      { idle = 0, silence = 1, call = function() return pool:transaction(insert) end },
      { idle = 0, silence = 3, call = function() return pool:fetch "SELECT count(*) FROM t" end },
      { idle = 2, silence = 1, call = function() return pool:with(insert) end },
    } do
      assert(pool:fetch "SELECT count(*) FROM t") -- which is then known to be quick
      front:reset()
      forget(case.idle, case.silence)
      assert(case.call(pool))
      assert.is_true(front:count() > 1, i)
    end
    assert.equal(3, pool:fetchval "SELECT count(*) FROM t")
    pool:close()
  end)

  it("is not suspected of a transaction that waits for the lock", function()
    local conn = assert(dqlite.connect(front.address, opts))
    assert(server:opened_session():request("EXEC_SQL", { sql = "BEGIN IMMEDIATE" }))
    live.fails("busy", conn:execute("BEGIN IMMEDIATE", dqlite.options { busy_timeout = 2 }))
    live.usable(conn)
    conn:close()
  end)

  it("fails the next call before anything is sent if there is no pool", function()
    local conn = assert(dqlite.connect(front.address, opts))
    assert(conn:execute "CREATE TABLE t (a)")
    forget(2, 1)
    local err = live.fails("closed", conn:execute "INSERT INTO t VALUES (1)")
    assert.same({ true, false }, { err.retryable, err.ambiguous })
    assert.equal(0, server:connect():fetchval "SELECT count(*) FROM t")
  end)

  it("is given up during any call if the kernel gets no acknowledgement", function()
    local conn = assert(dqlite.connect(front.address, opts))
    assert(conn:execute "CREATE TABLE t (a)")
    live.hide_pause()
    if not fork.deafen(conn:pollfd()) then
      conn:close()
      return pending "this kernel lets only root filter a TCP socket"
    end
    on_watch = 1
    assert.is_true(live.fails("closed", conn:execute "INSERT INTO t VALUES (1)").ambiguous)
  end)

  it("waits for a statement that may simply take long", function()
    local conn = assert(dqlite.connect(front.address, opts))
    assert(conn:execute "CREATE TABLE t (a)")
    live.hide_pause()
    forget(0, TIMEOUT - 0.75) -- which leaves half a second
    assert.is_true(live.fails("timeout", conn:execute "INSERT INTO t VALUES (1)").ambiguous)
    dqlite.sleep(0.3) -- the pauses of such a long search are longer
  end)
end)
