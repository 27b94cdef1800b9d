-- The option `tls`: valid values, and what it requires of a connection.
-- spec/live/config/tls_spec.lua and
-- spec/nginx/tls_spec.lua test real connections.

local core = require "dqlite.core"
local dqlite = require "dqlite"
local tls = require "dqlite.config.tls"

local CERT = "-----BEGIN CERTIFICATE-----\nMII=\n-----END CERTIFICATE-----\n"
local KEY = "-----BEGIN EC PRIVATE KEY-----\nMHc=\n-----END EC PRIVATE KEY-----\n"

describe("the option tls", function()
  it("accepts valid values", function()
    for _, value in ipairs {
      true, false, {}, { verify = false }, { server_name = "db-1.example" },
      { cert = CERT, key = KEY }, { ca = CERT }, { ca = "ca.pem" },
      { cert = "/etc/own.pem", key = "/etc/own.key" },
      { cert = "subject\n" .. CERT .. CERT, key = "\n" .. KEY },
    } do
      assert.is_nil(tls.problem(value))
    end
  end)

  it("refuses invalid values, and names the wrong part", function()
    for inside, values in pairs {
      verify = { { verify = "no" } },
      server_name = {
        { server_name = "" }, { server_name = "127.0.0.1" }, { server_name = "::1" },
        { server_name = "db:9001" }, { server_name = 5 }, { server_name = "a\0b" },
        { server_name = ("a"):rep(254) }, { server_name = "-a" },
      },
      ca = { { ca = KEY }, { ca = true }, { ca = "" }, { ca = "two\nlines" } },
      cert = {
        { cert = "a\0b", key = KEY }, { cert = KEY, key = KEY }, { key = KEY },
        { cert = 1, key = KEY },
      },
      key = {
        { cert = CERT, key = "" }, { cert = CERT, key = CERT }, { cert = CERT },
        { cert = CERT, key = KEY:gsub("EC", "ENCRYPTED") .. "" },
        { cert = CERT, key = KEY:gsub("MHc=", "Proc-Type: 4,ENCRYPTED") .. "" },
      },
    } do
      for _, value in ipairs(values) do
        assert.matches(("^option 'tls%%.%s' must be"):format(inside), select(2, tls.problem(value)))
      end
    end
    for _, value in ipairs { "yes", 1, print } do assert.is_string((tls.problem(value))) end
  end)

  it("names unknown fields", function()
    assert.same({ nil, "unknown option 'tls.server'" }, { tls.problem { server = "x" } })
  end)

  it("raises at the line of the call", function()
    local line = debug.getinfo(1, "l").currentline + 1
    local _, message = pcall(function() dqlite.session.connect("db:1", { tls = { key = 1 } }) end)
    assert.matches("tls_spec.lua:" .. line .. ": option 'tls.key' must be the name of a PEM file",
      message)
    assert.error_matches(function() dqlite.create_pool("127.0.0.1:1", { tls = { x = 1 } }) end,
      "unknown option 'tls.x'")
  end)

  it("excludes the option dial #tls", function()
    assert.error_matches(function() dqlite.connect("db:1", { tls = true, dial = print }) end,
      "'tls' and 'dial' cannot be used together")
  end)
end)

describe("the filter for TLS #tls", function()
  local filters = require "dqlite.tls_core"

  local context = filters.context()

  local function begin()
    local filter = context:filter("node.test", true)
    local session = core.session(1000)
    session:send("LEADER", {})
    session:use_tls(filter)
    assert.is_false(filter:handshake())
    assert.matches("^\22\3", session:take())
    assert.equal("", session:take())
    return filter, session
  end

  it("ends the handshake at the first bytes that are no TLS", function()
    for _, bytes in ipairs { "HTTP/1.1 400 Bad Request\r\n", ("\0"):rep(100), ("\255"):rep(70000)
    } do
      local filter, session = begin()
      session:feed(bytes)
      assert.is_nil(filter:handshake())
      local what, reason = filter:failure()
      assert.equal("protocol", what)
      assert.same({ nil, "closed", reason }, { session:next() })
    end
  end)

  it("raises nothing and accepts nothing, whatever the bytes", function()
    for length = 1, 300 do
      local bytes = { "\22\3\3", string.char(length % 2, length % 256, 2) }
      for i = 3, length do bytes[i] = string.char(math.floor(core.random() * 256)) end
      local filter, session = begin()
      session:feed(table.concat(bytes))
      for _ = 1, 2 do
        assert.is_not_true(filter:handshake())
        assert.is_falsy((session:next()))
      end
    end
  end)

  it("says which text cannot be used", function()
    assert.same({ nil, "ca" }, { (filters.context(CERT)), (select(2, filters.context(CERT))) })
    assert.equal("cert", (select(2, filters.context(nil, CERT, KEY))))
  end)
end)

describe("with the option tls, a connection requires", function()
  local function towards(given, address, name)
    given.certificates = given.certificates or ""
    return tls.for_address({ tls = given }, address, name or address)
  end

  it("nothing if it is not set", function()
    assert.is_false(tls.for_address({ tls = false }, "127.0.0.1:1", "127.0.0.1:1"))
  end)

  it("the given name, or else the host that is dialled, or else the name of the node", function()
    local given = { verify = true, server_name = "given.test" }
    assert.equal("given.test", towards(given, "db.test:9001").server_name)
    given = { verify = true }
    for address, name in pairs {
      ["db.test:9001"] = "db.test", ["db.test.:9001"] = "db.test", ["db:1"] = "db",
    } do
      assert.equal(name, towards(given, address).server_name)
    end
    assert.equal("outer.test", towards(given, "outer.test:1", "inner.test:1").server_name)
    assert.equal("inner.test", towards(given, "127.0.0.1:1", "inner.test:1").server_name)
    assert.equal("inner.test", towards(given, "/run/proxy", "inner.test:1").server_name)
  end)

  it("the number that is dialled, if there is no name", function()
    local given = { verify = true }
    for address, number in pairs {
      ["127.0.0.1:9001"] = "127.0.0.1", ["[::1]:9001"] = "::1", ["[fe80::1%eth0]:1"] = "fe80::1",
    } do
      assert.equal(number, towards(given, address).server_name)
    end
    assert.equal("10.0.0.1", towards(given, "/run/proxy", "10.0.0.1:1").server_name)
  end)

  it("nothing that cannot be verified: the error says what to do", function()
    for _, address in ipairs { "/run/node", "@node" } do
      local security, reason = towards({ verify = true }, address)
      assert.is_nil(security)
      assert.is_truthy(reason:find(address, 1, true))
      assert.matches("tls%.server_name", reason)
      security = towards({ verify = false }, address)
      assert.same({ false }, { security.verify, security.server_name })
    end
  end)
end)
