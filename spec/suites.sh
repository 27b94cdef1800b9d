#!/usr/bin/env bash
# suites.sh NAME: runs what `make test-NAME` stands for, several suites at a time; `make test` is
# "quick". The last line is `N passed, N failed`. These variables choose what runs:
#
#   LUA=luajit         this Lua alone, where a suite runs on Lua 5.4 and LuaJIT
#   DQLITE_LOOP=luv    this event loop alone: blocking, luv, cqueues, host, or a module
#   V=1                show the whole output of each suite
#   EVERYWHERE=1       all specs with servers on every loop, in every Lua of the target
set -u
cd "$(dirname "$0")/.." || exit 1
PATH+=:/usr/sbin:/sbin # nginx is there, and a user does not have them
build=$(realpath -m "${BUILD:-build}")
readonly target=$1 support=spec/support setup=${SETUP:-spec/support/setup.sh}
everywhere=${EVERYWHERE:-}
luas=${LUA:-lua5.4 luajit}
# Lua 5.5, if it is installed with the modules that specs need
newest=$(lua5.5 -l busted -l luv -l cqueues -l cjson -e 'print "lua5.5"' 2>/dev/null)
loops=${DQLITE_LOOP:-blocking luv${everywhere:+ cqueues host}}
options=(-j 4) # of run_suites.sh
suites=()

# quietly COMMAND...: shows its output only if it fails, and ends this script then
quietly() {
  local log
  log=$("$@" 2>&1) || { printf '%s\n0 passed, 1 failed\n' "$log"; exit 1; }
}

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

files() { # FOLDER NAME...
  local name
  for name in "${@:2}"; do
    find "spec/$1" -name "${name}_spec.lua" ! -path '*/go/*' | grep . || echo "no_$name"
  done | tr '\n' ' '
}

# with_servers LUA ARGUMENTS: prints a command that runs live specs
with_servers() {
  echo "$support/with_servers.sh bash -c '$(specs "$1" "$2")'"
}

# with_network ARGUMENTS: prints a command that runs specs in a network of their own
with_network() {
  in_tree lua5.4 "$support/with_network.sh lua5.4 $support/run_specs.lua $1"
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
  [ "$1" -gt 1 ] || { suite "$2" "$3"; return; }
  for i in $(seq "$1"); do suite "$2, $i/$1" "export SHARE=$i/$1; $3"; done
}

unit() { # LUA
  in_shares 3 "unit, $1" "$(sanitized "$1") $(specs "$1" --run=unit)"
}

servers() { # LUA LOOP PART SHARES
  in_shares "$4" "$3, $1, $2" "export PART=$3 DQLITE_LOOP=$2 ONLY_SERVER=${ONLY_SERVER:-}
    $(sanitized "$1") $(with_servers "$1" --run=live)"
}

live() { # LUA LOOP
  if [ -n "$everywhere" ] || is_usual "$1" "$2"; then servers "$1" "$2" clusters 3; fi
  servers "$1" "$2" servers 3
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
  suite 'host names' "$(with_network --run=names)"
}

# Memory runs out at every request for more, or at every OOM_STRIDE-th.
oom() { # LUA
  local asan=detect_leaks=1:malloc_context_size=4:quarantine_size_mb=16
  suite "oom, $1" "make -j 2 oom-host LUA=$1 &&
    export ASAN_OPTIONS=$asan UBSAN_OPTIONS=print_stacktrace=1 &&
    $(in_tree "$1" "$build/$1/oom/host spec/faults/oom/run.lua")"
}

# memcheck sees nothing inside the whole pages that LuaJIT's allocator takes. The host of oom
# allocates each block with malloc.
valgrind() { # LUA SHARES ARGUMENTS
  local interpreter=$1
  if [ "$1" = luajit ]; then
    interpreter=$build/luajit/oom/host
    quietly make -j 2 oom-host LUA=luajit
  fi
  in_shares "$2" "valgrind, $1" "$(in_tree "$1" "JIT=off valgrind --quiet --error-exitcode=9 \
    --leak-check=full --show-leak-kinds=definite --errors-for-leak-kinds=definite \
    $interpreter $support/run_specs.lua $3")"
}

# Specs of the C parts of the binding
binding=$(files unit vectors wire values params scan call rows_reading result session filler \
  blocking blocking_stream finalizer raw_session_outcome row_types_limit session_request_last)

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
  in_shares 4 'crashes and disks' "$(with_network --run=crash)"
}

