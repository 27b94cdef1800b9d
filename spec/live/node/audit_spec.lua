-- The log and `luadqlite clients` name the certificate of a client (docs/security.md).
local authority = require "spec.support.authority"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"

local place, ca, cluster, conn

local function connect(name, database)
  if conn then conn:close() end
  conn = dqlite.connect(cluster[1].address,
    patient { tls = ca:tls(name), database = database or "shop" })
  return conn
end

local function await_log(pattern)
  return eventually(pattern, function()
    local log = cluster[1].process:output()
    return log:match(pattern), log
  end)
end

local function await_refusal(reason, fields)
  return await_log("warning refused: [^\n]*" .. reason .. "[^\n]* address=127.0.0.1:%d+ " .. fields)
end

describe("the audit trail #fts5", function()
  setup(function()
    place = scratch.new()
    ca = authority.new(place:fresh "tls")
    ca:run("--client", "reader", "--read", "shop")
    ca:run("--client", "web", "--write", "shop")
  end)
  before_each(function()
    cluster = services.start(1, "DQLITE_LOG_FORMAT=text " .. ca:variables "cluster")
    assert(connect "web":execute "CREATE VIRTUAL TABLE t USING fts5 (a)")
  end)
  after_each(function()
    if conn then conn:close() end
    cluster:stop()
  end)
  teardown(function() place:close() end)

  it("names the certificate in each kind of refusal", function()
    assert.is_nil(conn:execute "DELETE FROM t_data")
    await_refusal("shadow tables", "certificate=web database=shop")
    assert.is_nil(connect "reader":execute "DELETE FROM t")
    await_refusal("right to write", 'certificate=reader database=shop sql="DELETE FROM t"')
    assert.is_nil(conn:atomic { { "SELECT 1" }, { "UPDATE t SET a = ?", 1 } })
    await_refusal("right to write", 'certificate=reader database=shop sql="UPDATE')
    assert.is_nil(connect("web", "vault"))
    await_refusal('"vault"', "certificate=web\n")
    ca:run_as("reader", cluster.addresses, "clients")
    await_refusal('"admin"', "certificate=reader\n")
    ca:sign("late", "", { to = -1 })
    assert.is_nil(connect "late")
    await_refusal("expired", "certificate=late\n")
    ca:sign("stolen", "")
    ca:run("--revoke", "stolen")
    assert.is_nil(connect "stolen")
    await_refusal("revoked", "certificate=stolen\n")
  end)

  it("names it in the list of clients, and when one is killed", function()
    local list = ca:run_as("cluster", cluster.addresses, "clients")
    assert.matches("ADDRESS +CERTIFICATE +DATABASE", list)
    ca:run_as("cluster", cluster.addresses, "kill", list:match "(%d+) +[%d.:]+ +web +shop")
    await_log "killed: [^\n]* certificate=web "
  end)

  it("shows a client's refusal during floods from others, even under its name", function()
    ca:sign("impostor", "", { subject = "/CN=web", to = -1 })
    for _ = 1, 25 do assert.is_nil(connect "impostor") end
    connect "reader"
    for _ = 1, 25 do assert.is_nil(conn:execute "DELETE FROM t") end
    assert.is_nil(connect("web", "vault"))
    await_log 'refused: the client[^\n]*"vault"[^\n]* certificate=web\n'
  end)

  it("cannot be forged by a name or a statement, or flooded #slow", function()
    ca:sign("evil", "nsComment = critical, dqlite: read:shop", { subject = '/CN=a\n\t\27" b=c' })
    connect "evil"
    for _ = 1, 200 do assert.is_nil(conn:execute [[DELETE FROM t AS [\" certificate=web] ]]) end
    assert.equal([[certificate="a\\x0A\\x09\\x1B\" b=c" database=shop ]]
      .. [[sql="DELETE FROM t AS ?"]], await_refusal("write", "(.-)\n"))
    assert.matches("^1[89]%d$", await_refusal("%f[%d](%d+) similar events", 'certificate="a'))
  end)
end)
