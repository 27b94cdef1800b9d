#!/usr/bin/env bash
# release.sh TARBALL DIR: commits and tags the sources in the tarball as a release, and runs `make
# release` there, which writes to DIR/release.
. "$(dirname "$0")/steps.sh"
. "$(dirname "$0")/fake_source.sh"
readonly tarball=$1 dir=$2

commit() {
  cd "$scratch"/lua-dqlite-* && rm -f MANIFEST && pin 1.0 &&
    git init -q && git add . && git -c user.name=x -c user.email=x commit -q -m x
}

# LuaRocks is not needed. deb.sh tests the Debian packages.
release() {
  mkdir -p "$scratch/bin" && ln -sf /bin/false "$scratch/bin/luarocks" || return
  PATH=$scratch/bin:$PATH make release VERSION="$version" BUILD="$dir" DEB=no
}

tar xf "$tarball" -C "$scratch"
version=$(basename "$tarball" .tar.gz)
version=${version#lua-dqlite-}
step 'a commit' commit
step 'make release' release
step 'it includes the source of libdqlite' env -C "$dir/release" sha256sum -c "$PWD/tools/libdqlite.sha256"
step 'and the header that it is compiled with' cmp {tools,"$dir/release"}/libdqlite_exports.h
step 'and the script that compiles it' cmp {tools,"$dir/release"}/libdqlite.sh
step 'so does its tarball' tar tf "$dir/release/${tarball##*/}" --wildcards '*/libdqlite/source/*.orig.tar.gz'
step 'it has made the tag' git rev-parse --verify "refs/tags/v$version"
step 'another commit' git -c user.name=x -c user.email=x commit -q --allow-empty -m y
step 'make release refuses the tag of an earlier commit' fails_with 'another commit' release
finish
