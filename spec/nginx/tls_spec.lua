-- The option `tls` under nginx, with real TLS proxies in front of real nodes.

local attempts = require "spec.support.attempts"
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local nginx_cluster = require "spec.nginx.nginx_cluster"
local scratch = require "spec.support.scratch"
local tls = require "spec.support.tls"
local uv = require "luv"

if not nginx.has_stream_module() then
  return pending "TLS under nginx: nginx has no stream module"
end

-- Runs in nginx: functions for the code below.
local HELPERS = [==[
local dqlite = require "dqlite"
local given = require "spec_given"

local M = { dqlite = dqlite, proxies = given.proxies, cert = given.cert, key = given.key }

-- Maps the addresses that nodes have for each other to their proxies.
function M.translate(address) return given.ways[address] end

function M.options(tls, more)
  local opts = { tls = tls, timeout = require "spec.support.watchdog".SECONDS }
  for name, value in pairs(more or {}) do opts[name] = value end
  return opts
end

-- Connects directly to an address.
function M.connect(address, tls, more)
  local opts = M.options(tls, more)
  opts.direct, opts.connect_timeout = true, opts.connect_timeout or opts.timeout
  return dqlite.connect(address, opts)
end

-- Keeps the server busy for a while.
M.LONG = [=[WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1500000)
  SELECT count(*) FROM n]=]

function M.describe(value, err)
  if not value then return err.kind .. ": " .. err.message end
  return tostring(value)
end

-- Returns the outcome of a query.
function M.ask(address, tls, more)
  local conn, err = M.connect(address, tls, more)
  if not conn then return M.describe(nil, err) end
  local value, failed = conn:fetchval "SELECT 41 + 1"
  conn:close()
  return M.describe(value, failed)
end

return M
]==]

-- Runs in the phase init, where nginx has no cosockets.
local AT_START = [[
local h = require "spec_helpers"
local _, message = pcall(h.dqlite.connect, "127.0.0.1:1", h.options(true))
local where = h.proxies.strange
return {
  message = message,
  pool = assert(h.dqlite.create_pool(where, h.options({ server_name = "node.test" }))),
}
]]

local RUN = [[
  ngx.req.read_body()
  local run = assert(loadstring(ngx.req.get_body_data(), "=spec"))
  setfenv(run, setmetatable({ h = require "spec_helpers" }, { __index = _G }))
  local ok, result = pcall(run)
  ngx.print(ok and tostring(result) or "raised " .. tostring(result))]]

local made, members, proxies, server

