#!/usr/bin/env bash
# language_server.sh ARGUMENT...: runs lua-language-server. Debian has no package of it, so if it is not
# in PATH, micromamba installs conda-forge's build in ~/.cache/lua-dqlite. SETUP=true installs nothing.
set -eu
readonly version=3.17 # the findings vary between versions
readonly prefix=${XDG_CACHE_HOME:-$HOME/.cache}/lua-dqlite/lua-language-server-$version
PATH+=:$prefix/bin

has() { # PROGRAM
  command -v "$1" >/dev/null
}

# Several suites may start at once.
install() (
  mkdir -p "${prefix%/*}"
  exec 3>"$prefix.lock"
  flock 3
  has lua-language-server ||
    timeout 240 micromamba create -qy -p "$prefix" --override-channels -c conda-forge \
      lua-language-server=$version >&2
)

if ! has lua-language-server && has micromamba && [ "${SETUP:-}" != true ]; then install || true; fi
if ! has lua-language-server; then
  echo "lua-language-server is missing. Put version $version in PATH (https://luals.github.io)," >&2
  echo 'or install micromamba, with which `make lint` fetches it from conda-forge.' >&2
  exit 1
fi
exec lua-language-server "$@"
