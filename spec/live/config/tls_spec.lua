-- The option `tls`, with real TLS proxies in front of servers. nginx has a spec of its own,
-- spec/nginx/tls_spec.lua, as it makes the handshake itself.
local clock = require "spec.support.library_clock"
local dqlite = require "dqlite"
local live = require "spec.support.live"
local loop_tls = require "dqlite.loop.tls"
local nginx = require "spec.support.nginx"
local proxy = require "spec.support.proxy"
local scratch = require "spec.support.scratch"
local tls = require "spec.support.tls"
local uv = require "luv"

if not nginx.has_stream_module() then return pending "TLS proxies: nginx has no stream module" end

live.each("TLS", function(server)
  local made, proxies

  setup(function()
    made = tls.usual_certificates()
    made:issue("numbered", "ca", "127.0.0.1")
    made:issue("127.0.0.1", "ca")
    local to = server.address
    proxies = tls.start_proxies(made, {
      good = { to = to, shows = "node" },
      older = { to = to, shows = "node", protocols = "TLSv1.2" },
      numbered = { to = to, shows = "numbered" },
      common = { to = to, shows = "127.0.0.1" },
      strange = { to = to, shows = "stranger" },
      late = { to = to, shows = "late" },
      demanding = { to = to, shows = "node", demands = "ca" },
    })
  end)
  teardown(function()
    nginx.stop_all()
    made:close()
  end)
  after_each(proxy.stop_all)

  -- Connects through a proxy, directly to its server. An option that is false is left out.
  local function connect(name, given, more)
    local options = { ca = made:path "ca", server_name = "node.test" }
    for key, value in pairs(given or {}) do options[key] = value end
    options.ca, options.server_name = options.ca or nil, options.server_name or nil
    local opts = server:options { tls = options, direct = true }
    for key, value in pairs(more or {}) do opts[key] = value end
    return dqlite.connect(proxies.addresses[name] or name, opts)
  end

  -- Returns the answer to a query, or nil and the error.
  local function ask(...)
    local conn, err = connect(...)
    if not conn then return nil, err end
    local answer, failed = conn:fetchval "SELECT 41 + 1"
    conn:close()
    return answer, failed
  end

  local function refuses(kind, pattern, ...)
    assert.matches(pattern, live.fails(kind, ask(...)).message)
  end

  local function as(name)
    return { cert = made:path(name), key = made:key_path(name) }
  end

  it("reaches a server whose certificate is right", function()
    for _, name in ipairs { "good", "older" } do assert.equal(42, ask(name)) end
  end)

  it("does not report a lost quorum to a client that lacks a certificate", function()
    local address, trust = proxies.addresses.demanding, { verify = false }
    local store = dqlite.store.memory { { id = "1", address = address, role = "voter" } }
    for _, where in ipairs { { address }, store } do
      local err = live.fails("no_leader", dqlite.connect(where, { tls = trust, timeout = 0.3 }))
      assert.not_matches("quorum", err.message)
    end
  end)

  it("needs no name for a numeric address that the certificate has", function()
    assert.equal(42, ask("numbered", { server_name = false }))
    refuses("connect", "is not for '127%.0%.0%.1', but for node%.test:", "good",
      { server_name = false })
    refuses("connect", "but for /CN=127%.0%.0%.1:", "common", { server_name = false })
  end)

  -- OpenSSL needs at least 20 KB for each.
  it("frees the memory of a connection without waiting for Lua's garbage collector", function()
    assert.equal(42, ask "good")
    collectgarbage()
    collectgarbage "stop"
    finally(function() collectgarbage "restart" end)
    local before, garbage = uv.resident_set_memory(), collectgarbage "count"
    for _ = 1, 200 do assert.equal(42, ask "good") end
    garbage = (collectgarbage "count" - garbage) * 1024
    assert(uv.resident_set_memory() - before - garbage < 2e6)
  end)

  it("refuses a server, and says what is wrong with its certificate", function()
    refuses("connect", "%(/CN=node%) is not trusted.*%.ca", "good", { ca = made:path "other_ca" })
    refuses("connect", "%(/CN=stranger%) is not trusted", "strange")
    refuses("connect", "is not trusted", "good", { ca = false })
    refuses("connect", "is not for 'other%.test'.*tls%.server_name", "good",
      { server_name = "other.test" })
    refuses("connect", "has expired .*/CN=late", "late")
    assert.equal(42, ask("late", { verify = false }))
  end)

  it("trusts a certificate that is itself given as an authority", function()
    assert.equal(42, ask("strange", { ca = made:path "stranger" }))
  end)

  it("shows its certificate to a server that asks for one", function()
    assert.equal(42, ask("demanding", as "client"))
    refuses("closed", "Does it ask for a client certificate %(tls%.cert", "demanding")
    for _, name in ipairs { "stranger", "late" } do
      refuses("closed", "Does it accept the client certificate", "demanding", as(name))
    end
  end)

  it("does not blame its certificate if the handshake took longer than a node allows", function()
    local handshake = loop_tls.handshake
    finally(function()
      loop_tls.handshake = handshake
      clock.reset()
    end)
    function loop_tls.handshake(...)
      clock.shift(6)
      return handshake(...)
    end
    local patience = { timeout = clock.HOUR, connect_timeout = clock.HOUR }
    local message = live.fails("closed", ask("demanding", nil, patience)).message
    assert.matches("may have taken longer than the 5 seconds", message)
    assert.not_matches("certificate", message)
  end)

  it("names the file that cannot be used", function()
    refuses("value", "tls%.ca: .*/none%.pem: No such file", "good", { ca = made:path "none" })
    refuses("value", "tls%.ca: x+%.pem: No such file", "good", { ca = ("x"):rep(70) .. ".pem" })
    refuses("value", "tls%.cert: .*/client%.key: there is no certificate in PEM format", "good",
      { cert = made:key_path "client", key = made:path "ca" })
    refuses("value", "tls%.key: .*/client%.pem: there is no private key", "good",
      { cert = made:path "client", key = made:path "client" })
    scratch.run(made.dir, "openssl ec -in client.key -aes256 -passout pass:x -out secret.key 2>&1")
    refuses("value", "tls%.key: .*/secret%.key: the key is encrypted", "good",
      { cert = made:path "client", key = made:key_path "secret" })
    refuses("value", "tls%.key does not match tls%.cert", "good",
      { cert = made:path "client", key = made:key_path "node" })
  end)

  it("does not quote a key that is given in the wrong form", function()
    local lines = scratch.run(made.dir, "base64 client.key")
    local joined, body = lines:gsub("\n", ""), scratch.run(made.dir, "sed /-----/d client.key")
    local hex = scratch.run(made.dir, "od -An -tx1 client.key"):gsub("%s", "")
    for _, key in ipairs { joined, "'" .. joined .. "'", joined .. "\r", (lines:gsub("\n", " ")),
      (body:gsub("\n", "")), (body:gsub("\n", "\\n")), hex } do
      for _, name in ipairs { "key", "cert", "ca" } do
        local given = as "client"
        given[name] = key
        local message = live.fails("value", ask("good", given)).message
        assert.matches("tls." .. name .. ": the value", message, 1, true)
        assert.not_matches(key:sub(20, 40), message, 1, true)
      end
    end
  end)

  it("names many simultaneous connections as a possible cause of a lost handshake", function()
    -- A node without TLS closes the connection once it has read the client's first message.
    refuses("connect", "handshake failed.*hundreds of connections", server.address)
  end)

  it("uses certificates that are renewed on disk for new connections", function()
    made:issue("own", "other_ca")
    local own = as "own"
    refuses("closed", "Does it accept", "demanding", own)
    made:replace("own", "client")
    assert.equal(42, ask("demanding", own))
    made:issue("trusted", "other_ca")
    refuses("connect", "is not trusted", "good", { ca = made:path "trusted" })
    made:replace("trusted", "ca")
    assert.equal(42, ask("good", { ca = made:path "trusted" }))
  end)

  it("keeps the earlier certificates while a renewal is half done", function()
    made:issue("own", "ca")
    local own = as "own"
    assert.equal(42, ask("demanding", own))
    os.remove(own.key)
    assert.equal(42, ask("demanding", own))
    made:issue("own", "other_ca")
    refuses("closed", "Does it accept", "demanding", own)
  end)

  it("carries large values in both directions, and rows one by one", function()
    local conn = assert(connect "good")
    assert.equal(3000000, conn:fetchval("SELECT length(?)", ("x"):rep(3000000)))
    assert.equal(4000000, #conn:fetchval "SELECT hex(zeroblob(2000000))")
    assert.equal(20000, live.count(conn:rows(live.ROWS, 20000)))
    assert.equal(1, live.count(conn:rows(live.ROWS, 20000), function() return false end))
    live.usable(conn)
    conn:close()
  end)

  it("lets a pool keep its connections", function()
    local pool = assert(dqlite.create_pool(proxies.addresses.good, server:options {
      tls = { ca = made:path "ca", server_name = "node.test" },
      translate = function() return proxies.addresses.good end,
    }))
    for i = 1, 20 do assert.equal(i, pool:fetchval("SELECT ?", i)) end
    pool:close()
  end)

  it("fails soon if only one side speaks it", function()
    refuses("connect", "does the server speak TLS", server.address)
    local err = live.fails("closed",
      dqlite.connect(proxies.addresses.good, live.patient { direct = true }))
    assert.matches("does it expect TLS", err.message)
  end)

  it("ends a handshake at the deadline, with a silent server and with a slow one", function()
    local function times_out(address)
      live.with_short_timeout("the handshake has timed out", function(timeout)
        local seconds, conn, err = live.timed(function()
          return connect(address, {}, { connect_timeout = timeout, timeout = timeout })
        end)
        assert.is_true(seconds >= timeout, seconds)
        return live.fails("timeout", conn, err).message:find "the TLS handshake did not finish"
      end)
    end
    live.with_silent_server(times_out)
    local slow = proxy.start(proxies.addresses.good)
    slow:drip(1, 0.01)
    times_out(slow.address)
  end)
end)
