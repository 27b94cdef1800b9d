#!/usr/bin/env bash
# run.sh RELEASE: builds the last release and this tree on that release of Debian, and runs rolling.lua.
# Then the last release gets the private copy too, and shares a cluster whose tenants come and go.
# `make libdqlite` runs in a copy of the tree, so other suites keep their library.
set -eu
cd "$(dirname "$0")/../../.."
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 143' HUP INT TERM

readonly last_release=515a6f02
git archive --prefix=earlier/ $last_release | tar -xC "$dir"
for name in private system; do tar -xC "$dir" -f "$(tools/dist.sh "$dir/$name.tar.gz")"; done
DEBIAN_BUILD=$dir CFLAGS=-O0 LUA=lua5.4 LIBDQLITE='' spec/support/in_debian.sh "$1" bash -ec '
  cd build/private && make libdqlite
  for name in earlier private system; do make -C ../$name -j "$(nproc)" all spec-modules >/dev/null; done
  eval "$(make -s env)"
  lua5.4 spec/faults/upgrade/rolling.lua /src/build/{earlier,system,private}
  cp -a libdqlite ../earlier && make -C ../earlier -j "$(nproc)" all >/dev/null
  MIXED=/src/build/earlier SCALE=6 lua5.4 spec/support/run_specs.lua spec/live/node/tenants_spec.lua'
