-- The deadline of a call, whatever arrives, and closing a cluster while a connection is opened.
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local paths = require "spec.support.paths"
local raises = require "spec.support.raises"
local search = require "spec.support.search"
local selection = require "spec.support.selection"

local unpack = table.unpack or unpack

local TIMEOUT = 2 -- seconds on a simulated clock
local STEP = 0.01

local DELETE, ALL = "DELETE FROM t", "SELECT a FROM t"

local CALLS = {
  begin = function(conn) return conn:begin() end,
  ping = function(conn) return conn:ping() end,
  ["a pipeline of two"] = function(conn)
    return paths.call(conn, "pipeline", { { ALL }, { DELETE } })
  end,
}
paths.each(function(path)
  CALLS[path.name] = function(conn) return path.run(conn, path.rows and ALL or DELETE) end
end)

local function part(value)
  return fake.rows { columns = { "a" }, { value }, more = true }
end

describe("a deadline on a simulated clock", function()
  -- Calls whose answers never end in time.
  local function times_out(call, answers, chunk)
    local conn, server = fake.open_scripted(answers, { timeout = TIMEOUT, statement_cache = 0 })
    server.chunk, server.delay = chunk, STEP
    local began = server.time
    local answer, err = call(conn)
    assert.is_nil(answer)
    assert.equal("timeout", err.kind, tostring(err))
    assert.is_true(err.fatal)
    assert.is_false(conn:is_open())
    local took = server.time - began
    assert.is_true(took > TIMEOUT - STEP and took < TIMEOUT + 2 * STEP, took)
  end

  for name, call in pairs(CALLS) do
    it("does not move when bytes arrive: " .. name, function()
      local long = { fake.failure(1, ("x"):rep(1000)) }
      times_out(call, { EXEC_SQL = long, QUERY_SQL = long, PREPARE = long }, 1)
    end)
  end

  -- A connection that was idle for a second is first asked whether it still works.
  paths.each(function(path)
    for _, seconds in ipairs { TIMEOUT / 4, TIMEOUT * 4 } do
      it(("is the call's own %g s after an idle period: %s"):format(seconds, path.name), function()
        local conn, server = fake.open(nil, { timeout = TIMEOUT })
        local text, opts = path.rows and ALL or DELETE, dqlite.options { timeout = seconds }
        local target = path.prepared and assert(conn:prepare(text)) or conn
        local args = { paths.arguments(path, text) }
        if path.method ~= "executemany" and path.params and path.method ~= "pipeline" then
          args[#args + 1] = {}
        end
        args[#args + 1] = opts
        server.answers.LEADER, server.time = {}, server.time + 1e9
        local began = server.time
        local _, err = paths.call(target, path.method, unpack(args))
        assert.same({ "timeout", true, false }, { err.kind, err.retryable, err.ambiguous })
        assert.near(seconds, server.time - began, STEP)
      end)
    end
  end)

  for _, name in ipairs { "fetch", "fetchone", "fetchcol", "query", "ping", "a pipeline of two" } do
    it("does not move when frames arrive: " .. name, function()
      local frames = {}
      for i = 1, 1000 do frames[i] = part(i) end
      times_out(CALLS[name], {
        EXEC_SQL = { fake.result(1, 1) },
        QUERY_SQL = frames,
      }, math.huge)
    end)
  end

  it("does not move from one statement of a script to the next", function()
    times_out(function(conn) return conn:script((DELETE .. ";"):rep(1000)) end,
      { EXEC_SQL = { fake.result(1, 1) } }, math.huge)
  end)
end)

describe("a cluster that is closed while somebody connects", function()
  if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end

  -- Begins to connect, and closes the cluster when `reached` returns true. Returns the task.
  local function close_while(where, opts, reached)
    local cluster = search.cluster(where)
    local task = search.spawn(cluster.connect, cluster, opts)
    search.eventually("the wait has begun", reached)
    assert.is_true(cluster:close())
    raises("the cluster is closed", function() cluster:connect() end)
    return task
  end

  search.it("leaves no socket open to a leader that answers later", function()
    local leader = search.node()
    search.network.latency = 0.1
    local task = close_while(leader.address, {},
      function() return search.count_requests(leader, "OPEN") == 1 end)
    search.reaches(leader, task:wait())
  end)

  search.it("leaves no socket open to nodes that never answer", function()
    local first, second = search.silent(), search.silent()
    local task = close_while({ first.address, second.address }, { timeout = 0.1 },
      function() return search.peers(first) + search.peers(second) == 2 end)
    search.fails("no_leader", task:wait())
  end)
end)
