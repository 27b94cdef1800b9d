-- More TLS connections open at once than a node shakes hands with, as after a start or a failover.
-- A node gives a handshake 5 seconds, which a crowd with a twentieth of a core cannot meet.
-- Tags: #waits #idle_machine
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local patient = require "spec.support.patient"
local scale = require "spec.support.scale"
local session = require "dqlite.session"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local tls_node = require "spec.support.tls_node"
local uv = require "luv"

local COUNT = scale.count(700)

-- Returns the first message of a TLS client.
local function client_hello(opts)
  local listener, hello = uv.new_tcp(), nil
  assert(listener:bind("127.0.0.1", 0))
  assert(listener:listen(1, function()
    local socket = uv.new_tcp()
    listener:accept(socket)
    socket:read_start(function(_, bytes)
      hello = bytes
      socket:close()
    end)
  end))
  dqlite.run(session.connect, "127.0.0.1:" .. listener:getsockname().port, opts)
  listener:close()
  return assert(hello)
end

-- Sends bytes, and perhaps the end of the stream. `reply` becomes the first bytes, or "".
local function send(address, bytes, hangs_up)
  local socket, client = uv.new_tcp(), { is_sent = false, reply = nil }
  local function on_sent() client.is_sent = true end
  socket:connect("127.0.0.1", tonumber(address:match "%d+$"), function()
    socket:write(bytes, not hangs_up and on_sent or nil)
    if hangs_up then socket:shutdown(on_sent) end
    socket:read_start(function(_, reply)
      client.reply = reply or ""
      socket:close()
    end)
  end)
  while not client.is_sent do uv.run "once" end
  return client
end

describe("a crowd of TLS clients", function()
  local made, node, address

  local function options(more)
    local opts = patient(more)
    opts.tls = tls_node.as(made, "client")
    return opts
  end

  setup(function()
    made = tls.usual_certificates()
    node, address = tls_node.start(made)
  end)
  teardown(function()
    node:kill()
    made:close()
  end)

  -- Returns what all calls have returned.
  local function at_once(fn)
    local results = {}
    dqlite.run(function()
      for i = 1, COUNT do results[i] = dqlite.spawn(fn) end
      for i, task in ipairs(results) do results[i] = assert(task:wait()) end
    end)
    return results
  end

  it("is served by dqlite.connect", function()
    at_once(function()
      local conn, err = dqlite.connect(address, options { direct = true })
      return conn and conn:close(), err
    end)
  end)

  it("finds the leader", function()
    at_once(function() return dqlite.cluster(address, options()):leader() end)
  end)

  it("opens raw sessions, and uses them later", function()
    local sessions = at_once(function() return session.connect(address, options()) end)
    dqlite.run(function()
      for _, each in ipairs(sessions) do
        assert.equal(address, assert(each:request "LEADER").address)
        each:close()
      end
    end)
  end)

  it("overloads a pool, which renews its lock, loses no write, and recovers", function()
    local EXPIRES = "SELECT expires FROM dqlite_dict WHERE dict = 'dqlite.locks'"
    local served, doubtful, refused, is_over, tasks = 0, 0, 0, false, {}
    local function add(pool, mode, timeout)
      return pool:transaction(function(tx)
        local n = tx:fetchval "SELECT n FROM t"
        dqlite.sleep(0.01)
        if n then tx:execute("UPDATE t SET n = ?", n + 1) end
      end, { mode = mode, timeout = timeout })
    end
    local function keep_adding(pool, mode)
      repeat
        local done, err = add(pool, mode)
        assert(done or err.retryable or err.ambiguous, tostring(err))
        served, doubtful = served + (done and 1 or 0), doubtful + (err and err.ambiguous and 1 or 0)
        refused = refused + (err and err.kind == "pool" and 1 or 0)
        dqlite.sleep(0.2)
      until is_over
    end
    dqlite.run(function()
      local other, long = dqlite.create_pool(address, options()):strict(), patient().timeout
      local pool = assert(dqlite.create_pool(address, options { timeout = 0.5, min_size = 0 }))
      other:script "CREATE TABLE t (n); INSERT INTO t VALUES (0)"
      other:dict "d":set("creates the table", true)
      assert(pool:lock("job", function()
        for i = 1, COUNT do
          tasks[i] = dqlite.spawn(keep_adding, pool, i % 2 == 0 and "optimistic" or nil)
        end
        eventually("calls are refused", function() return refused > COUNT end)
        local expires = other:fetchval(EXPIRES)
        eventually("the lock is renewed", function() return other:fetchval(EXPIRES) > expires end)
        is_over = true
        for _, task in ipairs(tasks) do task:wait() end
      end, { ttl = 1, timeout = long }))
      assert(add(pool, nil, long))
      assert(add(pool, "optimistic", long))
      local unreported = other:fetchval "SELECT n FROM t" - served - 2
      assert.is_true(unreported >= 0 and unreported <= doubtful, unreported)
      pool:close()
      other:close()
    end)
  end)

  it("gets no handshake after it has hung up", function()
    local hello, gone, waiting = client_hello(options()), {}, {}
    leashed.without({ tonumber(subprocess.output_of("LD_PRELOAD= pgrep -P " .. node.pid)) },
      function() gone, waiting = send(address, hello, true), send(address, hello, false) end)
    eventually("both have a reply", function()
      uv.run "nowait"
      return gone.reply and waiting.reply
    end)
    assert.equal(0, #gone.reply)
    assert.not_equal("", waiting.reply)
  end)
end)
