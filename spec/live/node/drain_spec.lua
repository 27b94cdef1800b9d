-- Before a node hands over or stops, each write is either committed or refused.
local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local outcomes = require "spec.support.outcomes"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local uv = require "luv"

local ABORT, NOT_LEADER = 4, 10250
local TRANSACTION_SECONDS, MAX_DRAIN_SECONDS = 1, 1.8 -- src/node/server/drain.c
local INSERT = "INSERT INTO t VALUES (1)"

local nodes, leader, followers, conn

local function start(opts)
  nodes = cluster.start(opts or { latency = cluster.STEADY })
  leader, followers = nodes:leader(), nodes:followers()
  conn = leader:connect()
  assert(conn:execute "CREATE TABLE t (a)")
end

local function stop()
  if conn then conn:close() end
  cluster.stop_all()
end

local function response_of(raw)
  local response, err = raw:receive()
  raw:close()
  if not response then return tostring(err) end
  return response.name == "FAILURE" and tonumber(response.code) or response.name
end

local function count_rows()
  local pool = assert(dqlite.create_pool(nodes:addresses(), patient()))
  local count = assert(pool:fetchval "SELECT count(*) FROM t")
  pool:close()
  return count
end

local function begin_transfer()
  return leader:send("TRANSFER", { id = followers[1].id })
end

local function await_refusals()
  eventually("the leader names nobody", function()
    return ask(leader.address, "LEADER").address ~= leader.address
  end)
end

-- Returns once the leader has stored the first commit of the request, which cannot finish yet.
local function begin_commit(sql)
  local before = leader:last_index()
  for _, node in ipairs(followers) do node:freeze() end
  local write = leader:send("EXEC_SQL", { sql = sql }, "default")
  eventually("the leader has the entry", function() return leader:last_index() > before end)
  return write
end

-- Runs a handover on a new cluster, and returns what the function has seen. The drain's limits are
-- real time, so the function raises if it has missed one. It must not judge what it has seen.
local function observe(fn, opts)
  return attempts.until_undisturbed(function()
    stop()
    start(opts)
    return fn()
  end)
end

local function assert_within(seconds, began)
  assert(core.now() - began < seconds, "the drain may have reached its limit")
end

local function assert_no_election()
  assert.equal(leader.address, ask(followers[2].address, "LEADER").address)
end

describe("a handover", function()
  after_each(stop)

  it("waits for the commit in progress", function()
    assert.equal("RESULT", observe(function()
      local write, began = begin_commit(INSERT), core.now()
      local transfer = begin_transfer()
      followers[1]:thaw() -- Raft alone would hand over now, although two of four are no quorum
      core.sleep(0.5)
      followers[2]:thaw()
      local response = response_of(write)
      assert_within(MAX_DRAIN_SECONDS, began)
      assert.equal("EMPTY", response_of(transfer))
      return response
    end, { nodes = 4, latency = cluster.STEADY }))
  end)

  it("does not report a request that was partly committed as not applied", function()
    local response = observe(function()
      local write, began = begin_commit(INSERT .. ";" .. INSERT), core.now()
      local transfer = begin_transfer()
      await_refusals()
      for _, node in ipairs(followers) do node:thaw() end
      local response = response_of(write)
      assert_within(MAX_DRAIN_SECONDS, began)
      assert.equal("EMPTY", response_of(transfer))
      return response
    end)
    assert.same({ ABORT, 1 }, { response, count_rows() })
  end)

  it("lets an open transaction commit", function()
    local err = observe(function()
      assert(conn:begin())
      local began, transfer = core.now(), begin_transfer()
      core.sleep(0.2)
      local err = select(2, conn:execute(INSERT)) or select(2, conn:commit())
      assert_within(TRANSACTION_SECONDS, began)
      assert.equal("EMPTY", response_of(transfer))
      return err
    end)
    assert.is_nil(err)
    assert.equal(1, count_rows())
  end)

  it("refuses a transaction that stays open, and the writes behind it", function()
    local large = { "INSERT INTO t VALUES (?)", ("x"):rep(70000) }
    local seen = observe(function()
      local holder = leader:send("EXEC_SQL", { sql = "BEGIN; " .. INSERT }, "default")
      assert.equal("RESULT", holder:receive().name)
      local began, transfer = core.now(), begin_transfer()
      -- A coroutine in which another spec has left a transaction open would not wait for the lock.
      local writes, err =
        outcomes(coroutine.wrap(conn.pipeline)(conn, { large, { INSERT }, { INSERT } }))
      assert_within(MAX_DRAIN_SECONDS, began)
      assert(holder:send("EXEC_SQL", { sql = "COMMIT" }))
      local commit = response_of(holder)
      assert.equal("EMPTY", response_of(transfer))
      return { writes = writes, err = err, commit = commit }
    end)
    assert(seen.writes, seen.err)
    for _, result in ipairs(seen.writes) do
      local err = result.error
      assert.same({ "not_leader", true, false }, { err.kind, err.retryable, err.ambiguous })
    end
    assert.same({ NOT_LEADER, 0 }, { seen.commit, count_rows() })
  end)

  it("makes a pool repeat a pipeline of which only reads have succeeded", function()
    local seen = observe(function()
      local pool = assert(dqlite.create_pool(nodes:addresses(), patient()))
      finally(function() pool:close() end)
      assert(pool:ping())
      followers[1]:freeze()
      local transfer = begin_transfer()
      await_refusals()
      local results, err = pool:pipeline { { "SELECT 1" }, { INSERT }, { "SELECT 1" } }
      transfer:close()
      assert_no_election()
      return { results = results, err = err }
    end)
    assert(seen.results, seen.err)
    assert.same({ 1, 1 }, { seen.results[2].rows_affected, count_rows() })
  end)

  it("that fails leaves the leader serving", function()
    assert.same({ read = { 0 } }, observe(function()
      followers[1]:freeze()
      local transfer = begin_transfer()
      await_refusals()
      local read = { conn:fetchval "SELECT count(*) FROM t" }
      assert.is_number(response_of(transfer))
      local _, err = conn:execute(INSERT)
      assert_no_election()
      return { read = read, write_error = err }
    end))
  end)
end)

