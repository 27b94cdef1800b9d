-- The addresses on which `luadqlite node --http` listens, in a network of its own.
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local SCRIPT = [[
  %s
  %s >/run/log 2>&1 &
  until grep -qs ready: /run/log; do kill -0 $! && sleep 0.05 || exec cat /run/log; done
  for host in 127.0.0.1 10.9.0.1 ::1; do
    bash -c 'exec 3<>"/dev/tcp/$0/9080" && printf "GET /livez HTTP/1.0\r\n\r\n" >&3 && cat <&3' \
      "$host" 2>&1 | grep -q '^HTTP.* 200' && echo "$host"
  done]]

local V6_ONLY = "echo 1 >/proc/sys/net/ipv6/bindv6only"
local NO_IPV6 = "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6"

-- Returns the hosts at which the node responds.
local function listening(address, setting)
  local node = subprocess.lua_command("bin/luadqlite", "node", "--dir", "/run/node", "--address",
    "127.0.0.1:9001", "--http", address)
  return subprocess.output_of(("timeout -s KILL %g spec/support/with_network.sh sh -c %s 2>&1")
    :format(watchdog.SECONDS, subprocess.quote(SCRIPT:format(setting or "", node))))
end

describe("luadqlite node --http #namespaces", function()
  if scratch.read "/proc/sys/net/ipv6/bindv6only" == "" then return pending "needs IPv6" end

  it("listens on IPv4 and IPv6 without a host", function()
    assert.equal("127.0.0.1\n10.9.0.1\n::1\n", listening ":9080")
    assert.equal("127.0.0.1\n10.9.0.1\n::1\n", listening(":9080", V6_ONLY))
    assert.equal("127.0.0.1\n10.9.0.1\n", listening(":9080", NO_IPV6))
  end)

  it("listens only on a host that is given", function()
    assert.equal("127.0.0.1\n10.9.0.1\n", listening "0.0.0.0:9080")
    assert.equal("::1\n", listening("[::]:9080", V6_ONLY))
  end)
end)
