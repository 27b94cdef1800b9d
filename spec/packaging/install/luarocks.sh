#!/usr/bin/env bash
# luarocks.sh LUA TARBALL CFLAGS [RELEASE [pack]]: builds the rocks from their rockspecs in the tree
# of the tarball and installs them into an empty tree. Then it installs them from the directory
# RELEASE, which `make release` has made. With `pack`, it also packs them with `luarocks pack` and
# installs the results.
. "$(dirname "$0")/steps.sh"
readonly lua=$1 tarball=$2 cflags=$3 release=${4:-} packing=${5:-}
readonly made=$scratch/made packed=$scratch/packed released=$scratch/released

# Lua 5.5 needs LuaRocks 3.13, which may be installed next to an older one.
luarocks=luarocks
[ "$lua" != lua5.5 ] || luarocks='luarocks-5.5'

configure() {
  cat >"$scratch/config.lua" <<END
lua_interpreter = "$lua"
variables = {
  LUA_BINDIR = "$(dirname "$(command -v "$lua")")",
  LUA_INCDIR = "$(pkg-config --cflags-only-I "$lua" | sed 's/^-I//; s/ *$//')",
}
rocks_provided = { argparse = "0.7.1-1" }
END
  export LUAROCKS_CONFIG=$scratch/config.lua
}

# rocks TREE COMMAND ARGUMENT...
rocks() {
  local tree=$1
  shift
  "$luarocks" --lua-version="$(version_of "$lua")" --tree "$tree" "$@"
}

# build NAME [VARIABLE=VALUE...]: the client needs no argument
build() {
  local rockspec=(rocks/"$1"-scm-1.rockspec)
  [ "$1" != lua-dqlite ] || rockspec=()
  shift
  (cd "$source" && rocks "$made" make --deps-mode none "${rockspec[@]}" \
    "CFLAGS=$cflags -fPIC" "$@")
}

pack() {
  (mkdir -p "$scratch/rocks" && cd "$scratch/rocks" && rocks "$made" pack "$1")
}

install_packed() {
  rocks "$packed" install --deps-mode none "$scratch/rocks/$1"-scm-1.linux-*.rock
}

# install_released NAME: installs the newest release, and its dependencies
install_released() {
  rocks "$released" install --only-server="$release" "$1" "CFLAGS=$cflags -fPIC"
}

has_license() {
  find "$1" -name LICENSE | grep "/$2/" && find "$1" -name README.md | grep "/$2/"
}

remove() {
  rocks "$1" remove --deps-mode none "$2"
}

configure
tar xf "$tarball" -C "$scratch"
source=$(echo "$scratch"/lua-dqlite-*/)
step 'luarocks make lua-dqlite' build lua-dqlite
step 'it needs libc alone' needs_libc_alone "$made"
step 'the quick start' quick_start "$lua" "$made"
step 'luarocks make luadqlite' build luadqlite
step 'the command without the node' shows_node "$lua" "$made"
step 'without the node it says what to install' \
  fails_with ' make rocks/lua-dqlite-node-scm-1.rockspec' requires "$lua" "$made" dqlite.node
step 'without libdqlite, too' \
  fails_with 'Debian: libdqlite-dev' build lua-dqlite-node CC='gcc -nostdinc'
step 'luarocks make lua-dqlite-node' build lua-dqlite-node
step 'the quick start with its node' quick_start_with_node "$lua" "$made"
step 'the command' shows_node "$lua" "$made"
step 'without OpenSSL it says what to install' \
  fails_with 'Debian: libssl-dev' build lua-dqlite-tls CC='gcc -nostdinc'
step 'luarocks make lua-dqlite-tls' build lua-dqlite-tls
step 'it can be loaded' requires "$lua" "$made" dqlite.tls_core
step 'exported symbols' exports "$made"
if [ "$packing" ]; then
  step 'luarocks pack' pack lua-dqlite
  step 'luarocks pack of the node' pack lua-dqlite-node
fi
step 'luarocks remove of the node' remove "$made" lua-dqlite-node
step 'luarocks remove of TLS' remove "$made" lua-dqlite-tls
step 'luarocks remove of the command' remove "$made" luadqlite
step 'the client is whole' requires "$lua" "$made" dqlite
step 'luarocks remove' remove "$made" lua-dqlite
step 'nothing is left' nothing_left "$made"
[ "$release" ] || { finish; exit; }
step 'luarocks install of the released node' install_released lua-dqlite-node
step 'the quick start' quick_start "$lua" "$released"
step 'the quick start with its node' quick_start_with_node "$lua" "$released"
step 'luarocks install of the released TLS' install_released lua-dqlite-tls
step 'it can be loaded' requires "$lua" "$released" dqlite.tls_core
for rock in lua-dqlite lua-dqlite-node lua-dqlite-tls; do
  step "the license of $rock" has_license "$released" "$rock"
done
if [ "$packing" ]; then
  step 'luarocks install of the packed rock' install_packed lua-dqlite
  step 'the quick start' quick_start "$lua" "$packed"
  step 'luarocks install of the packed node' install_packed lua-dqlite-node
  step 'the quick start with its node' quick_start_with_node "$lua" "$packed"
  step 'exported symbols' exports "$packed"
fi
finish