-- Runs in nginx: the addresses and files.
local function given()
  local ways = {}
  for i, node in ipairs(members.nodes) do
    ways[#ways + 1] = ("[%q] = %q,"):format(node.address, proxies.addresses["node" .. i])
  end
  local addresses = {}
  for name, address in pairs(proxies.addresses) do
    addresses[#addresses + 1] = ("%s = %q,"):format(name, address)
  end
  return ("return { ways = { %s }, proxies = { %s }, cert = %q, key = %q }"):format(
    table.concat(ways, " "), table.concat(addresses, " "),
    scratch.read(made:path "client"), scratch.read(made:key_path "client"))
end

local function start_nginx(more)
  return nginx.start {
    workers = 1,
    http = ("lua_ssl_trusted_certificate %s; init_by_lua_block { require 'spec_start' } %s")
      :format(made:path "ca", more or ""),
    locations = { ["= /run"] = RUN },
    lua = { spec_given = given(), spec_helpers = HELPERS, spec_start = AT_START },
  }
end

local function run(source, other)
  local answer = assert((other or server):post("/run", source))
  assert.equal(200, answer.status)
  return answer.body
end

local function begin(count)
  made = tls.usual_certificates()
  members = cluster.start { nodes = count, latency = nginx_cluster.STEADY }
  local leader = members:leader().address
  made:issue("numeric", "ca", "127.0.0.1")
  local wanted = {
    numeric = { to = leader, shows = "numeric" },
    good = { to = leader, shows = "node" },
    modern = { to = leader, shows = "node", protocols = "TLSv1.3" },
    strange = { to = leader, shows = "stranger" },
    demanding = { to = leader, shows = "node", demands = "ca" },
    marker = { to = leader, shows = "node" },
    hasty = { to = leader, shows = "node", more = "proxy_timeout 100ms;" },
    choosy = { to = leader, shows = "node", demands = "other_ca" },
  }
  for i, node in ipairs(members.nodes) do
    wanted["node" .. i] = { to = node.address, shows = "node" }
  end
  proxies = tls.start_proxies(made, wanted)
  server = start_nginx()
end

local function finish()
  nginx.stop_all()
  cluster.stop_all()
  made:close()
end

describe("TLS under nginx", function()
  setup(function() begin(1) end) -- makes this node the leader, however busy the machine is
  teardown(finish)

  it("accepts a server that is verified", function()
    assert.equal("42", run "return h.ask(h.proxies.good, { server_name = 'node.test' })")
  end)

  it("migrates with a blocking pool at each start and reload", function()
    local own = start_nginx()
    finally(function() own:stop() end)
    own.opts.lua.spec_start = ([[
      local h, ca = require "spec_helpers", %q
      local function migrate(proxy, tls)
        local opts = h.options(tls, { loop = "blocking", database = "startup" })
        function opts.translate() return h.proxies[proxy] end
        local pool, err = h.dqlite.create_pool(h.proxies[proxy], opts)
        if not pool then return h.describe(nil, err) end
        h.dqlite.migrate(pool:strict(), { "CREATE TABLE t AS SELECT 7" })
        return tostring(pool:close())
      end
      return table.concat({
        migrate("demanding", { ca = ca, server_name = "node.test", cert = h.cert, key = h.key }),
        migrate("numeric", { ca = ca }),
        migrate("strange", { verify = false }),
        migrate("strange", { ca = ca, server_name = "node.test" }),
        migrate("good", { server_name = "node.test" }),
      }, "\n")]]):format(made:path "ca")
    for _ = 1, 3 do
      own:reload()
      assert.matches("^true\ntrue\ntrue\n.*not trusted.*\n.*not trusted: the option tls%.ca",
        (run("return require 'spec_start'", own)))
      assert.equal("7", run([[return h.connect(h.proxies.good, { server_name = "node.test" },
        { database = "startup" }):fetchval "SELECT * FROM t"]], own))
    end
    assert.same({}, own:errors())
  end)

  it("works while all timers are taken", function()
    local busy = start_nginx()
    finally(function() busy:stop() end)
    for _ = 1, 2 do -- the first request, and a later one
      assert.equal("42", run([[while ngx.timer.at(3600, function() end) do end
        return h.ask(h.proxies.good, { server_name = "node.test" })]], busy))
    end
  end)

  it("refuses a server with an untrusted authority, and the error says what to set", function()
    local answer = run "return h.ask(h.proxies.strange, { server_name = 'node.test' })"
    assert.matches("^connect: .*unable to .*lua_ssl_trusted_certificate.*lua_ssl_verify_depth",
      answer)
  end)

  -- On a busy machine, the handshake is often over before the client waits for it.
  it("refuses it, and a wrong name, each time with the same message", function()
    local answer = run [[
      local seen = {}
      local function note(answer)
        answer = answer:gsub("%d+: ", "")
        if not seen[answer] then seen[#seen + 1] = answer end
        seen[answer] = true
      end
      for _ = 1, 60 do
        note(h.ask(h.proxies.strange, { server_name = "node.test" }))
        note(h.ask(h.proxies.good, { server_name = "other.test" }))
      end
      return #seen .. table.concat(seen, "; ")]]
    assert.matches("^2connect: .*is not trusted.*connect: .*is not for 'other.test'", answer)
  end)

  it("refuses a server whose certificate has a different name", function()
    local answer = run "return h.ask(h.proxies.good, { server_name = 'other.test' })"
    assert.matches("^connect: .*not for 'other.test'.*tls.server_name", answer)
  end)

  it("applies the same checks in resty.dqlite, unless `ssl_verify` is off", function()
    assert.equal("true 42, false true, 42", run [[
      local function ask(name, more)
        local host, port = h.proxies[name]:match "^(.*):(%d+)$"
        local opts = { host = host, port = tonumber(port), ssl = true, direct = true }
        for key, value in pairs(more) do opts[key] = value end
        local db = require "resty.dqlite":new()
        assert(db:connect(opts))
        local rows, err = db:query "SELECT 42 AS answer"
        return rows and rows[1].answer, err
      end
      local verified = ask("good", { ssl_server_name = "node.test" })
      local refused, err = ask("strange", { ssl_server_name = "node.test" })
      local trusting = ask("strange", { ssl_verify = false })
      return ("%s %s, %s %s, %s"):format(verified ~= nil, verified, refused ~= nil,
        err:find("is not trusted", 1, true) ~= nil, trusting)]])
  end)

  it("refuses an address without a name to verify", function()
    local answer = run "return h.ask(h.proxies.good, true)"
    assert.matches("^value: .*127%.0%.0%.1.*tls%.server_name", answer)
  end)

  it("accepts any server without verification", function()
    assert.equal("42", run "return h.ask(h.proxies.strange, { verify = false })")
    assert.equal("42", run "return h.ask(h.proxies.good, { verify = false })")
  end)

  it("verifies the node's name in the cluster if the address has none", function()
    assert.equal("true", run [[
      local cluster = h.dqlite.cluster("node.test:1", h.options(true, {
        translate = function() return h.proxies.good end,
      }))
      return h.describe((cluster:node "node.test:1":leader() or {}).address ~= nil)]])
  end)

  it("sends a client certificate to servers that ask for it", function()
    assert.equal("42", run [[return h.ask(h.proxies.demanding,
      { server_name = "node.test", cert = h.cert, key = h.key })]])
  end)

  it("reports that a client certificate may be missing or refused", function()
    assert.matches("^closed: .*after the TLS handshake.*client certificate %(tls.cert and",
      (run "return h.ask(h.proxies.demanding, { server_name = 'node.test' })"))
    assert.matches("^closed: .*after the TLS handshake.*accept the client certificate",
      (run [[return h.ask(h.proxies.choosy,
        { server_name = "node.test", cert = h.cert, key = h.key })]]))
  end)

  it("does not report that if the server has answered before", function()
    local answer = run [[
      local conn -- the proxy may also give up while a slow machine connects
      repeat conn = h.connect(h.proxies.hasty, { server_name = "node.test" }) until conn
      local value, err -- a proxy that was paused may forward the answer before it gives up
      repeat value, err = conn:fetchval(h.LONG) until not value
      return h.describe(value, err)]]
    assert.matches("^closed: ", answer)
    assert.is_nil(answer:find("TLS", 1, true))
  end)

  it("refuses certificates that OpenSSL cannot read, and keys that do not fit", function()
    local text = [[return h.ask(h.proxies.demanding, { server_name = "node.test", %s })]]
    assert.matches("^value: tls%.cert: ", (run(text:format
      [[cert = h.cert:gsub("\n%w", "\n#"), key = h.key]])))
    assert.matches("^value: tls%.key: ", (run(text:format
      [[cert = h.cert, key = h.key:gsub("\n%w", "\n#")]])))
    assert.matches("^value: tls%.key does not match tls%.cert", (run(text:format(
      ("cert = h.cert, key = %q"):format(scratch.read(made:key_path "node"))))))
  end)

  it("keeps a client certificate while its files are renewed", function()
    made:issue("own", "ca")
    local ask = ([[return h.ask(h.proxies.demanding,
      { server_name = "node.test", cert = %q, key = %q })]]):format(made:path "own",
      made:key_path "own")
    assert.equal("42", run(ask))
    scratch.write(made:key_path "own", scratch.read(made:key_path "node"))
    assert.equal("42", run(ask))
    os.remove(made:path "own")
    assert.equal("42", run(ask))
    made:issue("own", "other_ca")
    assert.matches("accept the client certificate", (run(ask)))
  end)

  it("reports versions that are too old for client certificates", function()
    assert.matches("^unsupported: .*0%.10%.22 or newer.*\n42$", (run [[
      local methods = getmetatable(ngx.socket.tcp()).__index
      local kept = methods.setclientcert
      methods.setclientcert = nil
      local way = { server_name = "node.test", cert = h.cert, key = h.key }
      local without = h.ask(h.proxies.demanding, way)
      methods.setclientcert = kept
      return without .. "\n" .. h.ask(h.proxies.demanding, way)]]))
  end)

  it("finds no leader among servers that it does not trust, and says why", function()
    attempts.with_growing_timeout(0.5, function(seconds)
      local answer = run(([[
        local opts = h.options({ server_name = "node.test" }, { timeout = %g })
        local conn, err = h.dqlite.connect({ h.proxies.strange, h.proxies.strange }, opts)
        return h.describe(conn, err)]]):format(seconds))
      attempts.without_retry(function() assert.not_matches("(open)", answer, 1, true) end)
      assert.matches("^no_leader: .*lua_ssl_trusted_certificate", answer)
    end)
  end)

  it("uses the versions that nginx's directive allows", function()
    local modern = "return h.ask(h.proxies.modern, { server_name = 'node.test' })"
    local old = start_nginx "lua_ssl_protocols TLSv1.2;"
    local new = start_nginx "lua_ssl_protocols TLSv1.3;"
    assert.matches("^connect: the TLS handshake failed.*lua_ssl_protocols", run(modern, old))
    assert.equal("42", run(modern, new))
    local demanding = "return h.ask(h.proxies.demanding, { server_name = 'node.test' })"
    assert.matches("^closed: .*client certificate", run(demanding, new))
    old:stop()
    new:stop()
  end)

  it("fails soon with a server that does not use TLS", function()
    local address = members:leader().address
    local answer = run(("return h.ask(%q, { verify = false })"):format(address))
    assert.matches("^connect: the TLS handshake failed: does the server speak TLS", answer)
    assert.matches("hundreds of connections", answer)
  end)

  it("gives up on a silent server when the time is over", function()
    local silent = uv.new_tcp()
    assert(silent:bind("127.0.0.1", 0))
    assert(silent:listen(8, function() end))
    finally(function()
      silent:close()
      uv.run "nowait" -- otherwise luv crashes at the end of the program
    end)
    attempts.with_growing_timeout(0.5, function(seconds)
      local answer = run(([[return h.ask("127.0.0.1:%d", { verify = false },
        { connect_timeout = %g })]]):format(silent:getsockname().port, seconds))
      assert.matches("^timeout: the TLS handshake did not finish", answer)
    end)
  end)

  it("transfers large data in both directions, and waits for slow answers", function()
    assert.equal("3000000 2000000 true", run [[
      local conn = assert(h.connect(h.proxies.good, { server_name = "node.test" }))
      local sent = assert(conn:fetchval("SELECT length(?)", ("x"):rep(3000000)))
      local got = assert(conn:fetchval "SELECT hex(zeroblob(1000000))")
      local count = assert(conn:fetchval(h.LONG))
      conn:close()
      return ("%d %d %s"):format(sent, #got, count == 1500000)]])
  end)

  describe("keeps connections", function()
    -- Once a later connection is known to have ended, all earlier ones have ended, too.
    local function settle()
      local before = proxies:ended "marker"
      assert.equal("42", run "return h.ask(h.proxies.marker, { verify = false })")
      eventually("a connection has ended", function() return proxies:ended "marker" > before end)
    end

    -- Runs in a separate nginx, whose connections end with it.
    local function run_alone(source, directive)
      settle()
      local before, ours = proxies:ended "good", server
      server = start_nginx(directive)
      local ok, answer = pcall(run, source)
      server:stop()
      server = ours
      assert(ok, answer)
      settle()
      return answer, proxies:ended "good" - before
    end

    it("with only one handshake for each", function()
      local answer, connections = run_alone [[
        local sum = 0
        for i = 1, 5 do
          local conn = assert(h.connect(h.proxies.good, { server_name = "node.test" }))
          sum = sum + conn:fetchval("SELECT ?", i)
          assert(conn:get_reused_times() == i - 1, "it is another one")
          assert(conn:set_keepalive(3600))
        end
        return sum]]
      assert.same({ "15", 1 }, { answer, connections })
    end)

    it("of a pool and with TLS 1.3, too", function()
      eventually("it makes one connection", function() -- a late answer starts a check of the leader
        local answer, connections = run_alone(([[
          local pool = assert(h.dqlite.create_pool(%q, h.options({ server_name = "node.test" }, {
            translate = function() return h.proxies.good end,
          })))
          local sum = 0
          for i = 1, 5 do sum = sum + assert(pool:fetchval("SELECT ?", i)) end
          return sum]]):format(members:leader().address), "lua_ssl_protocols TLSv1.3;")
        assert.equal("15", answer)
        return connections == 1
      end)
    end)

    it("only for users with the same options", function()
      local answer, connections = run_alone [[
        local ways = {
          { verify = false }, { server_name = "node.test" },
          { verify = false, server_name = "node.test" },
          { verify = false, cert = h.cert, key = h.key },
          { server_name = "node.test", cert = h.cert, key = h.key },
        }
        local counts = {}
        for round = 1, 2 do
          for _, tls in ipairs(ways) do
            local conn = assert(h.connect(h.proxies.good, tls))
            counts[#counts + 1] = conn:get_reused_times()
            assert(conn:set_keepalive(3600))
          end
        end
        return table.concat(counts, " ") .. h.ask(h.proxies.good, { server_name = "other.test" })]]
      assert.matches("^0 0 0 0 0 1 1 1 1 1connect: .*'other.test'", answer)
      assert.equal(6, connections)
    end)

    it("and a pool continues after failed handshakes", function()
      assert.equal("connect connect connect 42", run [[
        local opts = { translate = function() return h.proxies.strange end }
        opts = h.options({ server_name = "node.test" }, opts)
        opts.max_size, opts.backlog = 1, 0
        local pool = assert(h.dqlite.create_pool("127.0.0.1:1", opts))
        local seen = {}
        for i = 1, 3 do
          local value, err = pool:fetchval "SELECT 1"
          seen[i] = err.kind
        end
        seen[4] = h.ask(h.proxies.strange, { verify = false })
        return table.concat(seen, " ")]])
    end)
  end)

  describe("raises", function()
    it("for contradictory options", function()
      local function raised(source) return (run(source):match "^raised spec:%d+: (.*)") end
      assert.matches("'tls' and 'dial' cannot be used together", raised [[
        h.dqlite.connect("127.0.0.1:1", { tls = true, dial = print })]])
      assert.matches("'tls.ca' is unsupported in nginx", raised [[
        h.dqlite.connect("127.0.0.1:1", { tls = { ca = "ca.pem" } })]])
      assert.matches("create another cluster", raised [[
        h.dqlite.cluster("127.0.0.1:1", { tls = true }):connect { tls = { verify = false } }]])
      assert.matches("create another cluster", raised [[
        h.dqlite.cluster("127.0.0.1:1"):connect { tls = true }]])
    end)

    it("in the phase init, where a pool can be made but not used", function()
      assert.matches("'tls' is unsupported with this loop", (run [[
        return require "spec_start".message]]))
      assert.matches("^connect: .*lua_ssl_trusted", (run [[
        return h.describe(require "spec_start".pool:fetchval "SELECT 1")]]))
    end)

    it("nothing if a connection has the same options as its cluster", function()
      assert.equal("42", run [[
        local opts = h.options({ server_name = "node.test" }, { translate = h.translate })
        local cluster = assert(h.dqlite.cluster(h.proxies.node1, opts))
        local conn = assert(cluster:connect { tls = { server_name = "node.test" } })
        return conn:fetchval "SELECT 42"]])
    end)
  end)

  it("does not share a search with users who have other options", function()
    local SEARCHES = [[
      local where = { h.proxies.strange, h.proxies.choosy }
      local function connect(tls, redirect)
        local opts = h.options(tls, { timeout = %g, redirect = redirect })
        return h.describe(h.dqlite.connect(where, opts))
      end
      local verified = ngx.thread.spawn(connect, { server_name = "other.test" })
      assert(connect { verify = false }:find(h.proxies.strange .. " (open)", 1, true))
      local unverified = connect({ verify = false }, { h.proxies.choosy })
      local _, first = ngx.thread.wait(verified)
      return first .. "\n" .. unverified]]
    local reasons = attempts.with_growing_timeout(0.5, function(seconds)
      local answer = run(SEARCHES:format(seconds))
      attempts.without_retry(function() assert.not_matches("(open)", answer, 1, true) end)
      local verified, unverified = answer:match "^(no_leader: .*)\n(no_leader: .*)$"
      assert(verified, answer)
      assert.matches("lua_ssl_trusted_certificate.*not for 'other.test'", verified)
      assert.matches("client certificate", unverified)
      return unverified
    end)
    assert.not_matches("lua_ssl_trusted_certificate", reasons, 1, true)
    assert.not_matches("other.test", reasons, 1, true)
  end)
end)

describe("a cluster behind TLS", function()
  setup(function() begin(3) end)
  teardown(finish)

  it("has its leader found", function()
    assert.equal("42", run [[
      local followers_too = {}
      for i = 1, 3 do followers_too[i] = h.proxies["node" .. i] end
      local conn, err = h.dqlite.connect(followers_too, h.options({ server_name = "node.test" },
        { translate = h.translate }))
      return h.describe(conn and conn:fetchval "SELECT 42", err)]])
  end)

  it("has the health of every node reported", function()
    assert.equal("3 3", run [[
      local where = {}
      for i = 1, 3 do where[i] = h.proxies["node" .. i] end
      local cluster = assert(h.dqlite.cluster(where, h.options({ server_name = "node.test" },
        { translate = h.translate, connect_timeout = require "spec.support.watchdog".SECONDS })))
      assert(cluster:leader())
      local health = assert(cluster:health())
      return health.voters .. " " .. health.answering]])
  end)

  it("has a silent leader noticed by the watch", function()
    local pending = assert(server:send { method = "POST", path = "/run", body = ([[
      local opts = h.options({ server_name = "node.test" }, { translate = h.translate })
      opts.timeout, opts.connect_timeout = 3600, opts.timeout
      local conn = assert(h.dqlite.connect(%q, opts))
      ngx.log(ngx.WARN, "it is connected")
      local value, err
      repeat value, err = conn:fetchval "SELECT 1" until not value
      return h.describe(value, err)]]):format(members:leader().address) })
    server:await_log "it is connected"
    members:leader():freeze()
    assert.matches("^not_leader: the node is not responding, and ", assert(pending:read()).body)
  end)
end)
