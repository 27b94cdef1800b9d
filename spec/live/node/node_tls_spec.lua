-- The option `tls` of dqlite.node: all of its connections are encrypted, and both sides show a
-- certificate.
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fork = require "spec.support.fork"
local handles = require "spec.support.handles"
local leashed = require "spec.support.leashed"
local live = require "spec.support.live"
local node = require "dqlite.node"
local nodes = require "spec.support.nodes"
local patient = require "spec.support.patient"
local plain = require "spec.faults.harmful.plain"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local selection = require "spec.support.selection"
local session = require "dqlite.session"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local made

local function as(name, authority)
  return { ca = made:path(authority or "ca"), cert = made:path(name), key = made:key_path(name),
    server_name = "node.test" }
end

local function connect(address, given, timeout)
  return dqlite.connect(address, patient { tls = given, timeout = timeout, direct = true })
end

local function answer(address, given)
  local conn, err = connect(address, given)
  if not conn then return nil, err end
  local value = conn:fetchval "SELECT 41 + 1"
  conn:close()
  return value
end

-- This program cannot end before somebody reads what it has printed.
local PROGRAM = [[
node = require "dqlite.node".new { address = %q, dir = %q, tls = {
  ca = %q, cert = %q, key = %q, server_name = "node.test",
} }
assert(node:start())
io.read()
io.write(("x"):rep(65536))
io.flush()
io.write "more than a pipe holds"
os.exit(0)]]

local PIPE = [[{ %s; echo $? >%s; } | {
  until [ -e %s.read ]; do sleep 0.05; done
  cat >/dev/null
}]]

-- For LuaJIT: a client that renews the keys of its connection without end, faster than a node can
-- follow.
local RENEWER = [=[
local ffi = require "ffi"
ffi.cdef [[
  void *TLS_client_method(void);
  void *SSL_CTX_new(void *);
  int SSL_CTX_use_certificate_file(void *, const char *, int);
  int SSL_CTX_use_PrivateKey_file(void *, const char *, int);
  void *BIO_new_ssl_connect(void *);
  void *BIO_s_mem(void);
  void *BIO_new(void *);
  long BIO_ctrl(void *, int, long, const void *);
  int BIO_write(void *, const void *, int);
  void *SSL_get_rbio(void *);
  void SSL_set0_wbio(void *, void *);
  int SSL_key_update(void *, int);
  int SSL_do_handshake(void *);
]]
local openssl, each = ffi.load "ssl", ffi.new "void *[1]"
local ctx = openssl.SSL_CTX_new(openssl.TLS_client_method())
openssl.SSL_CTX_use_certificate_file(ctx, %q, 1)
openssl.SSL_CTX_use_PrivateKey_file(ctx, %q, 1)
local bio = openssl.BIO_new_ssl_connect(ctx)
openssl.BIO_ctrl(bio, 100, 0, %q) -- the address
assert(openssl.BIO_ctrl(bio, 101, 0, nil) == 1) -- connects
openssl.BIO_ctrl(bio, 110, 0, each)
local ssl = each[0]
local socket, written = openssl.SSL_get_rbio(ssl), openssl.BIO_new(openssl.BIO_s_mem())
openssl.SSL_set0_wbio(ssl, written)
repeat
  for _ = 1, 1000 do
    openssl.SSL_key_update(ssl, 0)
    openssl.SSL_do_handshake(ssl)
  end
  local size = openssl.BIO_ctrl(written, 3, 0, each)
  local sent = openssl.BIO_write(socket, each[0], size)
  openssl.BIO_ctrl(written, 1, 0, nil) -- empties it
  io.write "ready\n"
  io.flush()
until sent < size]=]

-- More clients than the node shakes hands with at a time.
local SILENT = "for _ in {1..300}; do exec {fd}<>/dev/tcp/127.0.0.1/%s; done; sleep 1000"

local function count_threads()
  local scan, count = assert(uv.fs_scandir "/proc/self/task"), 0
  while uv.fs_scandir_next(scan) do count = count + 1 end
  return count
end

-- Makes connections that send something, or nothing. Returns a function that tells how many of them
-- are open.
local function connect_raw(address, count, bytes)
  local connected, open = 0, 0
  for _ = 1, count do
    local socket = uv.new_tcp()
    socket:connect("127.0.0.1", tonumber(address:match "%d+$"), function(failed)
      assert(not failed, failed)
      connected, open = connected + 1, open + 1
      if bytes then socket:write(bytes) end
      socket:read_start(function(_, data)
        if data then return end
        open = open - 1
        socket:close()
      end)
    end)
  end
  while connected < count do uv.run "once" end
  return function()
    uv.run "nowait"
    return open
  end
end

