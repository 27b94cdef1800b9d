#!/usr/bin/env bash
# Moves a data directory from Debian 12 to 13, whose SQLite computes other index entries, and follows
# the messages. Then moves it back with a schema that only 13 can read.
set -eu
cd "$(dirname "$0")/../../.."

if [ $# -eq 0 ]; then
  dir=$(mktemp -d)
  trap 'rm -rf "$dir"' EXIT
  trap 'exit 143' HUP INT TERM
  for step in bookworm:create trixie:repair bookworm:go_back; do
    DEBIAN_BUILD=$dir spec/support/in_debian.sh "${step%:*}" env BUILD="/src/build/${step%:*}" \
      spec/support/with_network.sh spec/faults/upgrade/sqlite.sh "${step#*:}"
    [ -e "$dir/${step#*:}.done" ] || exit 0 # in_debian.sh has reported a skip
  done
  echo 1 passed, 0 failed
  exit
fi

# expect STATUS TEXT ARGUMENT...: runs luadqlite, and leaves its output in the file `said`
expect() {
  local status=0
  luadqlite "${@:3}" >said 2>&1 || status=$?
  cat said
  [ $status = "$1" ] && grep -q "$2" said
}

luadqlite() { lua5.4 /src/bin/luadqlite --cluster 127.0.0.1:9001 --timeout 60 "$@"; }
rows() { luadqlite sql "$1" 'SELECT * FROM items ORDER BY id'; }

create() {
  luadqlite sql shop 'CREATE TABLE items (id INTEGER PRIMARY KEY, price REAL);
    CREATE INDEX by_gross ON items (round(price * 1.19, 2));
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
    INSERT INTO items SELECT i, i / 100.0 FROM n'
  expect 0 'is intact' check shop
  rows shop >rows
}

repair() {
  expect 1 malformed sql shop 'DELETE FROM items WHERE id > 0'
  expect 0 'warning: .*REINDEX' backup --dir node --all --keep 1 sets
  expect 0 'warning: .*REINDEX' backup shop shop.db
  expect 0 restored restore copy shop.db
  expect 1 'stale index' check shop
  eval "$(grep -o 'luadqlite sql [^`]*' said)"
  for name in shop copy; do
    expect 0 'is intact' check $name
    rows $name | cmp - rows
  done
  luadqlite sql shop 'CREATE VIEW prices AS SELECT group_concat(price ORDER BY id) FROM items'
}

go_back() {
  expect 3 'newer version of SQLite' status --strict shop
  expect 1 'newer version of SQLite' check shop
}

export CFLAGS=-O0 LUA=lua5.4 LIBDQLITE=system
make -j "$(nproc)" all >/dev/null
eval "$(make -s env)"
cd build
lua5.4 /src/bin/luadqlite node --dir node --address 127.0.0.1:9001 >>node.log 2>&1 &
trap 'kill $!; wait' EXIT
luadqlite sql shop 'SELECT 1' >/dev/null 2>&1 || true # waits for the node
"$1"
touch "$1.done"
