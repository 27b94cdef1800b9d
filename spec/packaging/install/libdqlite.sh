#!/usr/bin/env bash
# libdqlite.sh: checks `make libdqlite`, and which library each kind of installation then loads.
. "$(dirname "$0")/steps.sh"
. "$(dirname "$0")/fake_source.sh"
readonly lua=lua5.4 cflags=-O0 prefix=$scratch/prefix source=$scratch/source
readonly copy=lib/lua/5.4/dqlite/libdqlite
. "$(dirname "$0")/rocks.sh"
unset BUILD PREFIX DESTDIR LIBDQLITE LD_LIBRARY_PATH DQLITE_LIBS DQLITE_CFLAGS DQLITE_ADDRESS
export LUA=$lua CFLAGS=$cflags SETUP=true
system=$(pkg-config --variable=libdir dqlite)

# loads DIRECTORY FILE: true if the program or module finds libdqlite there
loads() {
  local found
  found=$(ldd "$2" | awk '$1 ~ /^libdqlite/ { print $3 }')
  echo "$found"
  [ "$(dirname "$found")" -ef "$1" ]
}

node_in() {
  echo "$1/${copy%/*}/node_core.so"
}

# with NAME=VALUE COMMAND...
with() (
  export "${1?}" && "${@:2}"
)

is_private() {
  ! find "$prefix" -name 'libdqlite.so*' ! -path "$prefix/$copy/*" -o -name dqlite.pc | grep . &&
    ! grep -rF "$source" "$prefix" && grep LGPL "$prefix/$copy/copyright"
}

links_program() {
  ${CC:-cc} -DNODE -o "$scratch/host" spec/packaging/install/host.c \
    $(PKG_CONFIG_PATH=$prefix/lib/pkgconfig pkg-config --cflags --libs $lua-dqlite-node) &&
    loads "$prefix/$copy" "$scratch/host"
}

builds_from_tarball() {
  tar -xC "$scratch" -f "$(tools/dist.sh "$scratch/other.tar.gz")" &&
    make -C "$scratch/other" libdqlite DEBIAN_MIRROR=file:/none
}

tar -xC "$scratch" -f "$("$root/tools/dist.sh" "$source.tar.gz")" && cd "$source" && rm -rf libdqlite || exit 1
step 'a pinned version' pin 1.0
step 'other targets cannot share the command' fails_with 'separate command' make libdqlite install
step 'a misspelled LIBDQLITE' fails_with 'must be "system"' make LIBDQLITE=sytsem
step 'make libdqlite' make libdqlite
# The fake source cannot run a node.
cp "$system/libdqlite.so.0" "$(tools/libdqlite.sh path)"
step 'a tarball needs no mirror' builds_from_tarball
rm -r "$scratch"/other/libdqlite/1.0-* && echo >>"$scratch/other/libdqlite/source/dqlite_1.0.orig.tar.gz"
step 'its source is verified, too' fails_with 'wrong checksum' "$scratch/other/tools/libdqlite.sh" build

step 'make clean' make clean
step 'make install' make -j 2 install PREFIX="$prefix"
step 'the tree loads the copy' loads build/$lua/dqlite/{libdqlite,node_core.so}
step 'the installed node loads its own' loads "$prefix/$copy" "$(node_in "$prefix")"
step 'and runs' quick_start $lua "$prefix"
step 'so does a program in C' links_program
step 'the copy is private, and has its license' is_private
step 'LD_LIBRARY_PATH takes precedence' with LD_LIBRARY_PATH="$system" loads "$system" "$(node_in "$prefix")"
step 'a tree without the copy does not replace it' \
  fails_with LIBDQLITE=system make -C "$scratch/other" install PREFIX="$prefix"
cp -a "$prefix" "$scratch/moved"
step 'make uninstall' make uninstall PREFIX="$scratch/moved"
step 'nothing is left' nothing_left "$scratch/moved"

step 'LIBDQLITE=system' make -j 2 install PREFIX="$prefix" LIBDQLITE=system
step "the tree loads the system's library" loads "$system" build/$lua/dqlite/node_core.so
step 'so does the installed node' loads "$system" "$(node_in "$prefix")"
step 'its copy is gone' test ! -e "$prefix/$copy"
step 'make libdqlite in a tree that is built' make libdqlite
step 'the tree loads the copy again' loads build/$lua/dqlite/{libdqlite,node_core.so}

step 'luarocks make' build . "$scratch/rocks" lua-dqlite-node --deps-mode=none
step 'the rock loads its own copy' loads "$scratch/rocks/$copy" "$(node_in "$scratch/rocks")"
step 'luarocks remove' rocks "$scratch/rocks" remove lua-dqlite-node
step 'nothing is left' nothing_left "$scratch/rocks"
finish
