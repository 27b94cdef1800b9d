#!/usr/bin/env bash
# with_tls_node.sh LUA BUILD COMMAND...: runs the command beside a temporary node that requires TLS.
# The command finds the node and its certificates in TEMPORARY_NODE and DQLITE_TLS_*.
set -eu
top=$(realpath "$(dirname "$0")/../..")
lua=(env -i "LUA_PATH=$top/lua/?.lua;$top/lua/?/init.lua;;" "LUA_CPATH=$2/$1/?.so;;" "$(command -v "$1")")
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || :; wait; rm -rf "$dir"' EXIT

"${lua[@]}" "$top/bin/luadqlite" certificates "$dir/tls" --name db.example >/dev/null
export DQLITE_TLS_CA=$dir/tls/ca.pem DQLITE_TLS_SERVER_NAME=db.example
export DQLITE_TLS_CERT=$dir/tls/cluster.pem DQLITE_TLS_KEY=$dir/tls/cluster.key

mkdir "$dir/data"
mkfifo "$dir/address"
"${lua[@]}" - >"$dir/address" <<LUA &
local tls = { ca = "$DQLITE_TLS_CA", cert = "$DQLITE_TLS_CERT", key = "$DQLITE_TLS_KEY",
  server_name = "$DQLITE_TLS_SERVER_NAME" }
local node = assert(require "dqlite.node".new { dir = "$dir/data", address = "127.0.0.1:0", tls = tls })
assert(node:start())
io.write(node.address, "\n"):flush()
require "dqlite".sleep(3600)
LUA
read -r address <"$dir/address"
TEMPORARY_NODE=$address "${@:3}"
