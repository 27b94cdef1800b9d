-- The HTTP port of `luadqlite node` with a real Prometheus and a real browser.
local browser = require "spec.support.browser"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local http = require "spec.support.http"
local leashed = require "spec.support.leashed"
local library = require "dqlite.node.library"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local RULES = "examples/prometheus/alerts.yml"

local PROMETHEUS = "prometheus --config.file=%s/prometheus.yml --storage.tsdb.path=%s/tsdb"
  .. " --web.listen-address=%s"

local CONFIGURATION = [[
global: { scrape_interval: 1s, evaluation_interval: 1s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: dqlite
    static_configs: [{ targets: ["%s", "%s", "%s"] }]
]]

local cluster, conn, prometheus, api

-- The rules fire without their delays.
local function start_prometheus()
  local dir = cluster.place.path
  api = "127.0.0.1:" .. ports.free()
  scratch.write(dir .. "/alerts.yml", (scratch.read(RULES):gsub("\n *for: %w+", "")))
  scratch.write(dir .. "/prometheus.yml",
    CONFIGURATION:format(cluster[1].http, cluster[2].http, cluster[3].http))
  prometheus = leashed.start(PROMETHEUS:format(dir, dir, api), cluster.place:fresh "log")
end

local function query(expression)
  local encoded = expression:gsub("%W", function(c) return ("%%%02X"):format(c:byte()) end)
  local response = http.request(api,
    { path = "/api/v1/query?query=" .. encoded, timeout = watchdog.SECONDS })
  return response and response.body:find '"value"' ~= nil
end

local function await_query(expression)
  eventually(expression, function() return query(expression) end)
end

local function await_alert(name, label, value)
  await_query(('ALERTS{alertstate="firing",alertname="%s",%s="%s"}'):format(name, label, value))
end

local function await_text(page, selector, text)
  page:await(text, "return document.querySelector(arguments[1]).innerText.includes(arguments[2])",
    selector, text)
end

-- Waits until both the page and `luadqlite status` show this state.
local function await_state(page, node, state)
  await_text(page, "#members", node.address .. "\tvoter\t" .. state)
  eventually("status shows " .. state, function()
    return cluster:run "status":find(node.address .. " [^\n]*  " .. state)
  end)
end

-- One machine's timer has never run, one has stopped at the start, and one runs all the time.
local BACKUP_TEST = [[
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      - { series: 'TIMER,instance="never"}', values: 0x400 }
      - { series: 'TIMER,instance="stopped"}', values: 1x400 }
      - { series: 'TIMER,instance="running"}', values: 1+300x400 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 25h }
      - expr: count by (instance) (ALERTS{alertname="DqliteBackupStopped",alertstate="firing"})
        eval_time: 28h
        exp_samples:
          - { labels: '{instance="never"}', value: 1 }
          - { labels: '{instance="stopped"}', value: 1 }
]]

describe("the alerting rules #tools #prometheus", function()
  it("notice a backup timer that has stopped, or has never run", function()
    local place = scratch.new()
    finally(function() place:close() end)
    scratch.write(place.path .. "/alerts.yml", scratch.read(RULES))
    scratch.write(place.path .. "/test.yml", (BACKUP_TEST:gsub("TIMER",
      'node_systemd_timer_last_trigger_seconds{name="dqlite-backup.timer"')))
    assert.matches("SUCCESS",
      subprocess.output_of(("promtool test rules %s/test.yml 2>&1"):format(place.path)))
  end)
end)

describe("the HTTP port of three nodes #tools #prometheus", function()
  setup(function()
    cluster = services.start(3)
    start_prometheus()
    conn = cluster:connect()
    assert(conn:execute "CREATE TABLE secrets (a)")
  end)
  teardown(function()
    conn:close()
    prometheus:kill()
    cluster:stop()
  end)

  it("has metrics and rules that promtool accepts", function()
    local leader, follower = cluster:by_role()
    local text = leader:await("/metrics", 200, 'database="shop"')
    for _, node in ipairs { leader, follower } do
      local path = cluster.place:fresh "metrics"
      scratch.write(path, node:await("/metrics", 200))
      assert.equal("0\n", subprocess.output_of("promtool check metrics 2>&1 <" .. path
        .. "; echo $?"))
    end
    assert.matches("SUCCESS", subprocess.output_of("promtool check rules 2>&1 " .. RULES))
    for name in scratch.read(RULES):gmatch "dqlite_[%l_]+" do
      local is_absent = name:find "certificate" or name:find "quota" and not library.has_quota
      assert(is_absent or text:find("\n" .. name, 1, true), name)
    end
  end)

  it("makes Prometheus alert on a stuck lock and a full disk #slow", function()
    local _, follower = cluster:by_role()
    await_query "sum(dqlite_ready) == 3 and sum(dqlite_is_leader) == 1"
    assert.is_false(query 'ALERTS{severity="critical"}')
    faults.set(follower.dir, "disk", 0)
    -- more than a segment of the log, so that the node has to allocate another
    for _ = 1, 10 do assert(conn:execute "INSERT INTO secrets VALUES (zeroblob(1e6))") end
    assert(conn:execute "BEGIN IMMEDIATE")
    await_alert("DqliteDiskFailing", "instance", follower.http)
    await_alert("DqliteWriteLockStuck", "database", "shop")
    assert(conn:execute "ROLLBACK")
    faults.set(follower.dir, "disk", nil)
    await_query 'absent(ALERTS{severity="critical"})'
  end)

  it("shows a failover on the page, and Prometheus alerts on the dead voter #chromium", function()
    browser.start()
    finally(browser.stop)
    local old, follower = cluster:by_role()
    local page = browser.open("http://" .. follower.http .. "/", { width = 360, height = 740 })
    await_text(page, "h1", "The cluster is healthy")
    await_state(page, old, "leader")
    await_state(page, follower, "follower")
    eventually("the graph shows writes", function()
      assert(conn:execute "INSERT INTO secrets VALUES (1)")
      return page:run "return parseInt(document.querySelector('#rate').innerText) > 0"
    end)
    assert.is_true(page:run "return document.querySelector('#graph').getBBox().height > 0")
    old:crash()
    await_text(page, "h1", "a member is down")
    await_state(page, old, "no contact")
    await_state(page, cluster:by_role(), "leader")
    await_alert("DqliteVoterDown", "member", old.address)

    local BACKGROUND = "return getComputedStyle(document.body).backgroundColor"
    assert.equal("rgb(255, 255, 255)", page:run(BACKGROUND))
    page:look { width = 360, height = 740, dark = true }
    assert.equal("rgb(13, 17, 23)", page:run(BACKGROUND))
    assert.is_true(page:run "return document.documentElement.scrollWidth <= innerWidth")
    assert.is_true(page:run [[return performance.getEntriesByType("resource")
      .every(entry => entry.name.startsWith(location.origin))]])
    assert.not_matches("secrets", follower:await("/status.json", 200))
    follower:crash()
    await_text(page, "h1", "This node is not responding")
    assert.same({}, page:complaints())
  end)
end)

describe("the status page", function()
  it("does not call a cluster healthy while a replacement catches up #tools #chromium", function()
    local all = services.start(3)
    finally(function()
      browser.stop()
      all:stop()
    end)
    local leader, new = all:by_role()
    new:crash()
    new.dir = all.place:fresh "node"
    faults.set(new.dir, "plan", "hang 0 0 append *")
    new:start()
    browser.start()
    local page = browser.open("http://" .. leader.http .. "/")
    await_text(page, "h1", "only two members are voters")
    faults.set(new.dir, "plan", nil)
    await_text(page, "h1", "The cluster is healthy")
  end)
end)
