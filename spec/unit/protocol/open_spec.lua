local core = require "dqlite.core"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local selection = require "spec.support.selection"

local function names(server)
  local list = {}
  for i, request in ipairs(server.sent) do list[i] = request.name end
  return table.concat(list, " ")
end

local function connect(server, opts)
  opts = opts or {}
  opts.loop = server.loop
  return dqlite.connect(server.address, opts)
end

local function leader(id, address)
  return { fake.frame("SERVER", { id = id, address = address }) }
end

describe("a session that is opened in one call", function()
  local function bytes_of(queue)
    local session = core.session(1024)
    assert(queue(session))
    return session:take()
  end

  it("sends the bytes of OPEN, with a flag", function()
    local plain = bytes_of(function(session) return session:send("OPEN", { database = "shop" }) end)
    local expected = plain:gsub("%z(%zshop)", "\1%1") -- DQC_REPORT_ROWIDS
    assert.equal(expected, bytes_of(function(session) return session:open "shop" end))
  end)

  it("refuses invalid names, and names that are too long", function()
    local refused, kind, reason = core.session(1024):open(":memory:")
    assert.same({ nil, "value" }, { refused, kind })
    assert.matches(":memory:", reason, 1, true)
    refused, kind, reason = core.session(64):open(("x"):rep(80))
    assert.same({ nil, "value" }, { refused, kind })
    assert.matches("max_message_size", reason, 1, true)
  end)

  it("raises when it is asked for an answer that it does not have", function()
    local session = core.session(1024)
    assert.has_error(function() session:leader() end, "the current reply is not of this kind")
    assert.has_error(function() session:database() end, "the current reply is not of this kind")
  end)
end)

