-- Open objects when the process forks: they are unusable in the child and unaffected in the
-- parent, whatever the child does.
local assert = require "luassert"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fork = require "spec.support.fork"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local state_of = require "dqlite.util.class".state_of
local subprocess = require "spec.support.subprocess"

-- The error that every use of an inherited object must raise.
local SAYS = "belongs to the process that forked this one"

-- Each use is on one line, at which the error must be raised.
local USES = {
  execute = function(t) t.conn:execute "INSERT INTO t VALUES (99)" end,
  fetch = function(t) t.conn:fetch "SELECT a FROM t" end,
  fetchval = function(t) t.conn:fetchval("SELECT ?", 1) end,
  rows = function(t) t.conn:rows "SELECT a FROM t" end,
  ["rows that are read"] = function(t) t.next_row() end,
  prepare = function(t) t.conn:prepare "SELECT 1" end,
  ["a statement"] = function(t) t.stmt:fetchval(1) end,
  ["a statement's rows"] = function(t) t.stmt:rows(1) end,
  executemany = function(t) t.conn:executemany("INSERT INTO t VALUES (?)", { { 99 } }) end,
  pipeline = function(t) t.conn:pipeline { { "INSERT INTO t VALUES (99)" } } end,
  script = function(t) t.conn:script "INSERT INTO t VALUES (99); SELECT 1" end,
  transaction = function(t) t.conn:transaction(error) end,
  begin = function(t) t.conn:begin() end,
  commit = function(t) t.begun:commit() end,
  rollback = function(t) t.begun:rollback() end,
  ["commit of a handle"] = function(t) t.tx:commit() end,
  ["rollback of a handle"] = function(t) t.tx:rollback() end,
  ping = function(t) t.conn:ping() end,
  features = function(t) t.conn:features() end,
  ["a raw session's send"] = function(t) t.raw:send("LEADER", {}) end,
  ["a raw session's receive"] = function(t) t.raw:receive() end,
  ["a raw session's request"] = function(t) t.raw:request("LEADER", {}) end,
  ["a cluster's connect"] = function(t) t.cluster:connect() end,
  ["a cluster's health"] = function(t) t.cluster:health() end,
  ["a cluster's nodes"] = function(t) t.cluster:nodes() end,
  ["a pool's acquire"] = function(t) t.pool:acquire() end,
  ["a pool's fetch"] = function(t) t.pool:fetch "SELECT 1" end,
  ["a pool's transaction"] = function(t) t.pool:transaction(error) end,
  ["a pool's once"] = function(t) t.pool:once("a", error) end,
  ["a pooled connection"] = function(t) t.pooled:fetch "SELECT 1" end,
}

-- Asserts that a function raises at its own line, twice in a row.
local function verify_refused(name, use, things)
  local line = debug.getinfo(use, "S").linedefined
  for _ = 1, 2 do
    local ok, message = pcall(use, things)
    assert(not ok, name .. " did not raise")
    message = tostring(message)
    assert(message:find(SAYS, 1, true), name .. ": " .. message)
    assert(message:find(("fork_spec.lua:%d: "):format(line), 1, true), name .. ": " .. message)
  end
end

local function verify_pool_refused(pool)
  verify_refused("fetch", USES["a pool's fetch"], { pool = pool })
end

