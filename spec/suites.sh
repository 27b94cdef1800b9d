#!/usr/bin/env bash
# suites.sh TARGET: runs the suites of a target of the Makefile, several at a time.
# The last line is `N passed, N failed`. These variables choose what runs:
#
#   LUA=luajit         this Lua alone, instead of Lua 5.4 and LuaJIT
#   DQLITE_LOOP=luv    this event loop alone: blocking, luv, cqueues, host, or a module
#   EVERYWHERE=1       all specs with servers on every loop, in every Lua of the target
set -u
cd "$(dirname "$0")/.." || exit 1
build=$(realpath -m "${BUILD:-build}")
readonly target=$1 support=spec/support setup=${SETUP:-spec/support/setup.sh}
everywhere=${EVERYWHERE:-}
luas=${LUA:-lua5.4 luajit}
# Lua 5.5, if it is installed with the modules that specs need
newest=$(lua5.5 -l busted -l luv -l cqueues -l cjson -e 'print "lua5.5"' 2>/dev/null)
loops=${DQLITE_LOOP:-blocking luv${everywhere:+ cqueues host}}
at_once=4
suites=()

# suite TITLE COMMAND
suite() {
  suites+=("$1=$2")
}

# in_tree LUA COMMAND: prints the command, to be run with the modules of the tree
in_tree() {
  echo "eval \"\$(make -s env LUA=$1)\" && $2"
}

specs() { # LUA ARGUMENTS
  in_tree "$1" "$1 $support/run_specs.lua $2"
}

# A second Lua matters little to specs that wait for servers or clusters. On each loop, all specs
# run in only one Lua (spec/support/selection.lua).
is_usual() { # LUA LOOP
  case $2 in
    blocking | cqueues) [ "$1" = lua5.4 ] ;;
    luv | host) [ "$1" = luajit ] ;;
  esac
}

# on_loops FUNCTION: for each LUA LOOP; coroutines of Lua 5.1 cannot wait
on_loops() {
  local lua loop
  for loop in $loops; do
    for lua in $luas; do
      if [ "$lua" != lua5.1 ] || [ "$loop" = blocking ]; then "$1" "$lua" "$loop"; fi
    done
  done
}

# The suites -------------------------------------------------------------------

# sanitized LUA: prints a command that names the interpreter with ASan and UBSan
sanitized() {
  [ "$1" != lua5.4 ] || echo "export SANITIZED=$build/lua5.4/oom/host;"
}

# in_shares N TITLE COMMAND: makes N suites, each with a share of the files. They wait at the same
# time, and busted, which keeps everything that it has run, does not become slow.
in_shares() {
  local i
  for i in $(seq "$1"); do suite "$2, $i/$1" "export SHARE=$i/$1; $3"; done
}

unit() { # LUA
  in_shares 3 "unit, $1" "$(sanitized "$1") $(specs "$1" --run=unit)"
}

servers() { # LUA LOOP PART SHARES
  in_shares "$4" "$3, $1, $2" "export PART=$3 DQLITE_LOOP=$2; $(sanitized "$1")
    $support/with_servers.sh bash -c '$(specs "$1" --run=live)'"
}

# `make test` runs each spec once, so a second loop runs only those that need coroutines.
live() { # LUA LOOP
  if [ "$target $2" = 'test luv' ] && [ -z "$everywhere${LUA:-}${DQLITE_LOOP:-}" ]; then
    servers "$1" "$2" coroutines 1
    return
  fi
  if [ -n "$everywhere" ] || is_usual "$1" "$2"; then servers "$1" "$2" clusters 3; fi
  servers "$1" "$2" servers 3
}

live_if_usual() { # LUA LOOP
  if is_usual "$1" "$2"; then live "$1" "$2"; fi
}

# Runs in the Lua that does not run the live specs on that loop.
hostile() { # LUA LOOP
  if [ -z "$everywhere${DQLITE_LOOP:-}" ] && is_usual "$1" "$2"; then return; fi
  suite "hostile, $1, $2" "export DQLITE_LOOP=$2; $(specs "$1" --run=hostile)"
}

nginx() {
  in_shares 2 nginx "$(specs lua5.4 --run=nginx)"
}

names() {
  suite 'host names' \
    "$(in_tree lua5.4 "$support/with_network.sh lua5.4 $support/run_specs.lua --run=names")"
}

# Memory runs out at every request for more, or at every OOM_STRIDE-th.
oom() { # LUA
  local options=detect_leaks=1:malloc_context_size=4:quarantine_size_mb=16
  suite "oom, $1" "make -j 2 oom-host LUA=$1 &&
    export ASAN_OPTIONS=$options UBSAN_OPTIONS=print_stacktrace=1 &&
    $(in_tree "$1" "$build/$1/oom/host spec/faults/oom/run.lua")"
}

