-- Nodes and clients rely only on what OpenSSL documents, and follow the system's settings for it.
local dqlite = require "dqlite"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local selection = require "spec.support.selection"
local session = require "dqlite.session"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local tls_node = require "spec.support.tls_node"
local uv = require "luv"

local COMPILE = "LD_PRELOAD= cc -shared -fPIC -o %s.so %s.c -Wl,--no-as-needed -lssl -lcrypto -ldl"

local SHIM = [[
#define _GNU_SOURCE
#include <dlfcn.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <string.h>
#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))
]]

-- Other bytes than a NUL follow each string of a certificate.
local UNTERMINATED = [[
const unsigned char *ASN1_STRING_get0_data(const ASN1_STRING *string) {
  static __thread unsigned char copies[64][1024], next;
  int length = ASN1_STRING_length(string);
  if (length <= 0 || length > 1000) return REAL(ASN1_STRING_get0_data)(string);
  unsigned char *copy = memcpy(copies[next++ % 64], REAL(ASN1_STRING_get0_data)(string), length);
  memcpy(copy + length, "old", 4);
  return copy;
}]]

-- Between the node's calls, other code in the thread leaves an error in OpenSSL's queue.
local CARELESS = [[
static int leave_error(int n) {
  if (n > 0) BIO_new_file("/nonexistent", "r");
  return n;
}
int SSL_read(SSL *ssl, void *to, int n) { return leave_error(REAL(SSL_read)(ssl, to, n)); }
int SSL_write(SSL *ssl, const void *of, int n) { return leave_error(REAL(SSL_write)(ssl, of, n)); }
]]

local POLICY = "openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n%s\n"

-- Starts a proxy on luv that passes a client's bytes on in small pieces.
local function start_trickle(address)
  local listener = uv.new_tcp()
  assert(listener:bind("127.0.0.1", 0))
  assert(listener:listen(1, function()
    local client, server, timer, unsent = uv.new_tcp(), uv.new_tcp(), uv.new_timer(), ""
    local function close()
      for _, handle in ipairs { client, server, timer } do handle:close() end
    end
    listener:accept(client)
    server:connect("127.0.0.1", tonumber(address:match "%d+$"), function()
      server:nodelay(true)
      server:read_start(function(_, bytes) return bytes and client:write(bytes) or close() end)
      client:read_start(function(_, bytes)
        if not bytes then return close() end
        unsent = unsent .. bytes
      end)
      timer:start(5, 5, function()
        server:write(unsent:sub(1, 50))
        unsent = unsent:sub(51)
      end)
    end)
  end))
  return listener, "127.0.0.1:" .. listener:getsockname().port
end

describe("TLS", function()
  local made, node, address

  setup(function() made = tls.usual_certificates() end)
  teardown(function() made:close() end)
  after_each(function() return node and node:kill() end)

  local function preloading(source)
    local path = made.place:fresh "shim"
    scratch.write(path .. ".c", SHIM .. source)
    subprocess.succeed(COMPILE:format(path, path))
    return ("LD_PRELOAD='%s %s.so'"):format(os.getenv "LD_PRELOAD" or "", path)
  end

  local function with_policy(line)
    local path = made.place:fresh "openssl"
    scratch.write(path, POLICY:format(line))
    return "OPENSSL_CONF=" .. path
  end

  local function run(variables, name, ...)
    return subprocess.output_of(("env %s %s 2>&1"):format(variables,
      tls_node.command(made, name, "--cluster", address, ...)))
  end

  it("grants the rights in a certificate, whatever follows them in memory", function()
    made:issue("web", "ca", nil, "nsComment=critical,dqlite: write:shop")
    node, address = tls_node.start(made, preloading(UNTERMINATED))
    assert.equal("", run("", "web", "sql", "shop", "CREATE TABLE t (a)"))
    assert.matches("lacks the right", run("", "web", "sql", "shopold", "CREATE TABLE t (a)"))
  end)

  it("reports the names in a certificate, whatever follows them in memory", function()
    node, address = tls_node.start(made)
    local program = ("print(require 'dqlite'.connect(%q, { tls = { ca = %q } }))"):format(address,
      made:path "ca")
    assert.matches("but for node.test:", subprocess.output_of(("env %s %s"):format(
      preloading(UNTERMINATED), subprocess.lua_command("-e", program))), 1, true)
  end)

  for _, guard in ipairs { "", "DQLITE_GUARD=0" } do
    it("ignores errors that other code has left in OpenSSL's queue " .. guard, function()
      node, address = tls_node.start(made, guard .. " " .. preloading(CARELESS))
      local raw = assert(session.connect(address, patient { tls = tls_node.as(made, "client") }))
      finally(function() raw:close() end)
      assert(raw:request("OPEN", { database = "shop" }))
      assert(raw:send("QUERY_SQL", { sql = "SELECT zeroblob(20000000)" }))
      for _ = 1, 20 do -- the node reads these while it cannot write
        assert(raw:send "LEADER")
        assert(raw.channel:push(math.huge))
        dqlite.sleep(0.02)
      end
      local message = assert(raw:receive())
      assert.equal(2e7, #message.rows[1][1])
      while not message.last do message = assert(raw:receive()) end
      for _ = 1, 20 do assert.equal(address, assert(raw:receive()).address) end
    end)
  end

  it("accepts a certificate whose comment is bare text, even if it arrives slowly", function()
    if not selection.waits then return pending "in Lua 5.1 coroutines cannot wait" end
    made:issue("commented", "ca", nil, "2.16.840.1.113730.1.13=DER:496e7465726e616c") -- "Internal"
    node, address = tls_node.start(made)
    dqlite.run(function()
      local listener, slow = start_trickle(address)
      local conn, err = dqlite.connect(slow,
        patient { tls = tls_node.as(made, "commented"), direct = true })
      listener:close()
      assert(conn, tostring(err)):close()
    end)
  end)

  it("keeps the system's minimum version, in nodes and in clients", function()
    local modern, old = with_policy "MinProtocol = TLSv1.3", with_policy "MaxProtocol = TLSv1.2"
    for server, client in pairs { [modern] = old, [old] = modern } do
      node, address = tls_node.start(made, server)
      assert.matches("42", run("", "client", "sql", "shop", "SELECT 41 + 1"))
      assert.matches("versions of TLS: see MinProtocol",
        run(client, "client", "status", "--node", address))
      node:kill()
    end
  end)

  it("refuses versions before 1.2, even if the system allows them", function()
    local lax = with_policy "MinProtocol = TLSv1\nCipherString = DEFAULT@SECLEVEL=0"
    node, address = tls_node.start(made, lax)
    assert.matches("alert protocol version", subprocess.output_of(
      ("%s openssl s_client -tls1_1 -connect %s </dev/null 2>&1"):format(lax, address)))
  end)
end)
