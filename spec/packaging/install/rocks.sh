# Functions for the checks of rocks. Set `lua` and `cflags` before.
# shellcheck disable=SC2154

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
rocks_servers = {}
rocks_trees = {}
END
  export LUAROCKS_CONFIG=$scratch/config.lua
}

# rocks TREE COMMAND ARGUMENT...
rocks() {
  local tree=$1
  shift
  "$luarocks" --lua-version="$(version_of "$lua")" --tree "$tree" "$@"
}

# build SOURCE TREE NAME [VARIABLE=VALUE...]: the client needs no argument
build() {
  local rockspec=(rocks/"$3"-scm-1.rockspec)
  [ "$3" != lua-dqlite ] || rockspec=()
  (cd "$1" && rocks "$2" make "${rockspec[@]}" "CFLAGS=$cflags -fPIC" "${@:4}")
}

# install_released RELEASE TREE NAME: installs a rock and its dependencies
install_released() {
  rocks "$2" install --only-server="$1" "$3" "CFLAGS=$cflags -fPIC"
}

# install_argparse TREE: makes a rock of Debian's copy, since the checks use no network
install_argparse() (
  mkdir -p "$scratch/argparse" && cd "$scratch/argparse" && cp /usr/share/lua/5.1/argparse.lua . &&
    echo 'package, version, source = "argparse", "0.7.1-1", { url = "" }
      build = { type = "builtin", modules = { argparse = "argparse.lua" } }' >argparse-0.7.1-1.rockspec &&
    rocks "$1" make
)

# luadqlite TREE ARGUMENT...: runs the command of that tree
luadqlite() {
  DQLITE_CLUSTER=$DQLITE_ADDRESS installed "$lua" "$1" "$1/bin/luadqlite" "${@:2}"
}

configure