live.each("after a fork", function(server)
  local things

  before_each(function()
    local conn = server:connect()
    assert(conn:execute "CREATE TABLE t (a INTEGER)")
    for a = 1, 3 do assert(conn:execute("INSERT INTO t VALUES (?)", a)) end
    things = {
      conn = conn,
      stmt = assert(conn:prepare "SELECT ?"),
      begun = server:connect(),
      raw = server:opened_session(),
      cluster = assert(dqlite.cluster(server.address, server:options())),
    }
    things.pool = assert(dqlite.create_pool(server.address,
      server:options { min_size = 2, max_size = 3 }))
    things.pooled = assert(things.pool:acquire())
    things.next_row = things.conn:rows "SELECT a FROM t ORDER BY a"
    assert.equal(1, things.next_row().a)
  end)

  after_each(function() things.pool:close(0) end)

  -- A transaction belongs to the coroutine that begins it, and before_each has its own.
  local function example(name, fn)
    it(name, function()
      things.tx = assert(things.begun:begin "read")
      fn()
    end)
  end

  -- Checks that everything continues where it was.
  local function verify_unharmed()
    local t = things
    if t.next_row then
      for a = 2, 3 do assert.equal(a, t.next_row().a) end
      assert.is_nil(t.next_row())
      t.next_row = nil
    end
    for n = 1, 10 do
      assert.equal(n, t.conn:fetchval("SELECT ?", n))
      assert.equal(n, t.stmt:fetchval(n))
      assert.equal(n, t.begun:fetchval("SELECT ?", n))
      assert(t.raw:request("LEADER", {}))
    end
    assert.is_true(t.begun:in_transaction())
    assert.same({ 1, 2, 3 }, t.begun:fetchcol "SELECT a FROM t ORDER BY a")
    assert(t.conn:execute "UPDATE t SET a = a")
    for n = 1, 5 do
      assert.equal(n, t.pool:fetchval("SELECT ?", n))
      assert.equal(n, t.pooled:fetchval("SELECT ?", n))
    end
    assert.equal(2, t.pool:stats().connects)
    local other = assert(t.cluster:connect())
    live.usable(other)
    other:close()
  end

  for name, use in pairs(USES) do
    example("using an inherited object raises in the child, and sends nothing: " .. name, function()
      if not things.cluster.loop then assert(things.cluster:connect()):close() end
      subprocess.fork(function() verify_refused(name, use, things) end)
      verify_unharmed()
    end)
  end

  for source, where in pairs {
    ["an address"] = function() return server.address end,
    ["a list"] = function() return { server.address } end,
    ["a cluster"] = function() return dqlite.cluster(server.address) end,
  } do
    example("a pool works in each child until the parent uses it, made from " .. source, function()
      subprocess.fork(function() -- a parent that has the same loop as its children
        local nodes = where()
        assert(dqlite.connect(nodes, server:options()))
        local pool = assert(dqlite.create_pool(nodes, server:options { min_size = 0 })):strict()
        local dict = pool:dict "visits"
        local function visit() return dict:incr("n", 1, 0) end
        for i = 1, 2 do subprocess.fork(function() assert.equal(i, pool:lock("l", visit)) end) end
        assert.equal(2, dict:get "n")
        subprocess.fork(function()
          verify_pool_refused(pool)
          assert.error_matches(visit, "set min_size = 0 and do not use it before")
        end)
      end)
    end)
  end

  example("the child cannot use a temporary database, even an unused one", function()
    local pool = assert(dqlite.temporary { min_size = 0 })
    subprocess.fork(function() verify_pool_refused(pool) end)
    assert.equal(1, pool:fetchval "SELECT 1")
    pool:close()
  end)

  example("the child can close what it has inherited without affecting the parent", function()
    for _ = 1, 2 do
      subprocess.fork(function()
        assert.is_true(things.pooled:release())
        for _, each in ipairs { things.stmt, things.conn, things.begun, things.raw,
          things.cluster, things.pooled, things.pool } do
          for _ = 1, 2 do assert.is_true(each:close()) end
        end
        assert.is_false(things.conn:is_open())
      end)
      verify_unharmed()
    end
  end)

  for ending, finish in pairs {
    ["closes its connection"] = function(conn) conn:close() end,
    ["dies"] = function() end,
  } do
    example("a child does not keep the write lock of a parent that " .. ending, function()
      local options = server:options { loop = "blocking" }
      local parent = fork.fork()
      if parent == 0 then
        fork.exit(pcall(function()
          local conn = assert(dqlite.connect(server.address, options))
          assert(conn:execute "BEGIN IMMEDIATE")
          if fork.fork() ~= 0 then return finish(conn) end
          assert(dqlite.connect(server.address, options)):execute "INSERT INTO t VALUES (4)"
        end) and 0 or 1)
      end
      assert.equal(0, fork.wait(parent))
      eventually("the child has written", function()
        return things.pool:fetchval "SELECT max(a) FROM t" == 4
      end)
    end)
  end

  example("__close in the child does not affect the parent", function()
    subprocess.fork(function()
      for _, each in ipairs { things.tx, things.stmt, things.conn, things.begun, things.raw,
        things.cluster, things.pooled, things.pool } do
        each:__close()
      end
    end)
    verify_unharmed()
    assert(things.tx:commit())
  end)

  example("the child can collect what it has inherited without affecting the parent", function()
    for _ = 1, 2 do
      subprocess.fork(function()
        for i = #server.opened, 1, -1 do server.opened[i] = nil end
        things = nil
        for _ = 1, 2 do collectgarbage() end
      end)
      verify_unharmed()
    end
  end)

  for ending, expected in pairs {
    ["that returns"] = SAYS,
    ["that fails"] = "mine",
    ["that raises"] = "mine",
  } do
    example("a transaction's function " .. ending .. " in the child does not end it", function()
      local conn, pid = server:connect(), nil
      local ok, answer, err = pcall(conn.transaction, conn, function()
        assert(conn:execute "INSERT INTO t VALUES (4)")
        pid = fork.fork()
        if pid == 0 and ending == "that fails" then return nil, "mine" end
        if pid == 0 and ending == "that raises" then error("mine", 0) end
        if pid ~= 0 then assert.equal(7, fork.wait(pid)) end
        return true
      end)
      if pid == 0 then
        local told = tostring(answer or err)
        fork.exit(told:find(expected, 1, true) and 7 or 1)
      end
      assert.same({ true, true }, { ok, answer })
      assert.same({ 1, 2, 3, 4 }, conn:fetchcol "SELECT a FROM t ORDER BY a")
    end)
  end

  for _, at in ipairs { 1, 2, 600 } do -- before anything was sent, and after many sets
    example("a call that forks in the middle continues only in the parent: set " .. at, function()
      local i, pid = 0, nil
      local function sets()
        i = i + 1
        if i == at then pid = fork.fork() end
        return i <= 1000 and { 10 * i } or nil
      end
      local ok, answer = pcall(things.conn.executemany, things.conn, "INSERT INTO t VALUES (?)",
        sets)
      if pid == 0 then fork.exit(not ok and tostring(answer):find(SAYS, 1, true) and 7 or 1) end
      assert.equal(7, fork.wait(pid))
      assert.is_true(ok)
      assert.equal(1000, answer.rows_affected)
      assert.equal(1003, things.conn:fetchval "SELECT count(*) FROM t")
    end)
  end

  example("an answer under way reaches the parent, not the child", function()
    local raw = things.raw
    assert(raw:send("QUERY_SQL", { sql = "SELECT 42" }))
    assert(raw.channel.stream:send(raw.channel.core, math.huge))
    subprocess.fork(function()
      verify_refused("receive", USES["a raw session's receive"], things)
      raw:close()
    end)
    assert.equal(42, assert(raw:receive()).rows[1][1])
    verify_unharmed()
  end)

  example("a child can open connections, even through the parent's cluster object", function()
    local text = subprocess.fork(function()
      local sums = {}
      for i, opts in ipairs { {}, { loop = "blocking" }, { direct = true } } do
        local conn = assert(dqlite.connect(server.address, server:options(opts)))
        assert.equal("blocking", state_of(conn).channel.loop.name)
        sums[i] = assert(conn:fetchval "SELECT sum(a) FROM t")
        assert.is_true(conn:close())
      end
      local conn = assert(assert(dqlite.cluster(server.address, live.patient())):connect())
      sums[4] = conn:fetchval "SELECT 7"
      conn:close()
      dqlite.sleep(0.001)
      return table.concat(sums, " ")
    end)
    assert.equal("6 6 6 7", text)
    verify_unharmed()
  end)

  example("a child of the child is a separate process, too", function()
    subprocess.fork(function()
      local conn = assert(dqlite.connect(server.address, server:options()))
      subprocess.fork(function()
        verify_refused("execute", USES.execute, { conn = conn })
        verify_refused("execute", USES.execute, things)
        conn:close()
      end)
      assert.equal(6, conn:fetchval "SELECT sum(a) FROM t")
    end)
    verify_unharmed()
  end)

  example("a program that the process starts inherits none of its sockets", function()
    local fd = state_of(things.conn).channel.stream.sock:fd()
    local own = assert(io.popen "ls -l /proc/$PPID/fd")
    assert.truthy(own:read("*a"):find((" %d %%-> socket:"):format(fd)))
    own:close()
    local pipe = assert(io.popen "ls -l /proc/self/fd")
    local listing = pipe:read "*a"
    pipe:close()
    for _, each in ipairs { state_of(things.conn), state_of(things.begun), things.raw } do
      local number = each.channel.stream.sock:fd()
      assert.is_nil(listing:find((" %d %%-> socket:"):format(number)), listing)
    end
  end)

  if not live.is_concurrent then
    example("coroutines that take turns in the parent do not run in the child", function()
      local blocking, tasks = require "dqlite.loop.backend.blocking",
        require "dqlite.loop.backend.blocking_tasks"
      eventually("no other coroutine is left", function() return tasks.count == 0 end)
      local ran, is_waiting, go = 0, false, blocking.cond()
      blocking.start(function()
        is_waiting = true
        while not go:wait() do blocking.sleep(0) end
        ran = ran + 1
      end)
      eventually("it waits", function() return is_waiting end)
      go:signal()
      subprocess.fork(function()
        local conn = assert(dqlite.connect(server.address, server:options()))
        assert.equal(6, conn:fetchval "SELECT sum(a) FROM t")
        dqlite.sleep(0.001)
        eventually("no coroutine is left", function() return tasks.count == 0 end)
        assert.equal(0, ran)
      end)
      assert.equal(1, tasks.count)
      eventually("it has run", function() return ran == 1 end)
      verify_unharmed()
    end)
    return
  end

  local REFUSED = {
    luv = "luv's loop belongs to the process that forked",
    host = "the host loop belongs to the process that forked",
    cqueues = "this cqueues controller belongs to the process that forked",
  }

  -- No controller of the parent runs in the child, so `spawn` starts luv there.
  local function uses_of(loop)
    local option = loop == live.loop and in_loop.option or loop
    return {
      connect = function() dqlite.connect(server.address, { loop = option }) end,
      run = loop == "luv" and function() dqlite.run(error) end or nil,
      spawn = loop ~= "cqueues" and function() dqlite.spawn(error) end or nil,
    }
  end

  local REFUSING = { host = { "host" }, cqueues = { "luv", "cqueues" } }

  for _, loop in ipairs(REFUSING[live.loop] or { "luv" }) do
    example("the loop cannot be used in the child: " .. loop, function()
      for name, use in pairs(uses_of(loop)) do
        local text = subprocess.fork(function() return live.raises(use) end)
        assert.truthy(text:find(REFUSED[loop], 1, true), name .. ": " .. text)
      end
      verify_unharmed()
    end)
  end

  local function is_waiting(conn)
    return state_of(conn).channel.stream.wait.thread
  end

  example("a coroutine that waits in the parent gets its answer", function()
    local conns, fronts, tasks = {}, {}, {}
    for i = 1, 4 do
      conns[i], fronts[i] = server:connect_by_proxy()
      fronts[i]:hang_after(0)
      tasks[i] = dqlite.spawn(conns[i].fetchval, conns[i], "SELECT ?", i)
    end
    eventually("all wait", function()
      for _, conn in ipairs(conns) do
        if not is_waiting(conn) then return false end
      end
      return true
    end)
    subprocess.fork(function()
      for _, conn in ipairs(conns) do
        verify_refused("fetchval", USES.fetchval, { conn = conn })
        conn:close()
      end
      conns, tasks = nil, nil
      for _ = 1, 2 do collectgarbage() end
    end)
    for _, front in ipairs(fronts) do front:pass() end
    for i, task in ipairs(tasks) do assert.equal(i, task:wait()) end
    for _, conn in ipairs(conns) do live.usable(conn) end
    verify_unharmed()
  end)
end)
