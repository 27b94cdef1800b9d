#!/usr/bin/env bash
# busted.sh LUA INTERPRETER PATH CPATH [--client-rock] ARGUMENT...: builds and starts what the specs
# among busted's arguments need, and runs busted. It installs nothing. The first four arguments describe
# the Lua of the caller, launch.lua. --client-rock tests only the client, with that Lua.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit 1
. spec/support/environment.sh
readonly caller=$1 caller_bin=$2 caller_path=$3 caller_cpath=$4
shift 4
arguments=() roots=() target=all

# The build has a directory of its own, in which the specs find no modules of the node or of TLS.
select_client_rock() {
  local version=${caller#lua} headers
  headers=$(luarocks --lua-dir="${caller_bin%/*/*}" --lua-version="${version/jit/5.1}" \
    config variables.LUA_INCDIR 2>/dev/null) && export LUA_INCDIR=$headers
  export LUA=$caller LUA_BIN=$caller_bin BUILD=${BUILD:-build}/client-rock
  target=client
}

parse_arguments() {
  while [ $# -gt 0 ]; do
    case $1 in
      --client-rock) select_client_rock ;;
      --lua) shift && LUA=${1##*/} ;; # busted would change the interpreter, but not the build
      --lua=*) LUA=${1##*[=/]} ;;
      -C | --directory) shift ;; # this script has already changed to it
      --directory=*) ;;
      --filter | --filter-out) arguments+=("${@:1:2}") && shift ;; # a pattern may look like a path
      *) arguments+=("$1") && [ -e "$1" ] && roots+=("$(realpath --relative-to=. "$1")") ;;
    esac
    shift
  done
}

# planned COLUMN: prints the distinct folders (1), Luas (2) or loops (3) of the selected files
planned() {
  cut -d ' ' -f "$1" <<<"$plan" | sort -u
}

# common COLUMN DEFAULT: prints the Lua or loop that all files prefer, or else the default
common() {
  local values
  values=$(planned "$1")
  if [[ -n $values && $values != *$'\n'* ]]; then echo "$values"; else echo "$2"; fi
}

# The caller may have found busted and luv in a tree of LuaRocks.
set_search_paths() {
  local variables
  variables=$(make -s env) && eval "$variables" || exit 1
  [ "$LUA" != "$caller" ] || LUA_PATH+=$caller_path LUA_CPATH+=$caller_cpath
}

# require PURPOSE: ends this script with a list of what the system lacks, without make's own complaint
require() {
  make -s "requires-$1" 2>&1 | sed '/^make.*: \*\*\* .*requires-/d' >&2 || exit 1
}

# build LUA TARGET...: the lock lets several runs start at once. Standard output belongs to busted.
build() {
  flock . make -s -j "$(spec/support/resources.sh cores)" LUA="$1" "${@:2}" |
    awk -v lua="$1" '/^  compile / && !seen++ { print "Building for " lua "." }' >&2 || exit 1
}

prepare() {
  local purpose=unit
  [[ $(planned 1) == ?(unit) ]] || purpose=live
  [[ $(planned 1) != *nginx* ]] || purpose=nginx
  require $purpose
  build "$LUA" $target spec-modules
  [ $purpose = unit ] || { build lua5.4 all spec-modules && provide_lua54; } # for the nodes
  [ $purpose != nginx ] || build luajit all spec-modules
}

command -v make >/dev/null || { echo 'The specs need GNU make. Install it, and run them again.' >&2; exit 1; }
parse_arguments "$@"
plan=$(find "${roots[@]:-spec/unit}" -name '*_spec.lua' | sed -n 's|^\./||; \|^spec/.*/|p' |
  "$caller_bin" -e 'dofile "spec/support/selection.lua".print_suites("own", "own", "")') || exit 1
[ "$(planned 1)" != unit ] || unset DQLITE_LOOP # unit specs choose their loops themselves
export LUA=${LUA:-$(common 2 lua5.4)} DQLITE_LOOP=${DQLITE_LOOP:-$(common 3 blocking)}
export ONLY_SERVER=${ONLY_SERVER-ours}
set_search_paths
prepare
# In this order, the servers start inside the network.
wrappers=$(for folder in $(planned 1); do wrapper_of "$folder"; done | sort -u)
exec $wrappers "$(make -s interpreter)" spec/support/run_specs.lua "${arguments[@]}"
