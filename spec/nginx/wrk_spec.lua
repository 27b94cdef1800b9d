-- Many requests at once while the leader dies: each answer is right, or says correctly what
-- happened to the write.

local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

if subprocess.output_of "command -v wrk" == "" then
  return pending "wrk, while the leader is killed: wrk is not installed"
end

-- Reads a value that the client knows, several times since reading takes much less time than
-- writing, then writes the request's id. A failure is answered as text.
local STEPS = [[
  local READS = 5
  local steps = {}

  local function answer(way, id, status, value, text)
    ngx.update_time()
    ngx.status = status
    ngx.print(("%s %d %d %.3f {%s} %s"):format(way, id, ngx.worker.pid(), ngx.now(), value, text))
  end

  local function failed(way, id, step, err)
    local meaning = err.ambiguous and "ambiguous" or err.retryable and "retryable" or "final"
    answer(way, id, 503, "", ("failed %s %s %s %s"):format(step, err.kind, meaning, err.message))
  end

  -- `conn` is a connection or a pool.
  function steps.run(conn, way, id)
    local value, written, err
    for _ = 1, READS do
      value, err = conn:fetchval("SELECT text FROM known WHERE id = ?", id % 100)
      if not value then return failed(way, id, "read", err) end
    end
    written, err = conn:execute("INSERT INTO written (id) VALUES (?)", id)
    if not written then return failed(way, id, "write", err) end
    ngx.shared.seen:incr(ngx.worker.pid() .. way, 1, 0)
    answer(way, id, 200, value, "done")
  end

  steps.failed = failed
  return steps]]

local LOCATIONS = {
  ["= /pool"] = [[
    require "spec_steps".run(require "spec_pool", "pool", tonumber(ngx.var.arg_id))]],
  -- without a pool, no call is repeated
  ["= /connect"] = [[
    local steps, id = require "spec_steps", tonumber(ngx.var.arg_id)
    local conn, err = require "dqlite".connect(require "spec_where")
    if not conn then return steps.failed("connect", id, "connect", err) end
    local seen = ngx.shared.seen
    if seen:get "hold" and seen:add("held", true) then
      repeat ngx.sleep(0.005) until not seen:get "hold"
    end
    steps.run(conn, "connect", id)
    if conn:is_open() then conn:set_keepalive(10, 64) end]],
  -- Keeps one request between connecting and reading. If wrk is delayed, no other is under way.
  ["= /hold"] = [[
    ngx.shared.seen:set("hold", true)
    repeat ngx.sleep(0.005) until ngx.shared.seen:get "held"]],
  ["= /release"] = [[ngx.shared.seen:delete "hold"]],
  ["= /done"] = [[ngx.print(ngx.shared.seen:get(ngx.var.arg_by) or 0)]],
}

local TABLES = [[
  CREATE TABLE known (id INTEGER PRIMARY KEY, text TEXT);
  WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 99)
    INSERT INTO known SELECT i, 'value ' || i FROM n;
  CREATE TABLE written (id INTEGER)]]

local CLIENTS = 64