describe("a node with TLS", function()
  setup(function()
    nodes.open()
    made = tls.usual_certificates()
  end)
  teardown(function()
    nodes.close()
    made:close()
  end)
  after_each(nodes.stop_all)

  it("serves clients that have a certificate, and no others", function()
    local address = nodes.start({ tls = as "node" }).address
    assert.equal(42, answer(address, as "client"))
    local function refuses(pattern, given)
      local value, err = answer(address, given)
      assert.is_nil(value)
      assert.matches(pattern, err.message)
    end
    refuses("closed the connection")
    refuses("requires a client certificate", { ca = made:path "ca", server_name = "node.test" })
    refuses("refuses the client certificate.*unknown ca", as "stranger")
    refuses("refuses the client certificate.*expired", as "late")
    refuses("is not trusted", as("client", "other_ca"))
    assert.equal(42, answer(address, as "client"))
  end)

  it("carries large values in both directions, and rows one by one", function()
    local conn = assert(connect(nodes.start({ tls = as "node" }).address, as "client"))
    assert.equal(3000000, conn:fetchval("SELECT length(?)", ("x"):rep(3000000)))
    assert.equal(4000000, #conn:fetchval "SELECT hex(zeroblob(2000000))")
    assert.equal(20000, live.count(conn:rows(live.ROWS, 20000)))
    conn:close()
  end)

  -- More than the buffers of the sockets hold, so that the node cannot send for a while.
  local function pause(seconds)
    local conn = assert(connect(nodes.start({ tls = as "node" }).address, as "client"))
    local count = 0
    for _ in conn:rows("SELECT n, hex(zeroblob(500)) FROM (" .. live.ROWS .. ")", 20000) do
      count = count + 1
      if count == 1 then uv.sleep(seconds * 1000) end
    end
    assert.equal(20000, count)
    conn:close()
  end

  it("answers what comes while a statement runs, also without TLS", function()
    for _, mode in ipairs { "TLS", "plain" } do
      local server = nodes.start({ tls = mode == "TLS" and as "node" or nil })
      local raw = assert(session.connect(server.address, {
        tls = mode == "TLS" and as "client" or nil, timeout = watchdog.SECONDS,
      }))
      assert(raw:request("OPEN", { database = "test" }))
      -- Outside a transaction, a long SELECT runs at a low priority, and starves on a busy machine.
      assert(raw:request("EXEC_SQL", { sql = "BEGIN" }))
      plain.begin(raw, "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c"
        .. " WHERE n < 2e6) SELECT count(*) FROM c")
      assert(raw:send "LEADER")
      assert.equal("ROWS", assert(raw:receive()).name)
      assert.equal("SERVER", assert(raw:receive()).name)
      raw:close()
    end
  end)

  it("waits for a client that takes a pause in a large result", function() pause(1) end)

  if os.getenv "EVERYWHERE" then
    it("waits for it longer than for others", function() pause(35) end)

    -- The socket of the client drops all that arrives, also acknowledgements. A keepalive alone
    -- would not notice that, as the node has sent something. The write lock shows it.
    if rawget(_G, "jit") then
      it("gives up a client that vanishes before it gets its answer", function()
        local ffi = require "ffi"
        ffi.cdef [[
          struct dropping { unsigned short count; const uint16_t *code; };
          int setsockopt(int, int, int, const void *, unsigned);
        ]]
        local address = nodes.start({ tls = as "node" }).address
        local gone, other = assert(connect(address, as "client")), connect(address, as "client")
        assert(other:execute "CREATE TABLE t (x)")
        assert(gone:execute "BEGIN IMMEDIATE")
        assert(gone:execute "INSERT INTO t VALUES (1)")
        local code = ffi.new("uint16_t[4]", 6, 0) -- BPF_RET: keeps 0 bytes
        local drops, never = ffi.new("struct dropping", 1, code), ffi.new "int[1]"
        assert.equal(0, ffi.C.setsockopt(gone:pollfd(), 6, 18, never, 4)) -- TCP_USER_TIMEOUT
        assert.equal(0, ffi.C.setsockopt(gone:pollfd(), 1, 26, drops, ffi.sizeof(drops)))
        assert.equal("timeout", select(2, gone:fetchval("SELECT 1",
          dqlite.options { timeout = 1 })).kind)
        eventually("the lock is free", function()
          return other:execute "DELETE FROM t"
        end)
        other:close()
      end)
    end
  end

  it("uses certificates that are renewed on disk", function()
    made:issue("own", "other_ca", "node.test")
    made:issue("trusted", "other_ca")
    local address = nodes.start({ tls = as("own", "trusted") }).address
    assert.is_nil(answer(address, as "client"))
    made:replace("trusted", "ca")
    made:replace("own", "node")
    assert.equal(42, answer(address, as "client"))
  end)

  it("refuses a certificate that is only for servers, at its start and as a renewal", function()
    made:issue("own", "ca", "node.test", "extendedKeyUsage=serverAuth,clientAuth")
    made:issue("server", "ca", "other.test", "extendedKeyUsage=serverAuth")
    local _, err = nodes.make { tls = as "server" }
    assert.matches("server%.pem: .*does not allow client authentication", err.message)
    local address = nodes.start({ tls = as "own" }).address
    made:replace("own", "server")
    assert.equal(42, answer(address, as "client")) -- which expects the previous name
  end)

  it("keeps all that it has loaded while one of the files cannot be used", function()
    made:issue("own", "ca", "node.test")
    made:issue("trusted", "ca")
    made:replace("trusted", "ca")
    local given, texts = as("own", "trusted"), {}
    for _, name in ipairs { "ca", "cert", "key" } do texts[name] = scratch.read(given[name]) end
    local address = nodes.start({ tls = given }).address
    local function goes_on_with(damaged)
      for name, text in pairs(damaged) do
        os.remove(given[name])
        if text then scratch.write(given[name], text) end
      end
      assert.equal(42, answer(address, as "client"))
      assert.is_nil(answer(address, as "stranger"))
      for name, text in pairs(texts) do scratch.write(given[name], text) end
    end
    goes_on_with { ca = false, cert = false, key = false } -- before there was a connection
    for name, text in pairs(texts) do
      for _, damaged in ipairs { false, "", text:sub(1, 150) } do
        goes_on_with { [name] = damaged }
      end
    end
    goes_on_with { ca = scratch.read(made:path "other_ca"), key = scratch.read(as("node").key) }
    made:replace("own", "stranger")
    assert.matches("is not trusted", select(2, answer(address, as "client")).message)
  end)

  -- A client that resumes a session shows no certificate.
  it("resumes no session", function()
    local address, client = nodes.start({ tls = as "node" }).address, as "client"
    for _, version in ipairs { "-tls1_2", "-tls1_3" } do
      local saved = nodes.fresh_dir()
      local ask = ("openssl s_client -connect %s -cert %s -key %s %s -sess_%%s %s 2>&1"):format(
        address, client.cert, client.key, version, saved)
      local output = subprocess.output_of(("sleep 0.2 | %s; : | %s"):format(ask:format "out",
        ask:format "in"))
      assert.matches("New, TLSv1", output)
      assert.is_nil(output:find "Reused, TLSv1")
    end
  end)

  it("serves others while many connect and say nothing, and ends those", function()
    local address = nodes.start({ tls = as "node" }).address
    local count_open = connect_raw(address, 300)
    assert.equal(42, answer(address, as "client"))
    eventually("the silent connections have ended", function() return count_open() == 0 end)
  end)

  -- The query takes the node's only thread, and 128 connections wait in the node's queue.
  it("serves all clients that have come while the node was busy", function()
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    local silent
    finally(function() return silent and silent:kill() end)
    local address, client, answers = nodes.start({ tls = as "node" }).address, as "client", {}
    -- A node ends the oldest handshakes if there are too many. Those that have begun are done
    -- after two later ones.
    local function await_handshakes()
      for _ = 1, 2 do
        assert(session.connect(address, patient { tls = client })):close()
      end
    end
    local busy = assert(connect(address, client))
    local count = "SELECT count(*) FROM (" .. live.ROWS .. ")"
    local _, late = busy:fetchval(count, { 4e6 }, dqlite.options { timeout = 0.1 })
    assert.equal("timeout", late.kind)
    dqlite.run(function()
      for i = 1, 300 do
        dqlite.spawn(function() table.insert(answers, { answer(address, client) }) end)
        if i % 30 == 0 then await_handshakes() end
      end
      silent = leashed.start("bash -c " .. subprocess.quote(SILENT:format(address:match "%d+$")),
        nodes.fresh_dir())
      eventually("all have an answer", function() return #answers == 300 end)
    end)
    for _, each in ipairs(answers) do assert.same({ 42 }, each) end
  end)

  it("serves others while a client renews its keys without end", function()
    local address, client = nodes.start({ tls = as "node" }).address, as "client"
    local program = RENEWER:format(client.cert, client.key, address)
    local renewer = leashed.start("luajit -e " .. subprocess.quote(program), nodes.fresh_dir())
    finally(function() renewer:kill() end)
    eventually("it has begun", function()
      assert(renewer:is_running(), select(2, renewer:output()))
      return renewer:output():find "ready"
    end)
    for _ = 1, 10 do assert.equal(42, answer(address, client)) end
    assert.is_true(renewer:is_running())
  end)

  it("ends connections that send something else", function()
    local address = nodes.start({ tls = as "node" }).address
    local count_silent
    attempts.until_undisturbed(function()
      count_silent = connect_raw(address, 1) -- ends first if all wait for the handshake's timeout
      for _, bytes in ipairs { dqlite.wire.HANDSHAKE, "GET / HTTP/1.1\r\n\r\n",
        ("\22\3\1"):rep(9999) } do
        local count_open = connect_raw(address, 10, bytes)
        eventually("they have ended", function() return count_open() == 0 end)
      end
      assert.equal(1, count_silent())
    end)
    assert.equal(42, answer(address, as "client"))
    nodes.stop_all()
    eventually("the silent one has ended", function() return count_silent() == 0 end)
  end)

  it("leaves nothing open", function()
    local one = nodes.start { tls = as "node" }
    assert.equal(42, answer(one.address, as "client"))
    one:stop()
    collectgarbage()
    -- A thread is still listed for a moment after it has been joined, so this may count too many.
    local descriptors, threads = handles.descriptors(), count_threads()
    for _ = 1, 3 do
      assert(one:start())
      local conn = assert(connect(one.address, as "client"))
      one:stop()
      assert.is_nil((conn:fetchval "SELECT 1"))
      conn:close()
      assert.equal(descriptors, handles.descriptors())
      eventually("the threads have ended", function() return count_threads() <= threads end)
    end
  end)

  it("is left alone by forked processes, and frees its port while they live", function()
    local one = nodes.start { tls = as "node" }
    assert.equal(42, answer(one.address, as "client"))
    subprocess.fork(function() one:stop() end)
    assert.equal(42, answer(one.address, as "client"))
    local pid = fork.fork()
    if pid == 0 then
      uv.sleep(1e6)
      fork.exit(0)
    end
    finally(function()
      os.execute("kill -9 " .. pid)
      fork.wait(pid)
    end)
    one:stop()
    assert.equal(42, answer(nodes.start({ address = one.address, tls = as "node" }).address,
      as "client"))
  end)

  it("has OpenSSL until its program has ended", function()
    local address, given, log = "127.0.0.1:" .. ports.free(), as "node", nodes.fresh_dir()
    local program = PROGRAM:format(address, nodes.fresh_dir(), given.ca, given.cert, given.key)
    local pipe = io.popen(PIPE:format(subprocess.lua_command("-e", program), log, log), "w")
    eventually("it can be reached", function() return answer(address, as "client") end)
    pipe:write "\n"
    pipe:flush()
    uv.sleep(300) -- OpenSSL would clean up now
    local conn, err = dqlite.connect(address, { tls = as "client", timeout = 1, direct = true })
    scratch.write(log .. ".read", "")
    pipe:close()
    assert(conn or err.kind == "timeout", err) -- the handshake was possible
    assert.equal("0\n", scratch.read(log))
  end)

  it("has descriptors left for its own files while too many clients come", function()
    local client, address = as "client", "127.0.0.1:" .. ports.free "127.0.0.1"
    local own = as "node"
    local program = leashed.start(subprocess.lua_command("-e", PROGRAM:format(address,
      nodes.fresh_dir(), own.ca, own.cert, own.key)), nodes.fresh_dir())
    finally(function() program:kill() end)
    local function open_files()
      return tonumber(subprocess.output_of(("ls /proc/%d/fd | wc -l"):format(program.pid)))
    end
    eventually("it runs", function() return answer(address, client) == 42 end)
    local before, clients = open_files(), {}
    os.execute(("prlimit --nofile=100 --pid %d"):format(program.pid))
    -- Those for which the node has no room are refused, or get no answer.
    for _ = 1, 90 do clients[#clients + 1] = connect(address, client, 1) end
    assert.is_true(#clients > 20 and open_files() < 80)
    for _, each in pairs(clients) do each:close() end
    eventually("they have gone", function() return open_files() < before + 5 end)
    assert.equal(42, answer(address, client))
  end)

  it("needs an address with a port, and certificates that can be used", function()
    local function refuses(pattern, options)
      options.dir = nodes.fresh_dir()
      local ok, new, err = pcall(node.new, options)
      assert.is_falsy(ok and new)
      assert.matches(pattern, tostring(ok and err or new))
    end
    refuses("a host and a port", { address = "@name", tls = as "node" })
    refuses("tls%.cert: .*No such file", { address = "127.0.0.1:0", tls = as "nothing" })
    refuses("'tls' must be a table", { address = "127.0.0.1:0", tls = true })
    for _, name in ipairs { "ca", "cert", "key" } do
      local given = as "node"
      given[name] = nil
      refuses(("'tls%%.%s' must be given"):format(name), { address = "127.0.0.1:0", tls = given })
    end
  end)
end)
