-- Before a node hands over or stops, each write is either committed or refused.
local ask = require "spec.support.ask"
local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local uv = require "luv"

local ABORT, NOT_LEADER = 4, 10250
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
  local response = assert(raw:receive())
  raw:close()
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

-- The drain's limits are real time.
local function it_drains(title, fn)
  it(title, function()
    attempts.until_undisturbed(function()
      stop()
      start()
      fn()
    end)
  end)
end

describe("a handover", function()
  after_each(stop)

  it_drains("waits for the commit in progress", function()
    for _, node in ipairs(followers) do node:freeze() end
    local write = leader:send("EXEC_SQL", { sql = INSERT }, "default")
    core.sleep(0.1)
    local transfer = begin_transfer()
    core.sleep(0.1)
    followers[1]:thaw()
    assert.same({ "RESULT", "EMPTY" }, { response_of(write), response_of(transfer) })
  end)

  it_drains("does not report a request that was partly committed as not applied", function()
    for _, node in ipairs(followers) do node:freeze() end
    local write = leader:send("EXEC_SQL", { sql = INSERT .. ";" .. INSERT }, "default")
    core.sleep(0.1)
    local transfer = begin_transfer()
    await_refusals()
    for _, node in ipairs(followers) do node:thaw() end
    assert.same({ ABORT, "EMPTY", 1 }, { response_of(write), response_of(transfer), count_rows() })
  end)

  it_drains("lets an open transaction commit", function()
    assert(conn:begin())
    local transfer = begin_transfer()
    core.sleep(0.2)
    assert(conn:execute(INSERT))
    assert(conn:commit())
    assert.same({ "EMPTY", 1 }, { response_of(transfer), count_rows() })
  end)

  it_drains("refuses a transaction that stays open, and the writes behind it", function()
    local holder = leader:send("EXEC_SQL", { sql = "BEGIN; " .. INSERT }, "default")
    assert.equal("RESULT", holder:receive().name)
    local transfer = begin_transfer()
    local large = { "INSERT INTO t VALUES (?)", ("x"):rep(70000) }
    -- A coroutine in which another spec has left a transaction open would not wait for the lock.
    local results = assert(coroutine.wrap(conn.pipeline)(conn, { large, { INSERT }, { INSERT } }))
    for _, result in ipairs(results) do
      local err = result.error
      assert.same({ "not_leader", true, false }, { err.kind, err.retryable, err.ambiguous })
    end
    assert(holder:send("EXEC_SQL", { sql = "COMMIT" }))
    assert.equal(NOT_LEADER, response_of(holder))
    assert.same({ "EMPTY", 0 }, { response_of(transfer), count_rows() })
  end)

  it_drains("makes a pool repeat a pipeline of which only reads have succeeded", function()
    local pool = assert(dqlite.create_pool(nodes:addresses(), patient()))
    finally(function() pool:close() end)
    assert(pool:ping())
    followers[1]:freeze()
    local transfer = begin_transfer()
    await_refusals()
    local results = assert(pool:pipeline { { "SELECT 1" }, { INSERT }, { "SELECT 1" } })
    transfer:close()
    assert.same({ 1, 1 }, { results[2].rows_affected, count_rows() })
  end)

  it_drains("that fails leaves the leader serving", function()
    followers[1]:freeze()
    local transfer = begin_transfer()
    await_refusals()
    assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
    assert.is_number(response_of(transfer))
    assert(conn:execute(INSERT))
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

  it("looks to an idle client as if it had just closed the connection", function()
    start { nodes = 1 }
    leader:stop()
    local _, err = conn:execute(INSERT)
    assert.same({ "closed", false }, { err.kind, err.ambiguous })
  end)
end)