describe("wrk, while the leader is killed", function()
  local place, answers, wrong, rows, printed, errors, workers

  -- Waits until each worker has done more requests in each way than can be under way now.
  local function await_answers(server)
    local function done(key) return tonumber(assert(server:get("/done?by=" .. key)).body) end
    local wanted = {}
    for _, pid in ipairs(workers) do
      for _, way in ipairs { "pool", "connect" } do
        wanted[pid .. way] = done(pid .. way) + 2 * CLIENTS
      end
    end
    for key, count in pairs(wanted) do
      eventually("requests are answered: " .. key, function() return done(key) >= count end)
    end
  end

  local function run_wrk(both)
    local results = place:fresh "results"
    local wrk = leashed.start(("env WRK_RESULTS=%s wrk -t 1 -c %d -d 1h --timeout %.0fs"
      .. " -s spec/nginx/wrk_checked.lua http://%s/"):format(results, CLIENTS, watchdog.SECONDS,
      both.server.address), place:fresh "wrk")
    await_answers(both.server)
    assert(both.server:get "/hold")
    both.cluster:leader():kill()
    assert(both.server:get "/release")
    await_answers(both.server)
    wrk:stop "INT"
    printed = wrk:output()
    return results
  end

  local function read_answers(path)
    for line in io.lines(path) do
      local way, id, worker, at, rest = line:match "^(%a+) (%d+) (%d+) ([%d.]+) (.+)$"
      if way then
        local step, kind, meaning = rest:match "^failed (%a+) (%S+) (%a+)"
        answers[#answers + 1] = { way = way, id = tonumber(id), worker = tonumber(worker),
          at = tonumber(at), is_done = rest == "done", step = step, kind = kind,
          meaning = meaning, line = line }
      else
        wrong[#wrong + 1] = line
      end
    end
  end

  local function read_rows(members)
    local conn = assert(dqlite.connect(members:addresses()))
    local text = "SELECT id, COUNT(*) AS times FROM written GROUP BY id"
    for row in conn:rows(text) do rows[row.id] = row.times end
    conn:close()
  end

  setup(function()
    place, answers, wrong, rows = scratch.new(), {}, {}, {}
    local both = nginx_cluster.start({
      listen = { "reuseport" }, -- otherwise one worker may get nearly all connections
      http = "lua_shared_dict seen 1m; keepalive_requests 1000000;",
      lua_socket_log_errors = false,
      locations = LOCATIONS,
      lua = {
        spec_steps = STEPS,
        spec_pool = [[return require "dqlite".create_pool(require "spec_where",
          { max_size = 64, timeout = require "spec.support.watchdog".SECONDS })]],
      },
    }, { latency = nginx_cluster.STEADY })
    local conn = assert(dqlite.connect(both.cluster:addresses()))
    assert(conn:script(TABLES))
    conn:close()
    workers = both.server:workers()
    local results = run_wrk(both)
    both.server:quit()
    both.server:await_end() -- after all requests under way have ended
    errors = both.server:errors()
    read_answers(results)
    read_rows(both.cluster)
  end)

  teardown(function()
    nginx_cluster.stop_all()
    if place then place:close() end
  end)

  local function count(is_wanted)
    local n = 0
    for _, each in ipairs(answers) do
      if is_wanted(each) then n = n + 1 end
    end
    return n
  end

  -- Returns the lines that report something wrong.
  local function lines_of(is_unwanted)
    local list = {}
    for _, each in ipairs(answers) do
      if is_unwanted(each) and #list < 10 then list[#list + 1] = each.line end
    end
    return list
  end

  it("answers nothing wrong, and no request stays unanswered", function()
    assert.same({}, wrong)
    assert.equal("connect 0, read 0, write 0, timeout 0", printed:match "connect %d[^\n]*")
    assert.is_true(#answers > 300)
  end)

  it("fails with errors that say whether to try again", function()
    assert.same({}, lines_of(function(each)
      return not each.is_done and each.meaning ~= "retryable" and each.meaning ~= "ambiguous"
    end))
    assert.same({}, lines_of(function(each)
      return each.meaning == "ambiguous" and each.step ~= "write"
    end))
  end)

  it("lets calls of a pool fail only if their outcome is unknown", function()
    assert.same({}, lines_of(function(each)
      return each.way == "pool" and not each.is_done and each.meaning ~= "ambiguous"
    end))
    assert.is_true(count(function(each)
      return each.way == "connect" and not each.is_done
    end) > 0)
  end)

  it("has applied acknowledged writes once, and retryable ones not at all", function()
    assert.same({}, lines_of(function(each) return each.is_done and rows[each.id] ~= 1 end))
    assert.same({}, lines_of(function(each)
      return each.meaning == "retryable" and rows[each.id] ~= nil
    end))
    for id, times in pairs(rows) do assert.same({ id, 1 }, { id, times }) end
  end)

  -- Returns when the first request failed that was under way when the leader was killed.
  local function end_of_leader()
    local first = math.huge
    for _, each in ipairs(answers) do
      if not each.is_done then first = math.min(first, each.at) end
    end
    return first
  end

  it("continues with the next leader, in both workers and both ways", function()
    local ended, seen = end_of_leader(), {}
    for _, each in ipairs(answers) do
      if each.is_done and each.at > ended then seen[each.worker .. " " .. each.way] = true end
    end
    for _, pid in ipairs(workers) do
      assert.is_true(seen[pid .. " pool"])
      assert.is_true(seen[pid .. " connect"])
    end
  end)

  -- nginx itself logs failing sockets to the killed process.
  it("logs no errors except those of system calls", function()
    local others = {}
    for _, entry in ipairs(errors) do
      if not entry:find "%*%d+ %a+%(%) failed %(%d+: " then others[#others + 1] = entry end
    end
    assert.same({}, others)
  end)
end)
