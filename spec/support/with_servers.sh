#!/usr/bin/env bash
# with_servers.sh COMMAND...: runs the command with DQLITE_SERVERS="addr..." set. It starts two
# servers for it, our embedded node and Debian's dqlite-demo, with their data in a new directory.
# Servers, command and directory are gone when this script ends, even by SIGKILL. If
# DQLITE_SERVERS is already set, it starts nothing; ONLY_SERVER=ours or demo leaves the other one out.
# Needs what `make LUA=lua5.4` builds.
set -u
[ -n "${DQLITE_SERVERS:-}" ] && exec "$@"

cd "$(dirname "$0")/../.." || exit 1
readonly host=127.0.0.1
readonly patience=$((60 * ${TEST_TIMEOUT_SCALE:-1})) # seconds that a server may take to come up
dir=""
node_pid=""
demo_pid=""
command_pid=""

# Every child gets its own process group: Ctrl-C then reaches only this script, which ends the
# children in the right order.
set -m

fail() {
  printf 'with_servers: %s\n' "$1" >&2
  [ -s "${2:-}" ] && tail -n 30 "$2" | sed 's/^/  | /' >&2
  exit 1
}

# The data of the servers is thrown away, so they need no time to shut down.
kill_server() {
  [ -n "$1" ] || return 0
  kill -KILL "$1" 2>/dev/null
  wait "$1" 2>/dev/null
}

clean_up() {
  trap '' HUP INT TERM
  [ -n "$command_pid" ] && kill -TERM -- "-$command_pid" 2>/dev/null
  kill_server "$node_pid"
  kill_server "$demo_pid"
  [ -n "$dir" ] && rm -rf "$dir"
}

# Waits until this script, the only holder of descriptor 9, is dead. Then it ends what clean_up
# could not.
after_death() {
  trap '' HUP INT TERM
  cat >/dev/null
  [ -d "$dir" ] || return
  [ -s "$dir/command" ] && kill -KILL -- "-$(cat "$dir/command")" 2>/dev/null
  sleep 0.5
  rm -rf "$dir"
}

make_dir() {
  dir=$(mktemp -d "$(spec/support/resources.sh scratch)/lua-dqlite.XXXXXX") || fail "no temporary directory"
  mkdir "$dir/node"
  mkfifo "$dir/alive"
  after_death <"$dir/alive" >/dev/null 2>&1 &
  exec 9>"$dir/alive"
}

# server COMMAND...: replaces this shell by the command, which is killed when this script dies.
server() {
  exec 9>&-
  eval "$tree"
  exec setpriv --pdeathsig KILL "$@"
}

start_node() {
  local log=$dir/node.log word=""
  coproc node { server lua5.4 spec/support/node_process.lua "$dir/node" \
    "$host:0" 2>"$log"; }
  node_pid=$!
  read -r -t "$patience" word node_address <&"${node[0]}"
  [ "$word" = ready ] || fail "the embedded node did not come up" "$log"
}

free_port() (
  eval "$tree"
  lua5.4 - "$host" <<<'print(assert(require "dqlite.core".unused_port(...)))'
)

# http_answers PORT: does an HTTP server listen there?
http_answers() (
  exec 3<>"/dev/tcp/$host/$1" && printf 'GET /key HTTP/1.0\r\n\r\n' >&3 &&
    read -r -t 1 line <&3 && [[ $line == HTTP/* ]]
) 2>/dev/null

# demo_is_up PORT: does its API answer from the database? It does once the node is ready.
demo_is_up() {
  local end=$((SECONDS + patience))
  while [ $SECONDS -lt $end ] && kill -0 "$demo_pid" 2>/dev/null; do
    http_answers "$1" && return 0
    sleep 0.05
  done
  return 1
}

# Another process may have taken the free port in the meantime: try again.
start_demo() {
  local log=$dir/demo.log api db
  for _ in 1 2 3 4 5; do
    api=$(free_port) && db=$(free_port) || fail "no unused port"
    [ "$api" != "$db" ] || continue
    server dqlite-demo -a "$host:$api" -d "$host:$db" -D "$dir/demo" \
      </dev/null >"$log" 2>&1 &
    demo_pid=$!
    demo_address=$host:$db
    demo_is_up "$api" && return
    kill_server "$demo_pid"
  done
  fail "dqlite-demo did not come up" "$log"
}

# check_server PID NAME LOG: without a server, all that follows would fail.
check_server() {
  kill -0 "$1" 2>/dev/null || fail "$2 has ended, and the command with it. The end of its log:" "$3"
}

run() {
  local status
  (exec 9>&-; exec "$@") </dev/null &
  command_pid=$!
  echo "$command_pid" >"$dir/command"
  wait -n "$command_pid" $node_pid $demo_pid
  status=$?
  [ -z "$node_pid" ] || check_server "$node_pid" "the embedded node" "$dir/node.log"
  [ -z "$demo_pid" ] || check_server "$demo_pid" dqlite-demo "$dir/demo.log"
  command_pid=""
  return "$status"
}

trap clean_up EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
tree=$(make -s env LUA=lua5.4) || exit 1
make_dir
[ "${ONLY_SERVER:-}" = demo ] || start_node
if [ "${ONLY_SERVER:-}" != ours ]; then
  command -v dqlite-demo >/dev/null ||
    fail "dqlite-demo is missing: install go-dqlite, or set ONLY_SERVER=ours"
  start_demo
fi
DQLITE_SERVERS=$(echo ${node_address:-} ${demo_address:-}) run "$@"
