#!/usr/bin/env bash
# in_debian.sh RELEASE COMMAND...: runs a command in this source tree on another release of Debian,
# such as trixie, with an empty build directory, or with DEBIAN_BUILD in its place. The system is
# kept in ~/.cache/lua-dqlite.
set -u
cd "$(dirname "$0")/../.." || exit 1
release=$1
shift
root=${XDG_CACHE_HOME:-$HOME/.cache}/lua-dqlite/$release

# inside COMMAND...: unlike chroot, pivot_root lets the specs make namespaces of their own.
inside() {
  unshare --mount bash -euc '
    mount --bind "$0" "$0"
    mkdir -p "$0"/{src,old} build
    for dir in dev proc sys; do mount --rbind /$dir "$0/$dir"; done
    mount --bind . "$0/src"
    mount -t tmpfs none "$0/src/build"
    [ -z "${DEBIAN_BUILD:-}" ] || mount --bind "$DEBIAN_BUILD" "$0/src/build"
    cd "$0" && pivot_root . old && umount -l /old && cd /src
    unset BUILD CC TMPDIR MAKEFLAGS "${!LUA_@}"
    PATH=/usr/sbin:/usr/bin:/sbin:/bin exec "$@"' "$root" "$@"
}

. spec/support/debian.sh
set_up inside spec/support/setup.sh build node
inside "$@"
