#!/usr/bin/env bash
# busted.sh LUA INTERPRETER PATH CPATH [--client-rock] ARGUMENT...: builds and starts what the specs
# among busted's arguments need, and runs busted. It installs nothing. The first four arguments describe
# the Lua of the caller, launch.lua. --client-rock tests only the client, with that Lua.
set -uo pipefail
unset CDPATH
cd "$(dirname "$0")/../.." || exit 1
. spec/support/environment.sh
caller=$1 caller_bin=$2 caller_path=$3 caller_cpath=$4
shift 4
arguments=() roots=() target=all

fail() {
  echo "$1" >&2
  exit 1
}

# The build has a directory of its own, in which the specs find no modules of the node or of TLS.
select_client_rock() {
  local version=${caller#lua} headers
  local luarocks=(luarocks --lua-dir="${caller_bin%/*/*}" --lua-version="${version/jit/5.1}")
  headers=$("${luarocks[@]}" config variables.LUA_INCDIR) && export LUA_INCDIR=$headers
  # The user's variables come last here, since they may be meant for another version of Lua.
  caller_path="$("${luarocks[@]}" path --lr-path);;$caller_path"
  caller_cpath="$("${luarocks[@]}" path --lr-cpath);;$caller_cpath"
  export LUA=$caller LUA_BIN=$caller_bin BUILD=${BUILD:-build}/client-rock
  target=client
} 2>/dev/null

parse_arguments() {
  while [ $# -gt 0 ]; do
    case $1 in
      --client-rock) select_client_rock ;;
      --lua) shift && LUA=$1 ;; # busted would change the interpreter, but not the build
      --lua=*) LUA=${1#*=} ;;
      -C | --directory) shift ;; # this script has already changed to it
      --directory=*) ;;
      --filter | --filter-out) arguments+=("${@:1:2}") && shift ;; # a pattern may look like a path
      *) arguments+=("$1") && [ -e "$1" ] && roots+=("$(realpath --relative-to=. "$1")") ;;
    esac
    shift
  done
}

# preferred COLUMN DEFAULT: prints the Lua (2) or the loop (3) that most files of the plan prefer
preferred() {
  awk -v column="$1" -v best="$2" '
    { files[$column] += NF - 4 }
    END { for (name in files) if (files[name] > most) { best = name; most = files[name] }; print best }
  ' <<<"$plan"
}

# The caller may have found busted and luv in a tree of LuaRocks.
set_search_paths() {
  local variables
  variables=$(make -s env) && eval "$variables" || exit 1
  [ "$LUA" != "$caller" ] || LUA_PATH="${LUA_PATH%;}$caller_path;;" LUA_CPATH="${LUA_CPATH%;}$caller_cpath;;"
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
  [[ $folders == ?(unit) ]] || purpose=live
  [[ $folders != *nginx* ]] || purpose=nginx
  [[ $target = all || $purpose = unit ]] || fail '`luarocks test` runs only unit specs. Use `busted FILE`.'
  require $purpose
  build "$LUA" $target spec-modules
  [ $purpose = unit ] || { build lua5.4 all spec-modules && provide_lua54; } # for the nodes
  [ $purpose != nginx ] || build luajit all spec-modules
}

command -v make >/dev/null || fail 'The specs need GNU make. Install it, and run them again.'
parse_arguments "$@"
plan=$(find "${roots[@]:-spec/unit}" -name '*_spec.lua' | sed -n 's|^\./||; \|^spec/.*/|p' |
  "$caller_bin" -e 'dofile "spec/support/selection.lua".print_suites("own", "own", "")') || exit 1
folders=$(cut -d ' ' -f 1 <<<"$plan" | sort -u)
[[ $folders != *unit* ]] || DQLITE_LOOP=blocking # unit specs choose their loops themselves
export LUA=${LUA:-$(preferred 2 lua5.4)} DQLITE_LOOP=${DQLITE_LOOP:-$(preferred 3 blocking)}
export ONLY_SERVER=${ONLY_SERVER-ours}
set_search_paths
prepare
# In this order, the servers start inside the network.
wrappers=$(for folder in $folders; do wrapper_of "$folder"; done | sort -u)
# By itself, busted would continue with the next example after Ctrl-C. This shell ends at once, or when
# the caller does, and takes busted with it.
exec setpriv --pdeathsig KILL bash -c 'setpriv --pdeathsig KILL "$@" <&0 & wait $!' - \
  $wrappers "$(make -s interpreter)" spec/support/run_specs.lua "${arguments[@]}"
