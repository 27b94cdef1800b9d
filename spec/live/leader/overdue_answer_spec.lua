-- The client watches the leader while an answer is overdue: the call ends when another node leads,
-- and not before. Needs no DQLITE_SERVERS.

local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local channels = require "dqlite.protocol.channel"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local handles = require "spec.support.handles"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local outcomes = require "spec.support.outcomes"
local patient = require "spec.support.patient"
local proxy = require "spec.support.proxy"
local state_of = require "dqlite.util.class".state_of

local LARGE = 16 * 1024 * 1024 -- bytes; more than the buffers of the sockets hold

local INSERT, SELECT = "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t"

local unpack = unpack or table.unpack

local opened = {}

-- ---- calls ----

-- Makes a call.
-- @return a table of its results
local function run(fn)
  local call = {}
  call.result, call.err = fn()
  return call
end

-- Makes all calls at once if the loop can do that.
local function run_all(fns)
  local calls = {}
  for i, fn in ipairs(fns) do
    calls[i] = live.is_concurrent and dqlite.spawn(run, fn) or run(fn)
  end
  if live.is_concurrent then
    for i, task in ipairs(calls) do calls[i] = task:wait() end
  end
  return calls
end

-- Each prepares a connection before its leader is frozen, and returns the call to make.

local function of(method, ...)
  local arguments = { ... }
  return function(conn)
    return function() return conn[method](conn, unpack(arguments)) end
  end
end

local function prepared(method, sql)
  return function(conn)
    local statement = assert(conn:prepare(sql))
    return function() return statement[method](statement) end
  end
end

local function in_transaction(method, ...)
  local make = of(method, ...)
  return function(conn)
    assert(conn:begin())
    assert(conn:execute(INSERT))
    state_of(conn):set_owner(false) -- another coroutine makes the call
    return make(conn)
  end
end

local function rows(conn)
  return function()
    local ok, err = pcall(function()
      for _ in conn:rows(SELECT) do error "a row" end
    end)
    return ok or nil, err
  end
end

local CASES = {
  { "a write", "ambiguous", of("execute", INSERT) },
  { "DDL", "ambiguous", of("execute", "CREATE TABLE u (a)") },
  { "a read", "retryable", of("fetchval", SELECT) },
  { "rows", "retryable", rows },
  { "a ping", "retryable", of "ping" },
  { "a prepared write", "ambiguous", prepared("execute", INSERT) },
  { "a prepared read", "retryable", prepared("fetchval", SELECT) },
  { "BEGIN", "retryable", of "begin" },
  { "a write in a transaction", "retryable", in_transaction("execute", INSERT) },
  { "COMMIT", "ambiguous", in_transaction "commit" },
  { "executemany", "ambiguous", of("executemany", "INSERT INTO t VALUES (?)", { { 1 }, { 2 } }) },
  { "executemany with an iterator", "retryable",
    of("executemany", "INSERT INTO t VALUES (?)", function() return { 1 } end) },
}

-- Asserts that the error names the new leader as its reason. A second election can change that, but
-- not what the error says about the outcome.
local function is_overtaken(name, err, successor, expected)
  attempts.without_retry(function()
    assert.equal(expected == "ambiguous", err.ambiguous, ("%s: %s"):format(name, tostring(err)))
    assert.equal(expected == "retryable", err.retryable, name)
    assert.equal(expected == "partial" or nil, err.partial, name)
  end)
  assert.equal("not_leader", err.kind, ("%s: %s"):format(name, tostring(err)))
  assert.equal(successor.address, err.leader, name)
  assert.is_true(err.fatal, name)
end