# memcheck sees nothing inside the whole pages that LuaJIT's allocator takes. The host of oom
# allocates each block with malloc.
valgrind() { # LUA SPEC...
  local interpreter=$1 build_host=:
  if [ "$1" = luajit ]; then
    interpreter=$build/luajit/oom/host build_host='make -j 2 oom-host LUA=luajit'
  fi
  suite "valgrind, $1" "$build_host && $(in_tree "$1" "JIT=off valgrind --quiet --error-exitcode=9 \
    --leak-check=full --show-leak-kinds=definite --errors-for-leak-kinds=definite \
    $interpreter $support/run_specs.lua ${*:2}")"
}

# Specs of the C parts of the binding
binding=$(printf 'spec/unit/%s_spec.lua ' vectors wire values params scan call rows_reading \
  result session nudge blocking blocking_stream finalizer raw_session_outcome row_types_limit \
  session_request_last)

# The modules are those of another Lua; those of 5.1 and LuaJIT are compatible.
swapped() { # LUA OTHER
  suite "binding of $2 in $1" \
    "$(in_tree "$1" "LUA_CPATH='$build/$2/?.so;;' $1 $support/run_specs.lua $binding")"
}

harmful() {
  suite 'harmful to nodes' "$(specs lua5.4 --run=harmful)"
}

# Crashes, disk errors and damaged files. SEED, ROUNDS and FLIPS select the random part.
crash() {
  in_shares 3 'crashes and disks' \
    "$(in_tree lua5.4 "$support/with_network.sh lua5.4 $support/run_specs.lua --run=crash")"
}

schedules() {
  local lua=${LUA:-lua5.4}
  suite 'schedules of a pool' "$(in_tree "$lua" "$lua -e \
    'require \"spec.support.pool_schedule\".run_many(${SEED:-1}, ${SCHEDULES:-10000})'")"
}

# Faults in the nodes of a cluster, and in apps. SEED determines their sequence.
chaos() { # LUA SECONDS
  local kind history seed=${SEED:-$(date +%s)}
  mkdir -p "$build/chaos"
  for kind in nodes apps; do
    history=$build/chaos/$seed-$1-$kind.txt
    suite "chaos of $kind, $1, $2 s" "$(in_tree "$1" \
      "$1 spec/faults/chaos/run.lua $kind $2 $history $seed &&
        $1 spec/faults/chaos/check.lua $history")"
  done
}

# Locks and dictionaries while leaders fail.
shared() { # LUA SECONDS
  suite "chaos of locks, $1, $2 s" "$(in_tree "$1" "$1 spec/faults/chaos/shared.lua $2")"
}

# Programs that host Lua: gcc and clang, and the first under valgrind.
c_hosts() {
  local lua
  local gcc="make -C examples/c_host LUA=lua5.4 WERROR=-Werror CC=${CC:-cc} BUILD=$build"
  local clang="make -C examples/c_host LUA=lua5.4 WERROR=-Werror CC=clang BUILD=$build/clang-host"
  for lua in $luas; do
    make preload-test LUA="$lua" || exit 1
    suite "libluadqlite.a, $lua" "$build/$lua/spec/packaging/host/preload_test"
  done
  $gcc all && $clang all || exit 1
  suite 'C hosts, valgrind' "$gcc valgrind"
  suite 'C hosts' "$gcc check"
  suite 'C hosts, clang' "$clang check"
}

in_go() {
  "$setup" go || exit 1
  suite 'apps in Go' "export BUILD=$build; make $build/go_app &&
    $(specs lua5.4 spec/live/go/app_spec.lua)"
}

lint() {
  local passed='echo 1 passed, 0 failed' rockspec # a suite without this line has failed
  suite luacheck "luacheck -q lua library spec bench examples .luacheckrc .busted config.ld && $passed"
  # SC2046 warns about words that are meant to be split.
  suite shellcheck "shellcheck -x -P SCRIPTDIR -S warning -s bash -e SC2046 \
    .ci/run $(find bench spec examples -name '*.sh' -printf '%p ') && $passed"
  suite clang-format "clang-format --dry-run -Werror \
    $(find src bench spec examples -name '*.[ch]' -printf '%p ') && $passed"
  suite 'clang, luajit' "make -k CC=clang BUILD=$build/clang LUA=luajit all && $passed"
  if command -v lua-language-server >/dev/null; then
    suite 'definitions for editors' "make library && lua-language-server --check=build/library &&
      lua-language-server --check=examples && $passed"
  else
    suite 'definitions for editors' "make library && $passed"
    echo 'lint: no lua-language-server: the definitions for editors are not checked' >&2
  fi
  suite spelling "codespell -L iif --ignore-regex '\\\\n' *.md docs lua src library bin examples && $passed"
  suite 'links and reference' "make doc && $passed"
  suite 'files in rockspecs' "lua5.4 $support/check_rockspecs.lua $(echo *.rockspec)"
  for rockspec in *.rockspec; do
    suite "${rockspec%-scm-1.rockspec}" "luarocks lint $rockspec && $passed"
  done
}

