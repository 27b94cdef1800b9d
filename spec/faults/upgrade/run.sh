#!/usr/bin/env bash
# run.sh RELEASE: builds the last release and this tree on that release of Debian, each with the system's
# libdqlite and with the private copy. Then this tree opens what the last release has stored, replaces
# it in a running cluster, and shares with it a cluster whose tenants come and go.
# `make libdqlite` runs in copies of the tree, so other suites keep their library.
set -eu
cd "$(dirname "$0")/../../.."
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 143' HUP INT TERM

readonly release=$1 last_release=515a6f02 run_specs='lua5.4 spec/support/run_specs.lua'
export DEBIAN_BUILD=$dir CFLAGS=-O0 LUA=lua5.4 LIBDQLITE=''
for name in system private; do
  git archive --prefix=earlier-$name/ $last_release | tar -xC "$dir"
  tar -xC "$dir" -f "$(tools/dist.sh "$dir/$name.tar.gz")"
done

# Each version builds its own private copy, since they may differ in its name and in its version.
spec/support/in_debian.sh "$release" bash -ec '
  cd build
  make -C private libdqlite
  mkdir earlier-private/libdqlite && cp -a private/libdqlite/source earlier-private/libdqlite
  make -C earlier-private libdqlite
  for name in {earlier-,}{system,private}; do make -C $name -j "$(nproc)" all spec-modules >/dev/null; done
  touch built'
[ -e "$dir/built" ] || exit 0 # in_debian.sh has reported a skip

suites=()
suite() { # TITLE TREE COMMAND
  local script="cd build/$2 && eval \"\$(make -s env)\" && $3"
  suites+=("alone:$1=spec/support/in_debian.sh $release bash -c ${script@Q}")
}

for from in system private; do
  for to in system private; do
    suite "stored data, from $from to $to" $to "EARLIER=/src/build/earlier-$from \
      EARLIER_LIBDQLITE=$from OWN_LIBDQLITE=$to $run_specs spec/faults/upgrade/stored_data.lua"
  done
done
suite 'rolling upgrade' private \
  'lua5.4 spec/faults/upgrade/rolling.lua /src/build/{earlier-system,system,private}'
suite 'tenants in a mixed cluster' private \
  "MIXED=/src/build/earlier-private SCALE=6 $run_specs spec/live/node/tenants_spec.lua"
spec/support/run_suites.sh ${V:+-v} "${suites[@]}"
