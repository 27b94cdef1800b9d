-- What an operator sees of a cluster that fills up, and of a node that is too small for it.
local app_timing = require "spec.support.app_timing"
local attempts = require "spec.support.attempts"
local browser = require "spec.support.browser"
local cjson = require "cjson"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local library = require "dqlite.node.library"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local VARIABLES = "DQLITE_MEMORY_LIMIT=64000000 LUA_INIT=" .. subprocess.quote(app_timing())

describe("memory_limit", function()
  it("is refused if it cannot be meant as bytes", function()
    local cluster = services.plan(1)
    finally(function() cluster:stop() end)
    local output, status = cluster:run("node", "--dir", cluster[1].dir, "--address",
      cluster[1].address, "--memory-limit", "400")
    assert.matches("memory.limit.* bytes from 32000000", output)
    assert.equal(2, status)
  end)

  it("causes a warning only if libdqlite has no quota", function()
    local cluster = services.start(1, VARIABLES)
    finally(function() cluster:stop() end)
    assert.equal(library.has_quota, cluster:run "status":find "quota" ~= nil)
    assert.equal(library.has_quota, not cluster[1].process:output():find "memory_limit has no")
  end)
end)

if not library.has_quota then return pending "the quota: it needs libdqlite 1.18.7" end

local ALERT_TEST = [[
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series: [{ series: '%s', values: 1x5 }]
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="%s"}', value: 1 }]
]]

describe("a cluster that fills up", function()
  local cluster, node, conn

  local function insert(bytes)
    return conn:execute("INSERT INTO t VALUES (zeroblob(?))", { bytes })
  end

  local function fill()
    for _ = 1, 100 do
      if not insert(30000) then return end
    end
    error "no write was refused"
  end

  local function assert_state(state, pattern)
    local SIZES = "The data takes [%d.]+ .B, or %d+%% of the quota of 4.0 MB.*"
    local quota = attempts.until_undisturbed(function() -- a slow response also counts as degraded
      local output, status = cluster:run("status", "--strict")
      assert.matches(SIZES .. pattern, output)
      assert.equal(state == "ok" and 0 or 3, status)
      return assert(cjson.decode((cluster:run("status", "--json"))).quota)
    end)
    assert.same({ state = state, bytes = 4e6, used_bytes = quota.used_bytes, node = node.address,
      memory_bytes = 64e6 }, quota)
    node:await("/metrics", 200, ('dqlite_quota_state{state="%s"} 1'):format(state))
    node:await("/metrics", 200, ("dqlite_quota_used_bytes %d\n"):format(quota.used_bytes))
    assert.equal(200, (node:get "/readyz"))
  end

  before_each(function()
    cluster = services.start(1, VARIABLES)
    node, conn = cluster[1], cluster:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    assert(insert(2700000))
  end)
  after_each(function()
    conn:close()
    cluster:stop()
  end)

  it("shows the free pages after a DELETE, and keeps its state", function()
    assert(insert(700000))
    assert(conn:execute "DELETE FROM t WHERE rowid = 1")
    assert_state("nearly_full", "free pages, which their database can still use")
    for _, argument in ipairs { "--strict", "shop" } do
      assert.matches("SIZE +FREE.*\nshop +3.4 MB +2.7 MB", (cluster:run("status", argument)))
    end
    assert.equal(4096 * conn:fetchval "PRAGMA freelist_count",
      cjson.decode((cluster:run("status", "--json"))).databases[1].free_bytes)
  end)

  it("warns once in each state, until the advice is followed", function()
    assert_state("ok", "healthy")
    assert(insert(300000))
    assert_state("nearly_full", "approaching the quota.*VACUUM")
    node:await_event("quota", "approaching")
    fill()
    node:await_event("quota", "has reached")
    assert(conn:execute "DELETE FROM t WHERE rowid = 1")
    assert(insert(300000))
    assert_state("full", "has reached the quota")
    assert(conn:execute "VACUUM")
    assert_state("ok", "healthy")
    node:await_event("quota", "enough room")
    assert.equal(3, #node:events "quota")
  end)

  it("has an alert for each state #tools #prometheus", function()
    local dir = cluster.place.path
    local metrics = node:await("/metrics", 200, "dqlite_quota_state")
    scratch.write(dir .. "/alerts.yml", scratch.read "examples/prometheus/alerts.yml")
    for state, alert in pairs { nearly_full = "NearlyFull", full = "Full",
      not_enforced = "NotEnforced" } do
      local series = metrics:match(('%%S+{state="%s"}'):format(state))
      scratch.write(dir .. "/test.yml", ALERT_TEST:format(series, "DqliteQuota" .. alert))
      assert.matches("SUCCESS", scratch.run(dir, "promtool test rules test.yml 2>&1"))
    end
  end)

  it("shows its sizes on the status page #tools #chromium", function()
    finally(browser.stop)
    local page = browser.open("http://" .. node.http .. "/", { width = 360, height = 740 })
    local function await(text)
      page:await(text, "return document.body.innerText.includes(arguments[1])", text)
    end
    await "% of the quota of 4.0 MB"
    await "The cluster is healthy"
    assert(insert(500000))
    await "the cluster is nearly full"
    fill()
    await "the cluster is full"
    page:screenshot "quota"
    assert.same({}, page:complaints())
  end)

  it("does not promote a node that is too small, until it has more memory", function()
    local other = services.plan(1, VARIABLES .. " DQLITE_MEMBERS=" .. node.address)
    finally(function() other:stop() end)
    local new, admin = other[1], assert(dqlite.cluster(cluster.addresses, patient()))
    local PROBLEM = "too small to be promoted: its 32.0 MB of memory allow 2.0 MB of data"
    local function assert_refused(done, err)
      assert.is_nil(done)
      assert.matches(PROBLEM .. ".*give it 64.0 MB", err.message)
    end
    new.variables = new.variables .. " DQLITE_MEMORY_LIMIT=32000000"
    new:start()
    new:await_event("memory", PROBLEM)
    node:await_event("memory", PROBLEM)
    assert.matches(PROBLEM, (cluster:run "status"))
    local id = admin:nodes()[2].id
    assert_refused(admin:assign(id, "standby"))
    assert_refused(admin:assign(id, "voter"))
    assert.equal("spare", admin:nodes()[2].role)
    new:crash()
    fill()
    new.variables = new.variables .. " DQLITE_MEMORY_LIMIT=61000000"
    new:start()
    eventually("it is promoted", function() return (admin:nodes()[2] or {}).role == "standby" end)
  end)

  it("does not add a node that is too small as a voter", function()
    local new = assert(require "dqlite.node".new { id = 7, address = "127.0.0.1:0",
      dir = cluster.place:fresh "node", memory_limit = 32e6 })
    finally(function() new:stop() end)
    assert(new:start())
    local admin = assert(dqlite.cluster(cluster.addresses, patient()))
    local _, err = admin:add { id = 7, address = new.address, role = "voter" }
    assert.matches("not added: .* too small", err.message)
  end)
end)
