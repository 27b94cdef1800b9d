#!/usr/bin/env bash
# make.sh LUA OTHER_LUA: runs `make install` for both Luas into an empty prefix and an empty
# DESTDIR, checks programs in Lua and in C that use the result, and runs `make uninstall`.
. "$(dirname "$0")/steps.sh"
readonly lua=$1 other=$2
readonly prefix=$scratch/prefix stage=$scratch/stage mixed=$scratch/mixed
unset PREFIX DESTDIR LUA_LMOD LUA_CMOD LIBDIR INCLUDEDIR

# run_make TARGET LUA [VARIABLE=VALUE...]
run_make() {
  local target=$1 for_lua=$2
  shift 2
  make -C "$root" "$target" LUA="$for_lua" "$@"
}

# Builds for both Luas at the same time, in an empty directory.
build_both() {
  local build=$scratch/build for_lua pids=()
  for for_lua in "$lua" "$other"; do
    run_make "$build/$for_lua/obj/host/client_text.o" "$for_lua" BUILD="$build" &
    pids+=($!)
  done
  wait "${pids[0]}" && wait "${pids[1]}" && rm -r "$build"
}

# Files of others in the same directories.
others=(share/lua/x/others.lua share/lua/x/dqlite/others.lua share/lua/x/resty/others.lua
  lib/lua/x/dqlite/others.txt lib/pkgconfig/others.pc lib/libothers.a "include/$lua/others.h")
others=("${others[@]/\/x\//\/$(version_of "$lua")\/}")

plant() {
  (mkdir -p "$prefix" && cd "$prefix" && for file in "${others[@]}"; do
    mkdir -p "${file%/*}" && echo others >"$file" || return
  done)
}

only_others_are_left() {
  diff <(printf '%s\n' "${others[@]}" | sort) <(cd "$prefix" && find . -type f | sed 's|^\./||' | sort)
}

# contents DIR: prints the files there and their contents
contents() {
  (cd "$1" && find . -type f -exec sha256sum {} + | sort -k 2)
}

leaves_alone() {
  contents "$prefix" >"$scratch/before"
  "$@" && contents "$prefix" | diff "$scratch/before" -
}

of_both() {
  run_make install "$other" PREFIX="$prefix" && run_make uninstall "$other" PREFIX="$prefix"
}

install_without() { # HEADER
  rm -rf "$scratch/headers" && install -D /dev/stdin "$scratch/headers/$1" <<<'#error' &&
    run_make install "$lua" PREFIX="$prefix" BUILD="$scratch/partial" CFLAGS=-O0 CPPFLAGS="-I$scratch/headers"
}

# mix: makes an installation with the C module for the other Lua
mix() {
  cp -r "$prefix" "$mixed"
  cp "$(cd "$root" && realpath "$BUILD")/$other/dqlite/core.so" "$mixed"/lib/lua/*/dqlite
}

# compile PACKAGE FLAG...: compiles a program in C with the flags of pkg-config alone
compile() {
  local package=$1
  shift
  export PKG_CONFIG_PATH=$prefix/lib/pkgconfig
  ${CC:-cc} "$@" -o "$scratch/$package" "$root/spec/packaging/install/host.c" \
    $(pkg-config --cflags --libs "$package")
}

# with_cmake PACKAGES DEFINITIONS: builds the program `cmade` with the handbook's CMakeLists.txt
with_cmake() {
  local dir=$scratch/cmake
  mkdir -p "$dir" && cp "$root/spec/packaging/install/host.c" "$dir/app.c" &&
    sed -n '/^# CMakeLists.txt/,/^```/p' "$root"/"docs/c-programs.md" |
    sed "\$d; s/lua5.4-dqlite/$1/" >"$dir/CMakeLists.txt" && rm -rf "$dir/build" &&
    env -u PKG_CONFIG_PATH CFLAGS="$2" cmake -S "$dir" -B "$dir/build" -DCMAKE_PREFIX_PATH="$prefix" &&
    cmake --build "$dir/build" && cp "$dir/build/app" "$scratch/cmade"
}

# hosted PROGRAM: runs the quick start in it, with none of our files within reach
hosted() (
  mkdir -p "$scratch/elsewhere" && cd "$scratch/elsewhere" || return
  says_hello env LUA_PATH= LUA_CPATH= timeout $((60 * ${TEST_TIMEOUT_SCALE:-1})) "$scratch/$1" "$scratch/quickstart.lua"
)

hosted_with_node() (
  unset DQLITE_ADDRESS
  hosted "$@"
)

# loads_bytecode COMMAND...: true if the interpreter that the command starts compiles no later module
loads_bytecode() {
  "$@" -e 'local core = require "dqlite.util.native".load "dqlite.core"
    local load_bytecode, used, missed = core.load_bytecode, 0, ""
    function core.load_bytecode(compiler, path, file)
      local chunk = load_bytecode(compiler, path, file)
      if chunk then used = used + 1 else missed = missed .. " " .. file end
      return chunk
    end
    require "dqlite"
    assert(not package.searchpath or used > 0 and missed == "", missed)'
}

in_checkout() (
  eval "$(run_make env "$lua" -s)" && "$@"
)

# Whatever the umask is, everybody can read the bytecode, and only its owner can change it.
protects_bytecode() (
  umask "$1" && run_make install "$lua" PREFIX="$prefix" &&
    ! find "$prefix" -path '*/bytecode*' ! -perm 644 ! -perm 755 | grep .
)

