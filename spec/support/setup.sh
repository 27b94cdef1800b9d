#!/usr/bin/env bash
# setup.sh [GROUP...]: installs the packages of .ci/packages that are missing, of all groups or of
# those that are named there. If nothing is missing, it prints nothing and needs no root. For a
# user, it prints the commands of apt-get, and runs only these through sudo.
#
# For `make demo`, `make test` and `make libdqlite`, it leaves out what the distribution does not
# offer. tools/requirements.sh then decides whether they can do without it.
set -eu
cd "$(dirname "$0")/../.."

# wanted GROUP...: prints the packages of these groups, or of all groups
wanted() {
  local groups
  groups=$(IFS='|'; echo "$*")
  sed -nE "s/^([a-z0-9][a-z0-9.+|-]*) +# ([a-z]+, )*(${groups:-[a-z]+})(, [a-z]+)*: .*/\1/p" \
    .ci/packages
}

has_compiler() {
  tools/compiler.sh check 2>/dev/null
}

# compiler_groups GROUP...: prints the further groups that these need on this system. A compiler that
# is there need not be a package. Debian's Clang has its sanitizers in a separate one.
compiler_groups() {
  [[ " $* " == *' build '* ]] || return 0
  command -v cc >/dev/null || echo cc
  has_compiler || echo compiler
  [[ " $* " == *' test '* ]] || return 0
  has_compiler && [[ $(tools/compiler.sh) != *clang-22 ]] || echo sanitizers
}

installed() {
  dpkg-query -W -f '${db:Status-Status} ${Package}\n' | sed -n 's/^installed //p'
}

# missing: of the packages in its input, prints those that are not installed. Of a|b, one is enough.
missing() {
  local there package
  there=$(installed)
  while read -r package; do
    grep -qxF "${package//|/$'\n'}" <<<"$there" || echo "$package"
  done
}

# offered: of the packages in its input, prints those that apt can download. If that is not even
# true of dpkg, apt has no lists yet, and it prints all.
offered() {
  local packages known package
  packages=$(cat)
  [ -n "$packages" ] || return 0
  known=$(apt-cache madison dpkg ${packages//|/ } | awk '/Packages$/ { print $1 }')
  grep -qx dpkg <<<"$known" || { echo "$packages"; return; }
  for package in $packages; do
    ! grep -qxF "${package//|/$'\n'}" <<<"$known" || echo "$package"
  done
}

# find_missing FILTER: sets $missing, and ends the script if there is nothing to install
find_missing() {
  missing=$(missing <<<"$list" | $1 | paste -sd,)
  [ -n "$missing" ] || exit 0
}

quietly() {
  local log
  log=$("$@" 2>&1) || { echo "$log" >&2; exit 1; }
}

[[ "$* " =~ ^((build|test|libdqlite)\ )+$ ]] && filter='offered' || filter='cat'
list=$(wanted "$@" $(compiler_groups "$@"))
if [ -z "$list" ]; then
  echo "setup: no package in .ci/packages for: $*" >&2
  exit 1
fi
if ! command -v apt-get >/dev/null; then
  [ $filter = offered ] ||
    echo "setup: this system has no apt. Install what .ci/packages lists for the groups: ${*:-all of them}" >&2
  exit 0
fi
# The compiler may be newer than apt's lists, and nothing can be built without it.
if has_compiler; then find_missing $filter; else find_missing cat; fi
# Debian 12 has two packages of LuaJIT, which exclude each other. On 13, this name is virtual.
if [[ $missing == *luajit2* ]] && [ -n "$(apt-cache show libluajit2-5.1-2 2>/dev/null)" ] &&
  installed | grep -qx libluajit-5.1-2; then
  echo "setup: nginx needs a different LuaJIT package from the one installed; as root, run:" >&2
  echo "  apt-get install libluajit2-5.1-2" >&2
  echo "setup: neovim and wrk will keep working with it" >&2
  exit 1
fi
sudo=()
[ "$(id -u)" -eq 0 ] || sudo=(sudo)
update=("${sudo[@]}" apt-get update -qq)
install=("${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get satisfy -qq -y
  --no-install-recommends --no-remove -c spec/support/apt.conf)
echo "setup: packages are missing; installing them with"
echo "  ${update[*]}"
echo "  ${install[*]} '$missing'"
if [ ${#sudo[@]} -gt 0 ] && ! command -v sudo >/dev/null; then
  echo "setup: sudo is not installed: run these commands as root in $PWD, or run make with" >&2
  echo "setup: SETUP=true to use what is installed" >&2
  exit 1
fi
quietly "${update[@]}"
find_missing $filter
quietly "${install[@]}" "$missing"