# The node with assertions, under ASan and UBSan. The interpreter is not built with these, so the
# runtime is preloaded.
sanitized_node() {
  local dir=$build/asan-node
  # UBSan's own reports would go to the stderr of a node. A trap makes ASan write one to a file.
  local flags='-g -O1 -fsanitize=address,undefined -fsanitize-undefined-trap-on-error'
  flags+=' -DDQN_ASSERTIONS'
  suite 'node under ASan and UBSan' "
    unset MAKEFLAGS # which may name another BUILD
    make BUILD=$dir CFLAGS='$flags' all spec-modules || exit
    rm -f $dir/report.*
    export BUILD=$dir ONLY_SERVER=ours LD_PRELOAD=$(${CC:-cc} -print-file-name=libasan.so)
    export ASAN_OPTIONS=detect_leaks=0:verify_asan_link_order=0:allocator_may_return_null=1
    export ASAN_OPTIONS+=:handle_sigill=2:log_path=$dir/report
    $(with_servers lua5.4 "$(files faults/harmful statements requests) \
      $(files live node_tls pool_leader write_queue)")
    status=\$?
    ! cat $dir/report.* 2>/dev/null && exit \$status"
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
    quietly make preload-test LUA="$lua"
    suite "libluadqlite.a, $lua" "$build/$lua/spec/packaging/host/preload_test"
  done
  quietly $gcc all
  quietly $clang all
  suite 'C hosts, valgrind' "$gcc valgrind"
  # The program `notes` has fixed ports and directories, and these two run at the same time.
  local isolated="$support/with_network.sh env TMPDIR=/run"
  suite 'C hosts' "$isolated $gcc check"
  suite 'C hosts, clang' "$isolated $clang check"
}

in_go() {
  "$setup" go || exit 1
  suite 'apps in Go' "export BUILD=$build; make $build/go_app &&
    $(specs lua5.4 spec/live/go/app_spec.lua)"
}