describe("connect", function()
  it("sends the version, the requests for the identity, and OPEN in one write", function()
    local server = fake.scripted()
    local conn = assert(connect(server, { database = "shop" }))
    assert.equal(1, #server.writes)
    assert.equal("HANDSHAKE LEADER CLUSTER CLIENT CLIENT CLIENT OPEN", names(server))
    assert.equal("shop", server.sent[7].database)
    assert.is_true(conn:is_open())
    assert.equal("shop", conn.database)
    assert.equal("127.0.0.1:9001", conn.address)
  end)

  it("refuses names that would crash a server before it dials", function()
    for _, name in ipairs {
      "", ":memory:", "file:x", ("x"):rep(505), "a\0b", "a-wal", "a-journal",
    } do
      local server = fake.scripted()
      local conn, err = connect(server, { database = name })
      assert.is_nil(conn)
      assert.equal("value", err.kind)
      assert.equal(0, server.connects)
    end
  end)

  it("refuses malformed addresses before it dials", function()
    for _, address in ipairs {
      "", "host", "host:", ":9001", "host:x", "host:0", "host:65536", "::1:9001", "[::1]",
      "[::1:9001", "a b:1", "@", "/", "a:1\27", ("x"):rep(260) .. ":1",
    } do
      local server = fake.scripted()
      local conn, err = dqlite.connect(address, { loop = server.loop })
      assert.is_nil(conn, address)
      assert.equal("value", err.kind)
      assert.equal(0, server.connects)
    end
  end)

  it("asks again until the deadline while there is no leader", function()
    local server = fake.scripted { LEADER = leader("0", "") }
    local conn, err = connect(server, { timeout = 3 })
    assert.is_nil(conn)
    assert.equal("no_leader", err.kind)
    assert.is_true(err.retryable)
    assert.equal(2, server.connects) -- the second connection is kept
    assert.is_true(#server.writes > 20)
    assert.is_true(server.slept > 2 and server.slept <= 3)
    assert.equal(server.connects, server.closed)
  end)

  it("reports that a node which has not joined knows no others", function()
    local server = fake.scripted {
      LEADER = leader("0", ""),
      CLUSTER = { fake.frame("SERVERS", { servers = {} }) },
    }
    local _, err = connect(server, { timeout = 1 })
    assert.matches("1 of 1 nodes responds but knows of no others: not joined yet%?", err.message)
  end)

  it("succeeds once an election is over", function()
    local server, asked = nil, 0
    server = fake.scripted {
      LEADER = function()
        asked = asked + 1
        if asked < 3 then return leader("0", "") end
        return leader("1", server.address)
      end,
    }
    assert.is_truthy(connect(server))
    assert.equal(2, server.connects) -- the connection that has polled opens the database
    assert.equal(1, server.closed)
  end)

  it("does not accept an id without an address as a leader", function()
    local server = fake.scripted { LEADER = leader("7", "") }
    local _, err = connect(server, { timeout = 0.01 })
    assert.equal("no_leader", err.kind)
  end)

  it("goes on to the leader when it is another node", function()
    local server = fake.scripted { LEADER = leader("2", "127.0.0.1:9002") }
    local conn = assert(connect(server))
    assert.equal("127.0.0.1:9002", conn.address)
    assert.equal("127.0.0.1:9001 127.0.0.1:9002", table.concat(server.dialled, " "))
    assert.equal(1, server.closed)
  end)

  it("does not compare addresses with the option direct", function()
    local server = fake.scripted { LEADER = leader("2", "127.0.0.1:9002") }
    assert.is_truthy(connect(server, { direct = true }))
  end)

  it("treats an address with id 0 as a fault of the server", function()
    local server = fake.scripted { LEADER = leader("0", "127.0.0.1:9001") }
    local _, err = connect(server)
    assert.equal("protocol", err.kind)
    assert.equal(1, server.closed)
  end)

  it("reports the code of a failing OPEN", function()
    local server = fake.scripted { OPEN = { fake.failure(10250, "not leader") } }
    local _, err = connect(server, { direct = true })
    assert.equal("not_leader", err.kind)
    assert.equal(10250, err.code)
    assert.equal(1, server.closed)
  end)

  it("searches again if the leader changes before OPEN", function()
    local opened = 0
    local server = fake.scripted {
      OPEN = function()
        opened = opened + 1
        if opened == 1 then return { fake.failure(10250, "not leader") } end
        return { fake.frame("DB", {}) }
      end,
    }
    assert.is_truthy(connect(server))
    assert.equal(server.connects - 1, server.closed)
  end)

  it("reports at once that the leader refuses OPEN", function()
    local server = fake.scripted { OPEN = { fake.failure(14, "unable to open") } }
    local _, err = connect(server)
    assert.equal(14, err.code)
    assert.equal(1, server.connects)
    assert.equal(1, server.closed)
  end)

  it("gives up on a silent node after connect_timeout", function()
    local server = fake.scripted { LEADER = {}, CLUSTER = {}, CLIENT = {}, OPEN = {} }
    local _, err = connect(server, { connect_timeout = 0.5, timeout = 15 })
    assert.equal("timeout", err.kind)
    assert.equal(100.5, server.time)
    assert.equal(1, server.closed)
  end)

  it("reports that the server has hung up", function()
    local server = fake.scripted { LEADER = { "close" } }
    local _, err = connect(server)
    assert.equal("closed", err.kind)
    assert.equal(1, server.closed)
  end)

  it("succeeds when the answers arrive byte by byte", function()
    local server = fake.scripted()
    server.chunk = 1
    assert.is_truthy(connect(server))
  end)
end)

describe("options of connect", function()
  local function raised(opts)
    local line = debug.getinfo(1, "l").currentline + 1
    local ok, message = pcall(function() dqlite.connect("127.0.0.1:1", opts) end)
    assert.is_false(ok)
    assert.matches("open_spec.lua:" .. line .. ": ", message)
    return message
  end

  it("raise with their name if they are unknown", function()
    assert.matches("unknown option 'tymeout'", raised { tymeout = 1 })
  end)

  it("say so if they are unsupported here", function()
    assert.matches("needs nginx", raised { loop = "nginx" })
    if not pcall(require, "cqueues") then pending "needs cqueues" end
    assert.matches(selection.waits and "only a coroutine run by a controller"
      or "the cqueues loop needs LuaJIT, or Lua 5.2", raised { loop = "cqueues" })
  end)

  it("raise with their name if their values are invalid", function()
    for name, value in pairs {
      timeout = 0, connect_timeout = -1, database = 5, loop = "fast", int64 = "float",
      blobs = true, dates = "x", array_mt = 1, max_rows = 0, max_result_bytes = 1.5,
      busy_timeout = -1, statement_cache = 1.5, max_message_size = 2 ^ 40, direct = "yes",
      redirect = "127.0.0.1:1", dial = true, translate = {}, refresh = 1,
    } do
      assert.matches("option '" .. name .. "' must be", raised { [name] = value })
    end
    assert.matches("option 'timeout' must be", raised { timeout = 0 / 0 })
    assert.matches("options must be a table", raised("fast"))
  end)

  it("raise elsewhere if only LuaJIT supports them", function()
    if rawget(_G, "jit") then
      assert.is_truthy(connect(fake.scripted(), { int64 = "cdata" }))
    else
      assert.matches("LuaJIT", raised { int64 = "cdata" })
    end
  end)

  it("follow an address, which must be a string", function()
    assert.has_error(function() dqlite.connect(9001) end)
  end)
end)

describe("a direct connection to a node that knows no leader", function()
  it("reports that, even if the deadline cuts its last attempt short", function()
    local server = fake.server()
    function server.answers.LEADER()
      return server.connects == 1 and { fake.frame("SERVER", { id = "0", address = "" }) } or {}
    end
    local _, err = dqlite.connect(fake.ADDRESS, { loop = server.loop, direct = true, timeout = 1 })
    assert.same({ 2, "no_leader" }, { server.connects, err.kind })
  end)
end)