-- After the drain, creates a directory and waits until it is removed.
local SLOW_STOP = [[
  #include <dlfcn.h>
  #include <sys/stat.h>
  #include <unistd.h>
  int dqlite_node_stop(void *node)
  {
    const char *marker = %q;
    int (*stop)(void *) = dlsym(dlopen("libdqlite.so.0", RTLD_LAZY), "dqlite_node_stop");
    for (mkdir(marker, 0700); access(marker, F_OK) == 0;) usleep(1000);
    return stop(node);
  }]]

describe("a node that stops", function()
  after_each(stop)

  it("refuses the requests that are still on their way", function()
    start { nodes = 1, cuttable = true }
    local raw = leader:send("QUERY_SQL", { sql = "SELECT 1" }, "default")
    assert.equal("ROWS", raw:receive().name)
    leader.proxy:black_hole()
    for _ = 1, 200 do assert(raw:send("EXEC_SQL", { sql = INSERT })) end
    assert(raw.channel:push(math.huge))
    leader:stop()
    leader.proxy:pass()
    for _ = 1, 199 do assert.equal(NOT_LEADER, tonumber(assert(raw:receive()).code)) end
    assert.equal(NOT_LEADER, response_of(raw))
  end)

  it("begins no request after the drain, since it might not get to respond", function()
    local place, preload = scratch.new(), os.getenv "LD_PRELOAD" or ""
    finally(function()
      uv.os_setenv("LD_PRELOAD", preload)
      place:close()
    end)
    local marker = place.path .. "/drained"
    scratch.write(place.path .. "/slow.c", SLOW_STOP:format(marker))
    assert.equal("", scratch.run(place.path, "cc -shared -fPIC -o slow.so slow.c 2>&1"))
    uv.os_setenv("LD_PRELOAD", ("%s %s/slow.so"):format(preload, place.path))
    start { nodes = 1 }
    local raw = leader:send("QUERY_SQL", { sql = "SELECT 1" }, "default")
    assert.equal("ROWS", raw:receive().name)
    leader.process.leash:write "end\n"
    leader.process.leash:flush()
    eventually("the drain has ended", function() return uv.fs_stat(marker) end)
    assert(raw:send("PREPARE", { sql = INSERT }))
    assert(raw.channel:push(math.huge))
    core.sleep(0.2)
    assert(os.remove(marker))
    assert.equal(NOT_LEADER, response_of(raw))
  end)

  describe("while its disk is behind", function()
    before_each(function()
      start { latency = cluster.STEADY, faulty = true }
      eventually("all nodes have the table", function()
        local index = leader:last_index()
        return followers[1]:last_index() == index and followers[2]:last_index() == index
      end)
      leader:set_fault("plan", "hang 0 0 append *")
    end)

    -- The disk resumes only once the sessions are closed, when Raft cancels its waiting writes.
    local function stop_leader()
      local idle = leader:send("LEADER", {})
      assert(idle:receive())
      leader.process.leash:write "end\n"
      leader.process.leash:flush()
      eventually("the session is closed", function() return not idle.channel.stream:alive() end)
      idle:close()
      leader:set_fault("plan", nil)
      eventually("its process has ended", function() return not leader:is_running() end)
      leader:assert_stops()
    end

    it("does not abort, although the others have committed its entries", function()
      local pool = assert(dqlite.create_pool(nodes:addresses(), patient()))
      for id = 1, 3 do
        assert(pool:execute("REPLACE INTO t (rowid) VALUES (?)", { id },
          dqlite.options { idempotent = true }))
      end
      pool:close()
      stop_leader()
      leader:restart()
      assert.equal(3, count_rows())
    end)

    it("confirms no write that only one other node has stored", function()
      followers[2]:kill()
      local writes, before = {}, followers[1]:last_index()
      for i = 1, 3 do
        writes[i] = leader:send("EXEC_SQL", { sql = "CREATE TABLE t (a)" }, "db" .. i)
      end
      eventually("that node has an entry", function() return followers[1]:last_index() > before end)
      stop_leader()
      for _, write in ipairs(writes) do assert.are_not.equal("RESULT", response_of(write)) end
    end)
  end)

  it("looks to an idle client as if it had just closed the connection", function()
    start { nodes = 1 }
    leader:stop()
    local _, err = conn:execute(INSERT)
    assert.same({ "closed", false }, { err.kind, err.ambiguous })
  end)
end)