same_version() {
  [ "$(PKG_CONFIG_PATH=$prefix/lib/pkgconfig pkg-config --modversion "$1")" = \
    "$(installed "$lua" "$prefix" "$lua" -e 'print(require "dqlite"._VERSION)')" ]
}

staged_package() {
  local pc=$stage/opt/lib/pkgconfig/$lua-dqlite.pc
  cat "$pc"
  grep -qx 'prefix=/opt' "$pc" && ! grep -rF "$stage" "$stage"
}

# runs_alone DIR PREFIX: installs with this PREFIX, which stands for DIR, and runs the command there
# without any variable
runs_alone() {
  run_make install "$lua" PREFIX="$2" STATIC= | grep -F "LUA_CPATH='$1/lib/lua/" &&
    (cd / && env -i "$1/bin/luadqlite" --cluster "$DQLITE_ADDRESS" status)
}

# as_sudo: lets root build in a directory of another user, and fail
as_sudo() {
  [ "$(id -u)" -eq 0 ] || return 0
  install -d -o 54321 "$scratch/user"
  ! run_make install "$lua" BUILD="$scratch/user/build" CFLAGS=--invalid PREFIX="$prefix" &&
    [ -e "$scratch/user/build/$lua/compile" ] && ! find "$scratch/user" -user 0 | grep .
}

for _ in {1..5}; do step 'building for two Luas at once' build_both; done
plant
step 'make install' run_make install "$lua" PREFIX="$prefix"
cp "$scratch/log" "$scratch/said"
step 'it says how C programs find it' grep -F "PKG_CONFIG_PATH='$prefix/lib/pkgconfig'" "$scratch/said"
step 'the quick start' quick_start "$lua" "$prefix"
step 'it loads bytecode' loads_bytecode installed "$lua" "$prefix" "$lua"
step 'so does the checkout' loads_bytecode in_checkout "$lua"
for mask in 000 077; do step "its permissions with the umask $mask" protects_bytecode $mask; done
step 'with the embedded node' quick_start_with_node "$lua" "$prefix"
step 'the command' shows_node "$lua" "$prefix"
step 'with TLS' requires "$lua" "$prefix" dqlite.tls_core
step 'exported symbols' exports "$prefix/lib/lua/$(version_of "$lua")/dqlite"
step 'pkg-config has the version' same_version "$lua-dqlite"
step 'a program in C' compile "$lua-dqlite"
step 'the quick start in it' hosted "$lua-dqlite"
step 'a program in C with a node' compile "$lua-dqlite-node" -DNODE
step 'the quick start in it' hosted_with_node "$lua-dqlite-node"
step 'a program in C with TLS' compile "$lua-dqlite-tls" -DTLS
step 'the quick start in it' hosted "$lua-dqlite-tls"
step 'a program in C with both' compile "$lua-dqlite-node $lua-dqlite-tls" -DNODE -DTLS
step 'the same with CMake' with_cmake "$lua-dqlite-node $lua-dqlite-tls" '-DNODE -DTLS'
step 'the quick start in it' hosted_with_node cmade
step "installing and uninstalling for $other changes nothing" leaves_alone of_both
for header in lz4frame.h openssl/ssl.h; do
  step "without $header, an upgrade is refused" leaves_alone fails_with 'cannot be built' install_without $header
done
step 'Lua files of another version are told' fails_with 'are version 99.0, but the C module dqlite.core' \
  installed "$lua" "$prefix" "$lua" -e 'require "dqlite.util.native".VERSION = "99.0"; require "dqlite"'
step 'a C module for another Lua' mix
step 'is told' fails_with 'was it built for another Lua?' requires "$lua" "$mixed" dqlite
step 'make uninstall' run_make uninstall "$lua" PREFIX="$prefix"
step 'what others have is left, and nothing else' only_others_are_left

# shellcheck disable=SC2088 # make expands the tilde
step 'the command in a home directory' runs_alone "$HOME/R&D lab" '~/R&D lab'
step 'sudo leaves no files of root' as_sudo
step 'a missing compiler is named' fails_with 'apk add build-base' run_make all "$lua" CC=missing
step 'missing headers are named' fails_with 'brew install pkgconf lua' \
  run_make all "$lua" LUA_INCDIR=/missing

step 'make install with DESTDIR' run_make install "$lua" PREFIX=/opt DESTDIR="$stage"
step 'the quick start' quick_start "$lua" "$stage/opt"
step 'pkg-config knows nothing of DESTDIR' staged_package
step 'make uninstall' run_make uninstall "$lua" PREFIX=/opt DESTDIR="$stage"
step 'nothing is left' nothing_left "$stage"
finish
