-- What a probe tells the client, and when it reconnects.
-- Tags: #waits
local admission = require "spec.support.fake.admission"
local members = require "spec.support.fake.members"
local search = require "spec.support.search"

local it, three, client = search.it, members.three, admission.client

describe("a probe", function()
  it("keeps reconnecting now and then to what may be a load balancer", function()
    local _, b = three()
    local given = members.publish(b)
    local probe = admission.probe(given[1], client(given))
    for _ = 1, 17 do assert(probe:ask(math.huge)) end
    probe:close()
    assert.equal(10, search.network.dials)
  end)

  it("does not adopt a leader that fails during the handshake", function()
    local a = three()
    local cluster = client { a }
    a.answers.OPEN = { "close" }
    search.fails("closed", admission.probe(a, cluster):try(cluster, true, math.huge))
    assert.is_nil(cluster:known_leader())
  end)

  it("reports a failed connect, at the latest after `connect_timeout`", function()
    local refusing, deaf = search.refusing_address(), search.deaf_address()
    local cluster = client({ refusing, deaf }, { connect_timeout = 1 })
    search.fails("connect", admission.probe(refusing, cluster):try(cluster, false, math.huge))
    local probe = admission.probe(deaf, cluster)
    assert.near(1, search.timed(probe.try, probe, cluster, false, math.huge), 0.01)
  end)

  it("reports an address for which TLS has no server name", function()
    local cluster = client { "@node" }
    local probe = admission.probe("@node", { settings = { tls = { verify = true } } })
    for _, opens in ipairs { true, false } do
      search.fails("value", probe:try(cluster, opens, math.huge, 1))
    end
  end)

  it("does not adopt a leader whose response arrives as it is closed", function()
    local a = three()
    local cluster = client { a }
    local probe = admission.probe(a, cluster)
    function probe.ask()
      probe:close()
      return admission.identity(a, cluster)
    end
    probe:try(cluster, false, math.huge)
    assert.is_nil(cluster:known_leader())
  end)

  it("does not make the client forget its leader by being closed", function()
    local a = three()
    local cluster = client { a }
    admission.accepts(a, cluster)
    members.freeze(a)
    local probe = admission.probe(a, cluster)
    local task = search.spawn(probe.try, probe, cluster, true, math.huge)
    search.loop.sleep(0.1)
    probe:close()
    search.fails("closed", task:wait())
    assert.equal(a.address, cluster:known_leader())
  end)
end)