describe("a call", function()
  local three, leader, followers

  local function settle()
    eventually("all nodes name the leader", function()
      leader = three:leader()
      for _, node in ipairs(three.nodes) do
        local answer = ask(node.address, "LEADER")
        if not answer or answer.address ~= leader.address then return false end
      end
      return true
    end)
  end

  setup(function() three = cluster.start { proxied = true } end)
  teardown(function()
    channels.PING_AFTER_SECONDS = core.IDLE_PING_SECONDS
    cluster.stop_all()
    proxy.stop_all()
  end)

  local function clean_up()
    for _, node in ipairs(three.nodes) do
      node.proxy:pass()
      if not node:is_awake() then node:thaw() end
    end
    for _, conn in ipairs(opened) do conn:close() end
    opened = {}
  end

  after_each(clean_up)

  -- A pause of the machine changes what the client does: an answer is overdue after 0.25 s, and a
  -- node is dialled again after 1 s. Idle connections are not pinged, so every request is sent.
  local function it_undisturbed(title, body)
    it(title, function()
      attempts.until_undisturbed(function()
        channels.PING_AFTER_SECONDS = math.huge
        clean_up()
        settle()
        followers = three:followers()
        body()
      end, { margin = 0.25 })
    end)
  end

  local function keep(conn, err)
    opened[#opened + 1] = assert(conn, tostring(err))
    return conn
  end

  -- Connects to a database of its own.
  local function connect(known)
    local conn = keep(known:connect(patient { database = live.database() }))
    assert(conn:execute "CREATE TABLE t (a)")
    assert(conn.address == leader.address or conn.address == leader.proxy.address, "another leads")
    return conn
  end

  -- Connects through the proxies, and resets their counts.
  local function connect_proxied()
    local conn = connect(dqlite.cluster(three:addresses(), { translate = three:translate() }))
    for _, node in ipairs(three.nodes) do node.proxy:reset() end
    return conn
  end

  -- Have both followers been asked?
  local function is_watched()
    return followers[1].proxy:count() > 0 and followers[2].proxy:count() > 0
  end

  local function await_end_of_watch()
    eventually("nobody is asked any more", function()
      return followers[1].proxy:open_count() == 0 and followers[2].proxy:open_count() == 0
    end)
  end

  describe("on a leader that is frozen", function()
    -- Runs `use` while the leader is frozen. Returns the new leader and the result of `use`. Then
    -- thaws the old one, since abandoned rows are drained afterwards.
    local function while_frozen(use)
      leader:freeze()
      for _, conn in ipairs(opened) do
        assert(state_of(conn).channel.stream:alive(), "the leader had already stepped down")
      end
      local result = use()
      local successor = three:wait_for_leader(leader)
      leader:thaw()
      return successor, result
    end

    it_undisturbed("ends when another node leads, whatever kind of call it is", function()
      local known, fns = dqlite.cluster(three:addresses()), {}
      for i, case in ipairs(CASES) do fns[i] = case[3](connect(known)) end
      local successor, calls = while_frozen(function() return run_all(fns) end)
      for i, case in ipairs(CASES) do
        local name, expected, call = case[1], case[2], calls[i]
        assert.is_nil(call.result, name)
        is_overtaken(name, call.err, successor, expected)
        assert.equal(leader.address, call.err.address)
        assert.is_false(opened[i]:is_open(), name)
      end
      assert.equal(successor.address, keep(known:connect()).address)
    end)

    it_undisturbed("is not sent on an idle connection whose ping gets no response", function()
      local conn = connect(dqlite.cluster(three:addresses()))
      channels.PING_AFTER_SECONDS = core.IDLE_PING_SECONDS
      dqlite.sleep(core.IDLE_PING_SECONDS + 0.1)
      local successor, call = while_frozen(function() return run(of("execute", INSERT)(conn)) end)
      assert.is_nil(call.result)
      is_overtaken("the write", call.err, successor, "retryable")
    end)

    it_undisturbed("ends each statement of a pipeline", function()
      local conn = connect(dqlite.cluster(leader.address)) -- the others are learned
      local successor, call = while_frozen(function()
        return run(function() return outcomes(conn:pipeline { { INSERT }, { SELECT } }) end)
      end)
      assert.equal(2, #call.result)
      is_overtaken("its write", call.result[1].error, successor, "ambiguous")
      is_overtaken("its read", call.result[2].error, successor, "partial")
    end)

    it_undisturbed("ends a transaction, which can be repeated", function()
      local conn, ran = connect_proxied(), 0
      local successor, inside
      local call = run(function()
        return conn:transaction(function()
          ran = ran + 1
          successor, inside = while_frozen(function() return run(of("execute", INSERT)(conn)) end)
          return inside.result, inside.err
        end)
      end)
      assert.is_nil(call.result)
      assert.equal(1, ran)
      is_overtaken("the transaction", call.err, successor, "retryable")
      await_end_of_watch()
    end)

    it_undisturbed("ends if that happens in the middle of a long call", function()
      local conn, sent = connect_proxied(), 0
      local result, err = conn:executemany("INSERT INTO t VALUES (?)", function()
        sent = sent + 1
        if sent == 1 then core.sleep(0.3) end
        if sent == 3000 then leader:freeze() end
        return { sent }
      end)
      assert.is_nil(result)
      is_overtaken("the import", err, three:wait_for_leader(leader), "retryable")
    end)

    it_undisturbed("ends while its request is still being sent", function()
      local large = dqlite.blob(("x"):rep(LARGE))
      local conn = connect(dqlite.cluster(three:addresses()))
      local successor, call = while_frozen(function()
        return run(function() return conn:execute("INSERT INTO t VALUES (?)", large) end)
      end)
      assert.is_nil(call.result)
      is_overtaken("the write", call.err, successor, "ambiguous")
    end)

    if live.is_concurrent then
      it_undisturbed("ends even if the leader was healthy when it began", function()
        local conn = connect_proxied()
        leader.proxy:forget() -- the answer is held back, but the watch reaches the leader
        local task = dqlite.spawn(run, of("fetchval", SELECT)(conn))
        eventually("the watch has begun", is_watched)
        local successor, call = while_frozen(function() return task:wait() end)
        assert.is_nil(call.result)
        is_overtaken("the query", call.err, successor, "retryable")
        await_end_of_watch()
      end)
    end
  end)

  it_undisturbed("on a former leader that still responds waits for the outcome", function()
    local conn = connect_proxied()
    leader.proxy:forget()
    keep(leader:send("TRANSFER", { id = followers[1].id }))
    local seconds, _, err = live.timed(function() return conn:execute(INSERT) end)
    is_overtaken("the write", err, followers[1], "ambiguous")
    assert.is_true(seconds >= 2)
  end)

  describe("on a leader that keeps leading", function()
    -- Asserts that a finished watch has left nothing behind.
    local function check_watch(descriptors)
      assert.same({ 1, 1 }, { followers[1].proxy:count(), followers[2].proxy:count() })
      assert.equal(descriptors, handles.descriptors())
      await_end_of_watch()
    end

    it_undisturbed("gets an answer that takes long", function()
      local conn = connect_proxied()
      local descriptors = handles.descriptors()
      leader.proxy:delay(0.25)
      assert.equal(0, conn:fetchval(SELECT))
      leader.proxy:pass()
      check_watch(descriptors)
      live.usable(conn)
    end)

    it_undisturbed("gets a timely answer without a watch", function()
      local conn = connect_proxied()
      for _ = 1, 20 do assert(conn:execute(INSERT)) end
      assert.equal(20, conn:fetchval(SELECT))
      assert.equal(0, followers[1].proxy:count() + followers[2].proxy:count())
    end)

    for name, case in pairs {
      INSERTs = { "INSERT INTO t VALUES (?)", 1, 3000 },
      ["pipelined UPDATEs"] = { "UPDATE t SET a = ?", 1, 600 },
      ["a request that fills the socket"] =
        { "DELETE FROM t WHERE a = ?", dqlite.blob(("x"):rep(LARGE / 2)), 1 },
    } do
      it_undisturbed("is not watched merely because it lasts long: " .. name, function()
        local conn, sql, value, count = connect_proxied(), unpack(case)
        local sent = 0
        assert(conn:executemany(sql, function()
          sent = sent + 1
          if sent == 1 then core.sleep(0.3) end
          return sent <= count and { value } or nil
        end))
        assert.equal(0, followers[1].proxy:count() + followers[2].proxy:count())
      end)
    end

    it_undisturbed("is watched only while the response to one of its statements is late", function()
      local conn = connect_proxied()
      local holder = keep(require "dqlite.session".connect(leader.address, patient()))
      assert(holder:request("OPEN", { database = state_of(conn).database }))
      assert(holder:request("EXEC_SQL", { sql = "BEGIN IMMEDIATE" }))
      local list = { { INSERT } }
      for i = 2, 600 do list[i] = { SELECT } end
      outcomes(conn:pipeline(list, { busy_timeout = 0.6 }))
      assert.same({ 1, 1 }, { followers[1].proxy:count(), followers[2].proxy:count() })
    end)

    -- Only this client is cut off from the leader.
    it_undisturbed("waits until its own deadline if the connection is dead", function()
      local conn = connect_proxied()
      local descriptors = handles.descriptors()
      leader.proxy:black_hole()
      local seconds, result, err = live.timed(function()
        return conn:execute(INSERT, {}, dqlite.options { timeout = 0.8 })
      end)
      attempts.without_retry(function() assert.is_true(err.ambiguous) end)
      live.fails("timeout", result, err)
      assert.is_nil(err.leader)
      assert.is_true(seconds > 0.79, ("it took %.3f s"):format(seconds))
      check_watch(descriptors - 1)
    end)

    it_undisturbed("is not watched on a connection with the option direct", function()
      local dialled = 0
      local conn = keep(dqlite.connect(leader.proxy.address, {
        direct = true,
        dial = function(...)
          dialled = dialled + 1
          return in_loop.module().connect(...)
        end,
      }))
      leader.proxy:black_hole()
      live.fails("timeout", conn:fetchval("SELECT 1", dqlite.options { timeout = 0.5 }))
      assert.equal(1, dialled)
      leader.proxy:pass()
    end)
  end)
end)
