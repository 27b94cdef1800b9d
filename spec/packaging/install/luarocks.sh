#!/usr/bin/env bash
# luarocks.sh LUA TARBALL CFLAGS [RELEASE [pack]]: builds the rocks from their rockspecs in the tree
# of the tarball and installs them into an empty tree. Then it installs them from the directory
# RELEASE, which `make release` has made. With `pack`, it also packs them with `luarocks pack` and
# installs the results.
. "$(dirname "$0")/steps.sh"
readonly lua=$1 tarball=$2 cflags=$3 release=${4:-} packing=${5:-}
readonly made=$scratch/made packed=$scratch/packed released=$scratch/released
. "$(dirname "$0")/rocks.sh"

make_rock() {
  build "$source" "$made" "$@"
}

make_rock_without() { # HEADER NAME
  install -D /dev/stdin "$scratch/$2/$1" <<<'#error' &&
    make_rock "$2" "CC=$("$root/tools/compiler.sh") -fsyntax-only -I$scratch/$2"
}

test_rock() (
  unset BUILD
  cd "$source" && CFLAGS=$cflags tests_client rocks "$made" test && [ "$(ls build/client-rock)" = "$lua" ]
)

pack() {
  (mkdir -p "$scratch/rocks" && cd "$scratch/rocks" && rocks "$made" pack "$1")
}

install_packed() {
  rocks "$packed" install "$scratch/rocks/$1"-scm-1.linux-*.rock
}

has_license() {
  ls "$1"/lib/luarocks/*/"$2"/*/*/{LICENSE,README.md}
}

has_only_client() {
  ! find "$made" | grep -E '/dqlite/(app|node|command|terminal|tls_core)|/luadqlite$'
}

has_all_lua_files() {
  diff -r -x argparse.lua "$source/lua" "$made"/share/lua/*
}

# defines MODULE: does the installed generator write its definitions for editors?
defines() {
  installed "$lua" "$made" "$lua" "$made"/lib/luarocks/*/lua-dqlite/*/library/generate.lua \
    "$scratch/definitions" && [ -s "$scratch/definitions/$1.lua" ]
}

uses_temporary() {
  installed "$lua" "$1" "$lua" -e 'assert(require "dqlite".temporary():fetchval "SELECT 7" == 7)'
}

with_tls() {
  DQLITE_TLS_CA=$scratch/tls/ca.pem DQLITE_TLS_CERT=$scratch/tls/cluster.pem \
    DQLITE_TLS_KEY=$scratch/tls/cluster.key DQLITE_TLS_SERVER_NAME=db.example "$@"
}

# with_own_node COMMAND...: runs it while `luadqlite node` listens at DQLITE_ADDRESS
with_own_node() (
  DQLITE_ADDRESS=$(cd "$root" && eval "$(make -s env LUA=lua5.4)" &&
    lua5.4 -e 'print("127.0.0.1:" .. require "spec.support.ports".free())') || exit
  "$made/bin/luadqlite" node --dir "$scratch/$DQLITE_ADDRESS" --address "$DQLITE_ADDRESS" &
  trap 'kill $!; wait' EXIT
  luadqlite "$made" --timeout $((60 * ${TEST_TIMEOUT_SCALE:-1})) sql shop 'CREATE TABLE u (a)' && "$@"
)

backs_up() {
  luadqlite "$made" status && luadqlite "$made" sql "rocks$$" 'CREATE TABLE t (a)' &&
    luadqlite "$made" backup "rocks$$" "$scratch/copy.db"
}

backs_up_without_node() {
  rocks "$made" remove lua-dqlite-node && rm "$scratch/copy.db" && backs_up
}

tar xf "$tarball" -C "$scratch"
source=$(echo "$scratch"/lua-dqlite-*/)
step 'an old compiler is named' fails_with 'GCC 16 or Clang 22' make_rock lua-dqlite CC=/usr/bin/false
step 'luarocks make lua-dqlite' make_rock lua-dqlite
step 'it contains only the client' has_only_client
step "its handbook's links" "$root/spec/packaging/install/links.sh" "$made"/lib/luarocks/*/lua-dqlite/*/
step 'it needs libc alone' needs_libc_alone "$made"
step 'the quick start' quick_start "$lua" "$made"
step 'definitions for editors' defines dqlite
step 'dqlite.app names its rock' fails_with lua-dqlite-node requires "$lua" "$made" dqlite.app
step 'so does dqlite.temporary' fails_with lua-dqlite-node uses_temporary "$made"