# Which lines of src/core no spec runs; spec/core/uncovered.txt has the reasons.
coverage() {
  at_once=1 build=$build/coverage
  local make="make -j 2 LUA=lua5.4 BUILD=$build"
  make+=" INSTRUMENT='-O0 --coverage' CFLAGS='-g -O0 --coverage'"
  mkdir -p "$build"
  find "$build" -name '*.gcda' -delete
  suite 'core in C' "$make test-c"
  suite 'fuzz replay' "$make fuzz-replay"
  suite unit "$make all spec-modules && export BUILD=$build && $(specs lua5.4 --run=unit)"
  suite coverage "lua5.4 spec/core/coverage.lua $build"
}

# Other machines and C libraries
cross() {
  local machine
  "$setup" cross || exit 1
  for machine in ${MACHINES:-musl arm64 armhf s390x}; do
    suite "$machine" "spec/packaging/cross/check.sh $machine ${SPECS:-$binding}"
  done
}

examples() { # LUA
  suite "examples, $1" "$(in_tree "$1" "$support/run_examples.sh $1")"
}

# README.md, and the pages of the handbook that have code
pages() {
  local page
  for page in README.md $(grep -lE '^( *```|    )' docs/*.md); do
    suite "$page" "$support/run_page.sh $page"
  done
}

# each FUNCTION ARGUMENT...: for each Lua
each() {
  local lua
  for lua in $luas; do "$1" "$lua" "${@:2}"; done
}

# The most important suites. Those that wait longest come first. LuaJIT runs those of nginx and of
# luv, so the ones without a server run in the first Lua only.
most() {
  names
  nginx
  on_loops live_if_usual
  unit "${luas%% *}"
  suite 'core in C' 'make -j 2 test-c'
}

# The targets ------------------------------------------------------------------

choose() {
  case $target in
    test)
      at_once=6
      most
      DQLITE_LOOP=${loops##* } hostile "${luas%% *}" "${loops##* }"
      ;;
    test-all)
      most
      on_loops hostile
      luas=${luas#"${luas%% *}"} each unit
      servers luajit cqueues servers 2
      harmful
      crash
      chaos lua5.4 15
      shared lua5.4 16
      schedules
      export OOM_STRIDE=3
      each oom
      valgrind lua5.4 "$binding"
      for lua in lua5.1 $newest; do
        make -j 2 LUA="$lua" all spec-modules || exit 1
        unit "$lua"
      done
      suite 'C hosts' 'make c-hosts'
      in_go
      suite 'fuzz replay' 'make fuzz-replay'
      ;;
    test-long)
      at_once=1
      suite 'scanner, 2,000,000' "make $build/sanitize/spec/core/sqlite_test &&
        $build/sanitize/spec/core/sqlite_test 2000000 ${SEED:-1}"
      suite 'core in C, clang' "make test-c CC=clang BUILD=$build/clang"
      suite 'two states, tsan' "make -C examples/c_host LUA=lua5.4 BUILD=$build tsan"
      suite valgrind 'make valgrind'
      suite coverage 'make coverage'
      suite oom 'make oom'
      suite crashes "make test-crash ROUNDS=500 FLIPS=200 SEED=${SEED:-1}"
      suite hostile 'make test-hostile EVERYWHERE=1'
      suite 'hostile, TLS' 'DQLITE_TLS=1 make test-hostile DQLITE_LOOP=blocking'
      suite 'host names, TLS' 'make test-names EVERYWHERE=1'
      suite cross 'make check-cross'
      suite 'live, in great numbers' \
        'ROWS=1000000 QUERIES=200000 FAILOVERS=5 make test-live EVERYWHERE=1'
      suite 'other Luas' 'make test-luas EVERYWHERE=1'
      ;;
    test-unit) each unit ;;
    test-live)
      [ -z "${DQLITE_SERVERS:-}" ] || at_once=1
      on_loops live
      ;;
    test-nginx) nginx ;;
    test-names) names ;;
    test-harmful) harmful ;;
    test-crash) crash ;;
    test-hostile) on_loops hostile ;;
    test-luas)
      luas=${LUA:-$newest lua5.3 lua5.2 lua5.1}
      for lua in lua5.1 $luas; do make -j 2 LUA="$lua" all spec-modules || exit 1; done
      each unit
      on_loops live
      swapped lua5.1 luajit
      swapped luajit lua5.1
      if [ -n "$everywhere" ]; then
        on_loops hostile
        each oom
        each valgrind "$binding"
      fi
      ;;
    test-schedules) schedules ;;
    chaos)
      chaos "${LUA:-lua5.4}" "${CHAOS_S:-60}"
      shared "${LUA:-lua5.4}" "${CHAOS_S:-60}"
      ;;
    oom) each oom ;;
    valgrind) each valgrind spec/unit ;;
    valgrind-binding) each valgrind "$binding" ;;
    c-hosts) c_hosts ;;
    coverage) coverage ;;
    check-cross) cross ;;
    examples) each examples; pages ;;
    lint) lint ;;
    *) echo "suites: no target is called $target" >&2; exit 1 ;;
  esac
}

if [ "$target" = lint ]; then
  "$setup" build test lint || exit 1
else
  make built || exit 1
fi
choose
exec "$support/run_suites.sh" -j "$at_once" "${suites[@]}"
