-- Certificates that expire while they are in use (docs/security.md).
local attempts = require "spec.support.attempts"
local authority = require "spec.support.authority"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local session = require "dqlite.session"
local state_of = require "dqlite.util.class".state_of

local WRITER, NODE = "nsComment = critical, dqlite: write:shop", "subjectAltName = IP:127.0.0.1"
local INSERT = "INSERT INTO t VALUES (1)"
local DAY = 24 * 3600

local place, ca, cluster, opened

local function open(constructor, name, where)
  opened[#opened + 1] = assert(constructor(where or cluster.addresses,
    patient { tls = ca:tls(name), database = not where and "shop" or nil }))
  return opened[#opened]
end

-- Calls a function after giving a client a certificate that is about to expire.
local function before_expiry(name, extension, fn)
  return attempts.with_growing_timeout(3, function(seconds)
    ca:sign(name, extension, { to = seconds })
    return fn()
  end)
end

local function await_end(conn)
  eventually("the connection ends", function() return not state_of(conn).channel.stream:alive() end)
end

describe("an expired certificate", function()
  before_each(function()
    place, opened = scratch.new(), {}
    ca = authority.new(place:fresh "tls")
    ca:sign("ops", "")
    cluster = services.start(1, ca:variables "cluster")
    assert(open(dqlite.connect, "ops"):execute "CREATE TABLE t (a)")
  end)
  after_each(function()
    while opened[1] do table.remove(opened):close() end
    local restarts = cluster[1]:events "restarted"
    cluster:stop()
    place:close()
    assert.same({}, restarts)
  end)

  it("is announced once for each name, 30 days ahead", function()
    for _, client in ipairs { { "later", WRITER, 31 }, { "web", WRITER, 29 }, { "web", WRITER, 5 },
      { "root", "", 5 } } do
      ca:sign(client[1], client[2], { to = client[3] * DAY })
      local raw = open(session.connect, client[1], cluster[1].address)
      assert(raw:request "LEADER")
      raw:close()
    end
    local date = ca:shell 'date -u +%F -d "$(openssl x509 -noout -enddate <root.pem | cut -c 10-)"'
    assert.matches("expires on " .. date:match "%S+",
      cluster[1]:await_event("certificates", "root").message, 1, true)
    local logged = {}
    for i, event in ipairs(cluster[1]:events "certificates") do
      logged[i] = event.level .. " " .. event.certificate
    end
    assert.same({ "warning web", "warning root" }, logged)
  end)

  it("is announced for a client that connected earlier, but not for a node's link", function()
    local seconds, link = 1
    repeat -- until the link is open before its last 30 days begin
      seconds = seconds * 2 + 1
      local due = os.time() + seconds
      link = "link" .. seconds
      ca:sign(link, "", { to = 30 * DAY + seconds })
      assert(open(session.connect, link, cluster[1].address):request "LEADER")
    until os.time() < due - 1
    ca:sign("web", WRITER, { to = 30 * DAY + seconds + 1 })
    open(dqlite.connect, "web")
    ca:sign("root", "", { to = 30 * DAY + seconds + 1 })
    open(dqlite.connect, "root")
    cluster[1]:await_event("certificates", "web")
    cluster[1]:await_event("certificates", "root")
    assert.not_matches(link, cluster[1].process:output())
  end)

  it("ends a client's connection after its transaction or its result", function()
    local idle, writer, chained, reader, unopened
    before_expiry("web", WRITER, function()
      writer = open(dqlite.connect, "web")
      assert(writer:execute "BEGIN")
      chained = open(session.connect, "web", cluster[1].address)
      assert(chained:request("OPEN", { database = "shop" }))
      assert(chained:request("EXEC_SQL", { sql = "BEGIN" }))
      reader = open(dqlite.connect, "web"):rows [[WITH RECURSIVE n (i) AS
        (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) SELECT zeroblob(3000) FROM n]]
      assert(reader())
      unopened = open(session.connect, "web", cluster[1].address)
      assert(unopened:request("DUMP", { database = "shop" }))
      idle = open(dqlite.connect, "web")
    end)
    await_end(idle)
    assert.equal("web", cluster[1]:await_event("refused", "has expired").certificate)
    assert(writer:execute(INSERT))
    assert(writer:execute "COMMIT")
    for _, conn in ipairs { writer, idle } do
      local _, err = conn:execute(INSERT)
      assert.is_true(err.fatal and err.retryable and not err.ambiguous)
    end
    for _, sql in ipairs { "COMMIT; BEGIN", INSERT, INSERT } do
      chained:send("EXEC_SQL", { sql = sql })
    end
    for _ = 1, 3 do assert.matches("certificate has expired", chained:receive().message) end
    for _ = 2, 9000 do assert(reader()) end
    eventually("it gets no dump", function()
      return not unopened:request("DUMP", { database = "shop" })
    end)
    assert.equal(1, opened[1]:fetchval "SELECT count(*) FROM t")
  end)

  it("cannot open a database on a connection that has passed for a node's", function()
    local raw
    await_end(before_expiry("root", "", function()
      raw = open(session.connect, "root", cluster[1].address)
      assert(raw:request "LEADER")
      return open(dqlite.connect, "root")
    end))
    assert(raw:request "LEADER")
    raw:send("OPEN", { database = "shop" })
    raw:send("EXEC_SQL", { sql = "DROP TABLE t" })
    raw:receive()
    assert.matches("certificate has expired", raw:receive().message)
    assert(opened[1]:execute(INSERT))
  end)

  it("can hold a write lock until it is revoked", function()
    local holder
    await_end(before_expiry("web", WRITER, function()
      if holder then holder:close() end
      holder = open(dqlite.connect, "web")
      assert(holder:execute "BEGIN IMMEDIATE")
      return open(dqlite.connect, "web")
    end))
    assert(holder:execute(INSERT))
    assert.is_nil(open(dqlite.connect, "ops"):execute("DELETE FROM t",
      dqlite.options { timeout = 0.2 }))
    ca:run("--revoke", "web")
    assert(opened[1]:execute "DROP TABLE t")
    assert.is_nil(holder:execute "COMMIT")
  end)

  it("causes no error in a busy pool that has a new one", function()
    local idle, written = nil, 0
    local pool = before_expiry("web", "", function()
      local new = open(dqlite.create_pool, "web")
      assert(new:fetch "SELECT 1")
      idle = open(dqlite.connect, "web")
      return new
    end)
    ca:sign("web", "")
    eventually("the old one has expired", function()
      assert(pool:execute(INSERT))
      assert(pool:atomic { { INSERT }, { INSERT } })
      assert(pool:transaction(function(conn) return conn:execute(INSERT) end))
      written = written + 4
      return not state_of(idle).channel.stream:alive()
    end)
    assert.equal(written, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("does not cut the links between nodes #slow", function()
    cluster:stop()
    cluster = services.start(3, ca:variables "cluster")
    local conn
    await_end(attempts.with_growing_timeout(15, function(seconds)
      for _, service in ipairs(cluster) do service:crash() end
      ca:sign("cluster", NODE, { to = seconds })
      for _, service in ipairs(cluster) do service:start() end
      conn = open(dqlite.connect, "ops")
      assert(conn:execute "CREATE TABLE IF NOT EXISTS t (a)")
      return open(dqlite.connect, "cluster")
    end))
    dqlite.sleep(1) -- each node has checked its connections again
    assert(conn:execute(INSERT))
    for _, service in ipairs(cluster) do service:await("/readyz", 503, "has expired") end
  end)

  it("of a node or its authority makes /readyz fail until it is renewed #slow", function()
    local node, pem = cluster[1], ca:read "ca.pem"
    ca:sign("cluster", NODE, { to = -1 })
    node:await("/readyz", 503, "clients cannot connect: the certificate /CN=cluster has expired")
    ca:sign("cluster", NODE, { from = 3600 })
    node:await("/readyz", 503, "/CN=cluster is not valid yet")
    ca:sign("cluster", NODE)
    node:await("/readyz", 200)
    ca:sign("ca", "basicConstraints = CA:TRUE", { subject = "/CN=dqlite authority", to = -1 })
    node:await("/readyz", 503, "/CN=dqlite authority has expired")
    ca:write("ca.pem", ca:read "ca.pem" .. pem)
    node:await("/readyz", 200)
    assert(open(dqlite.connect, "ops"):execute(INSERT))
  end)
end)