step 'the command depends on argparse' fails_with 'dependency argparse' make_rock luadqlite
step 'argparse' install_argparse "$made"
step 'luarocks make luadqlite' make_rock luadqlite
step 'the command without the node and TLS' backs_up
for arguments in 'node --dir d --address 127.0.0.1:1' 'recover --dir d' "check rocks$$" \
  'restore other ../copy.db' 'backup --dir d shop shop.db'; do
  step "${arguments%% *} names the node's rock" fails_with lua-dqlite-node luadqlite "$made" $arguments
done
step 'certificates' luadqlite "$made" certificates "$scratch/tls" --name db.example
step 'TLS names its rock' with_tls fails_with lua-dqlite-tls luadqlite "$made" status

step 'without libdqlite it says what to install' \
  fails_with 'Debian: libdqlite-dev' make_rock_without dqlite.h lua-dqlite-node
step 'luarocks make lua-dqlite-node' make_rock lua-dqlite-node
step 'the quick start with its node' quick_start_with_node "$lua" "$made"
step 'its definitions for editors' defines dqlite.app
step 'the command with the node' with_own_node luadqlite "$made" restore other "$scratch/copy.db"

step 'without OpenSSL it says what to install' \
  fails_with 'Debian: libssl-dev' make_rock_without openssl/ssl.h lua-dqlite-tls
step 'luarocks make lua-dqlite-tls' make_rock lua-dqlite-tls
step 'the rocks have each Lua file once' has_all_lua_files
step 'exported symbols' exports "$made"
step 'the source tree has no build directory' test ! -e "$source/build"
for rock in ${packing:+lua-dqlite lua-dqlite-node}; do step "luarocks pack $rock" pack "$rock"; done
step 'the command with TLS, with and without the node' with_tls with_own_node backs_up_without_node
for rock in luadqlite lua-dqlite-tls; do step "luarocks remove $rock" rocks "$made" remove $rock; done
step 'the client is whole' requires "$lua" "$made" dqlite
step 'luarocks remove' rocks "$made" remove lua-dqlite
step 'nothing is left' nothing_left "$made"
[ "$release" ] || { finish; exit; }

step 'luarocks test' test_rock
step 'argparse' install_argparse "$released/luadqlite"
for rock in lua-dqlite-node lua-dqlite-tls luadqlite; do
  step "the released $rock in a tree of its own" install_released "$release" "$released/$rock" $rock
  step 'its license' has_license "$released/$rock" $rock
done
step 'the license of the client' has_license "$released/luadqlite" lua-dqlite
step 'the node alone' quick_start_with_node "$lua" "$released/lua-dqlite-node"
step 'dqlite.temporary' uses_temporary "$released/lua-dqlite-node"
step 'TLS alone' requires "$lua" "$released/lua-dqlite-tls" dqlite.tls_core
step 'the command alone' luadqlite "$released/luadqlite" status
if [ "$packing" ]; then
  step 'luarocks install of the packed rock' install_packed lua-dqlite
  step 'the quick start' quick_start "$lua" "$packed"
  step 'luarocks install of the packed node' install_packed lua-dqlite-node
  step 'the quick start with its node' quick_start_with_node "$lua" "$packed"
  step 'exported symbols' exports "$packed"
fi
finish