lint() {
  local passed='echo 1 passed, 0 failed' rockspec # a suite without this line has failed
  suite luacheck "luacheck -q lua library spec bench examples tools \
    .luacheckrc .busted config.ld && $passed"
  # SC2046 warns about words that are meant to be split.
  suite shellcheck "shellcheck -x -P SCRIPTDIR -S warning -s bash -e SC2046 \
    .ci/run $(find bench spec examples tools -name '*.sh' -printf '%p ') && $passed"
  suite clang-format "clang-format --dry-run -Werror \
    $(find src bench spec examples -name '*.[ch]' -printf '%p ') && $passed"
  suite 'clang, luajit' "make -k CC=clang BUILD=$build/clang LUA=luajit all && $passed"
  if command -v lua-language-server >/dev/null; then
    suite 'definitions for editors' "make library && lua-language-server --check=build/library &&
      lua-language-server --check=examples && $passed"
  else
    suite 'definitions for editors' "make library &&
      echo 'SKIP the check of the definitions: lua-language-server is not installed' && $passed"
  fi
  suite spelling "codespell -L iif --ignore-regex '\\\\n' *.md docs lua src library bin examples && $passed"
  if command -v chromedriver >/dev/null && lua5.4 -l busted -l luv -l cjson -e '' 2>/dev/null; then
    quietly make -j 2 LUA=lua5.4 all spec-modules
    suite 'links, reference, site on a phone' \
      "make doc && export BUILD=$build && $(specs lua5.4 spec/packaging/site_spec.lua)"
  else
    suite 'links and reference' "make doc &&
      echo 'SKIP the site on a phone: it needs the packages of make test-all' && $passed"
  fi
  suite 'files in rockspecs' "lua5.4 tools/check_rockspecs.lua $(echo {.,rocks}/*.rockspec)"
  for rockspec in {.,rocks}/*.rockspec; do
    suite "$(basename "$rockspec" -scm-1.rockspec)" "luarocks lint $rockspec && $passed"
  done
}

# Which lines of src/core no spec runs; spec/core/uncovered.txt has the reasons.
coverage() {
  options=(-v) build=$build/coverage
  local make="make -j 2 LUA=lua5.4 BUILD=$build"
  make+=" INSTRUMENT='-O0 --coverage' CFLAGS='-g -O0 --coverage'"
  mkdir -p "$build"
  find "$build" -name '*.gcda' -delete
  suite 'core in C' "$make run-c-tests"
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

# The code for systems other than Linux and glibc (src/core/system.h)
portable() {
  local dir=$build/portable
  suite 'compiles for musl' 'make musl-syntax'
  suite 'portable client' "
    unset MAKEFLAGS # which may name another BUILD
    make BUILD=$dir CFLAGS=-O0 CPPFLAGS=-DDQC_PORTABLE client || exit
    export ONLY_SERVER=ours
    $support/with_servers.sh bash -c '$(in_tree lua5.4 "LUA_CPATH=\"$dir/lua5.4/?.so;\$LUA_CPATH\" \
      lua5.4 $support/run_specs.lua spec/packaging/portable_spec.lua \
      $(files unit file store blocking stream) \
      $(files live connect values transaction rows pipeline pool dump)")'"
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

# What `make test` runs: every part once. The suites that take longest come first.
quick() {
  export ONLY_SERVER=ours
  options=(-j 5)
  suite 'core in C' 'make run-c-tests'
  in_shares 2 unit "$(specs lua5.4 --run=unit)"
  suite nginx "make LUA=luajit client && $(specs lua5.4 "$(files nginx pool resty calls)")"
  suite 'harmful requests' "$(specs lua5.4 "$(files faults/harmful statements requests)")"
  suite 'live, luv' "export DQLITE_LOOP=luv; $(with_servers lua5.4 "$(files live values \
    transaction rows pool shared cached_reads)")"
  suite 'node, failover' "$(with_servers lua5.4 "$(files live node_files node_limits restore \
    migrate pool_leader fast_failover)")"
  suite crash "export ROUNDS=3 SCENES='random snapshot restart'
    $(specs lua5.4 "$(files faults/crash rounds)")"
}

# What `make test-all` adds to that. The suites that take longest come first.
rest() {
  local lua
  options=(-j 6)
  export OOM_STRIDE=9
  sanitized_node
  each oom
  crash
  names
  nginx
  ONLY_SERVER=ours servers lua5.4 blocking clusters 3
  valgrind lua5.4 1 "$binding"
  suite 'C hosts' 'make test-hosts'
  ONLY_SERVER=demo servers lua5.4 blocking servers 3
  ONLY_SERVER=ours servers luajit luv servers 3
  ONLY_SERVER=ours servers luajit luv failovers 1
  ONLY_SERVER=ours servers luajit cqueues coroutines 1
  suite 'HTTP server' "export ONLY_SERVER=ours; $(with_servers luajit "$(files live http_server)")"
  on_loops hostile
  in_go
  unit luajit
  suite 'hostile scripts, ASan' \
    "export RANDOM_CALLS=6000; $(sanitized lua5.4) $(specs lua5.4 "$(files unit random_calls)")"
  suite 'harmful, continued' "$(specs lua5.4 "$(files faults/harmful memory other_cluster)")"
  chaos lua5.4 15
  shared lua5.4 16
  SCHEDULES=3000 schedules
  for lua in lua5.1 $newest; do
    quietly make -j 2 LUA="$lua" all spec-modules
    suite "unit, $lua" "$(specs "$lua" "$binding $(files unit coroutines connection transaction)")"
  done
  portable
  suite 'fuzz replay' 'make fuzz-replay'
}

# The suites whose result depends on the version of libdqlite.
node() {
  export ONLY_SERVER=ours
  suite 'bad disks' "$(with_network "$(files faults/crash disk)")"
  servers lua5.4 blocking node 4
  suite crashes "export ROUNDS=${ROUNDS:-8} FLIPS=${FLIPS:-3}
    $(with_network "$(files faults/crash rounds flips)")"
  harmful
}

# The same with assertions, on each release of Debian but this machine's, which `make test-all`
# covers.
other_servers() {
  local release own
  own=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
  options=(-v -j 2)
  for release in ${RELEASES:-bookworm trixie forky}; do
    if [ "$release" = "$own" ] && [ -z "${RELEASES:-}" ]; then continue; fi
    suite "Debian $release" \
      "CPPFLAGS=-DDQN_ASSERTIONS $support/in_debian.sh $release make test-node"
  done
}

# The Debian packages, on fresh systems under systemd
debs() {
  local release
  options=(-v -j 1)
  for release in ${RELEASES:-bookworm trixie}; do
    suite "packages, Debian $release" "spec/packaging/install/deb.sh $release"
  done
}

# Two at a time, since many specs spend their time waiting. The suites that take longest come first.
long() {
  options=(-v -j 2)
  suite valgrind 'make test-valgrind'
  suite 'other Luas' 'make test-luas EVERYWHERE=1'
  suite 'live, in great numbers' \
    'ROWS=1000000 QUERIES=200000 FAILOVERS=5 make test-live EVERYWHERE=1'
  suite crashes "make test-crash ROUNDS=500 FLIPS=200 COPIES=200 SEED=${SEED:-1} \
    TEST_TIMEOUT_SCALE=30"
  suite 'hostile, TLS' 'DQLITE_TLS=1 make test-hostile DQLITE_LOOP=blocking'
  suite 'Debian packages' 'make test-deb'
  suite cross 'make test-cross'
  suite 'scanner, 2,000,000' "make BUILD=$build $build/sanitize/spec/core/sqlite_test &&
    $build/sanitize/spec/core/sqlite_test 2000000 ${SEED:-1}"
  suite install 'make check-install EVERYWHERE=1'
  suite oom 'make test-oom'
  suite hostile 'make test-hostile EVERYWHERE=1'
  suite coverage 'make test-coverage'
  suite 'host names, TLS' 'make test-names EVERYWHERE=1'
  suite schedules 'make test-schedules'
  suite 'core in C, clang' "make run-c-tests CC=clang BUILD=$build/clang"
  suite 'two states, tsan' "make -C examples/c_host LUA=lua5.4 BUILD=$build tsan"
}

other_luas() {
  local lua
  luas=${LUA:-$newest lua5.3 lua5.2 lua5.1}
  for lua in lua5.1 $luas; do quietly make -j 2 LUA="$lua" all spec-modules; done
  each unit
  on_loops live
  swapped lua5.1 luajit
  swapped luajit lua5.1
  [ -n "$everywhere" ] || return
  on_loops hostile
  each oom
  each valgrind 1 "$binding"
}

# The targets ------------------------------------------------------------------

choose() {
  case $target in
    quick | rest | node | long | nginx | names | harmful | crash | schedules | coverage | cross | \
      portable | lint) "$target" ;;
    all)
      options=(-v)
      suites=('make test=make test' 'the rest=make test-rest')
      ;;
    servers) other_servers ;;
    deb) debs ;;
    core) suite 'core in C' 'make -j 2 run-c-tests' ;;
    unit) each unit ;;
    live)
      [ -z "${DQLITE_SERVERS:-}" ] || options=(-j 1)
      on_loops live
      ;;
    hostile) on_loops hostile ;;
    asan) sanitized_node ;;
    luas) other_luas ;;
    chaos)
      options=(-v -j 3)
      chaos "${LUA:-lua5.4}" "${CHAOS_S:-60}"
      shared "${LUA:-lua5.4}" "${CHAOS_S:-60}"
      ;;
    oom) each oom ;;
    valgrind)
      options=(-j 2)
      export TEST_TIMEOUT_SCALE=$((${TEST_TIMEOUT_SCALE:-1} * 10)) # valgrind is 30 times slower
      each valgrind 4 --run=unit
      ;;
    hosts) c_hosts ;;
    examples) each examples; pages ;;
    bench) suite benchmarks "make $build/bench/c BUILD=$build &&
      $(in_tree lua5.4 "lua5.4 bench/clients/check.lua $build")" ;;
  esac
}

# Installs and builds only what the target uses. Suites run in the background, where sudo could not
# ask for a password, so they must find their packages.
prepare() {
  case $target in
    all) "$setup" build test all go ;;
    long) "$setup" build test all install cross machines && quietly make built ;;
    servers) "$setup" servers ;;
    deb) "$setup" machines ;;
    lint) "$setup" build test lint ;;
    quick | node)
      "$setup" build "${target/quick/test}" && quietly make -j 2 LUA=lua5.4 all spec-modules
      ;;
    core | unit | hostile | harmful | asan | schedules | oom)
      "$setup" build test && quietly make built
      ;;
    rest | live | nginx | names | crash | chaos | valgrind | hosts | luas | cross | coverage | \
      portable | examples | bench)
      "$setup" build test all && quietly make built
      ;;
    *) echo "There is no suite named $target. \`make help\` lists them." >&2; false ;;
  esac
}

prepare || exit 1
choose
[ -z "${V:-}" ] || options+=(-v)
exec "$support/run_suites.sh" "${options[@]}" "${suites[@]}"
