#!/usr/bin/env bash
# upgrade.sh TARBALL RELEASE: upgrades trees that have the rocks of 1.1.0, from the sources and from
# the directory that `make release` has made, as docs/upgrading.md describes.
. "$(dirname "$0")/steps.sh"
readonly lua=lua5.4 cflags=-O0 tarball=$1 release=$2
readonly earlier=$scratch/lua-dqlite-1.1.0 tree=$scratch/tree
. "$(dirname "$0")/rocks.sh"
source=$scratch/$(basename "$tarball" .tar.gz)

if ! pack_earlier "$earlier.tar.gz"; then
  echo 'SKIP the upgrade from 1.1.0, which needs the Git history'
  finish
  exit
fi

# install_earlier INSTALL FROM: INSTALL is `build` or `install_released`
install_earlier() {
  rm -rf "$tree"
  step 'argparse' install_argparse "$tree"
  for rock in lua-dqlite{,-node,-tls}; do step "$1 $rock 1.1.0" "$1" "$2" "$tree" "$rock"; done
}

# upgrade INSTALL FROM
upgrade() {
  for rock in lua-dqlite{,-node,-tls} luadqlite; do step "$1 $rock" "$1" "$2" "$tree" "$rock"; done
  step 'only the new Lua files remain' diff -rq -x argparse.lua "$source/lua" "$tree/share/lua/5.4"
  step 'the node' quick_start_with_node "$lua" "$tree"
  step 'the command' luadqlite "$tree" status
}

tar xf "$tarball" -C "$scratch"
tar xf "$earlier.tar.gz" -C "$scratch"
step 'a release of 1.1.0' "$(dirname "$0")/release.sh" "$earlier.tar.gz" "$scratch"
install_earlier build "$earlier"
step 'the client must come first' \
  fails_with 'starting with lua-dqlite' build "$source" "$tree" lua-dqlite-node
upgrade build "$source"
install_earlier install_released "$scratch/release"
for rock in lua-dqlite-node luadqlite; do
  step "$rock refuses a tree that still has the old client" \
    fails_with 'remove --force lua-dqlite 1.1.0-1' install_released "$release" "$tree" $rock
done
step 'luarocks remove' rocks "$tree" remove --force lua-dqlite 1.1.0-1
upgrade install_released "$release"
finish
