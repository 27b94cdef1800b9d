#!/usr/bin/env bash
# libdqlite.sh COMMAND: builds a private copy of libdqlite from Debian's unchanged source package.
# libdqlite.sha256 pins the version, and is all that authenticates the files.
#
#   fetch     downloads the source package into libdqlite/source, unless it is there. DEBIAN_MIRROR
#             replaces apt's mirrors
#   build     builds the copy, unless it is built; never uses the network
#   sources   prints the files of the source package that are present, and the header that it is
#             compiled with
#   path      prints the directory of the copy, if it is built
#   version   prints the version of the source package
set -eu
cd "$(dirname "$0")/.."
umask 022
readonly pins=$PWD/tools/libdqlite.sha256 suite=forky source_dir=libdqlite/source
readonly exports=tools/libdqlite_exports.h
files=$(awk '{ print $2 }' "$pins")
version=$(sed -n 's/.* dqlite_\(.*\)\.dsc$/\1/p' "$pins")
# A container may share this tree, and cannot use a library that was built for the host.
system=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release 2>/dev/null | tr -cd a-z)
readonly copy=libdqlite/$version-$system-$HOSTTYPE

# The URL of a mirror may contain a password.
fail() {
  printf '%s\n' "libdqlite: $1" "${@:2}" | sed -E 's|://[^/ ]*@|://|g' >&2
  exit 1
}

# need PROGRAM: ends the script unless this Debian tool is installed
need() {
  command -v "$1" >/dev/null || fail "$1 is missing. On Debian, \`make libdqlite\` installs what it" \
    "needs. On other systems, install libdqlite ${version%-*} yourself; see docs/installing.md."
}

make_scratch() {
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  trap 'exit 1' HUP INT TERM
  chmod 755 "$scratch" # apt downloads as an unprivileged user
}

package_files() {
  local file
  for file in $files; do [ ! -e "$source_dir/$file" ] || echo "$source_dir/$file"; done
}

sources() {
  package_files
  echo $exports
}

has_sources() {
  [ "$(package_files | wc -l)" -eq "$(wc -l <"$pins")" ]
}

matches_pins() ( # DIRECTORY
  cd "$1" && sha256sum --check --quiet --strict "$pins" >&2
)

verify_sources() {
  matches_pins $source_dir || fail "a file in $source_dir has the wrong checksum." \
    'Replace it, or delete it and run `make libdqlite` to download it again.'
}

# ---- downloading ----

fail_to_fetch() { # REASON
  fail "$1" 'No other version will be used. There are two other ways to get this one:' \
    "* Copy these files into $source_dir; every release tarball of lua-dqlite has them there:" \
    "$(sed 's/^/    /' <<<"$files")" \
    "* Name another mirror, such as Debian's snapshot archive at a date when $suite had this version:" \
    '    make libdqlite DEBIAN_MIRROR=URL_OF_THE_ARCHIVE/archive/debian/YYYYMMDD'
}

# configure_apt MIRROR...: keeps the system's proxies and credentials, but not its sources, lists
# and hooks. An older system may lack the key of this suite, and a snapshot's lists have expired.
configure_apt() {
  mkdir -p "$scratch"/{lists/partial,cache,empty,download}
  install -m 600 /dev/null "$scratch/sources.list"
  printf "deb-src [trusted=yes check-date=no check-valid-until=no] %s $suite main\n" "$@" \
    >"$scratch/sources.list"
  cat >"$scratch/apt.conf" <<END
#clear APT::Update;
#clear APT::Default-Release;
Dir::Etc::SourceList "$scratch/sources.list";
Dir::Etc::SourceParts "$scratch/empty";
Dir::State::Lists "$scratch/lists";
Dir::Cache "$scratch/cache";
END
}

private_apt() ( # PROGRAM ARGUMENT...
  cd "$scratch/download" && "$1" -c "$scratch/apt.conf" -qq "${@:2}" 2>>"$scratch/log"
)

explain_failed_download() { # MIRRORS
  if compgen -G "$scratch/lists/*Sources*" >/dev/null &&
    ! private_apt apt-cache showsrc dqlite | grep -qxF "Version: $version"; then
    fail_to_fetch "Debian $suite at $1 does not have dqlite $version."
  fi
  cat "$scratch/log" >&2
  fail_to_fetch "cannot download dqlite $version from $1. Check the network, and that this is a Debian mirror."
}

download() {
  local mirrors
  need apt-get
  mirrors=${DEBIAN_MIRROR:-$(tools/mirrors.sh | paste -sd ' ')}
  [ -n "$mirrors" ] || fail_to_fetch 'apt is not configured with a Debian mirror.'
  echo "Downloading Debian's source package dqlite $version."
  make_scratch
  configure_apt $mirrors
  private_apt apt-get update || : # one working mirror is enough
  private_apt apt-get source --download-only --only-source "dqlite=$version" >/dev/null ||
    explain_failed_download "$mirrors"
  matches_pins "$scratch/download" || fail_to_fetch "a file from $mirrors has the wrong checksum."
  mkdir -p $source_dir
  cp -L "$scratch"/download/* $source_dir
}

fetch() {
  if has_sources; then verify_sources; else download; fi
}

# ---- building ----

# The caller's compiler flags and make variables are not meant for this package.
compile() {
  dpkg-source --no-check --extract "$source_dir/dqlite_$version.dsc" "$scratch/dqlite" &&
    cp $exports "$scratch" &&
    env -i -C "$scratch/dqlite" PATH="$PATH" DEB_BUILD_OPTIONS="nocheck parallel=$(nproc)" \
      DEB_CPPFLAGS_APPEND="-include $scratch/${exports##*/}" \
      sh -c 'dpkg-checkbuilddeps && make -f debian/rules build'
}

build() {
  if [ -n "$(path)" ] && cmp -s $exports "$copy/${exports##*/}"; then return; fi
  has_sources || fail "the source package is not in $source_dir. \`make libdqlite\` downloads it."
  verify_sources
  need dpkg-source
  echo "Building libdqlite $version. This takes about a minute."
  make_scratch
  install -m 700 /dev/null "$scratch/probe"
  [ -x "$scratch/probe" ] || fail "programs cannot run in ${scratch%/*}. Set TMPDIR to another directory."
  compile >"$scratch/log" 2>&1 || fail 'the build failed:' "$(tail -n 30 "$scratch/log")"
  rm -rf "$copy" "$copy.new"
  install -D -m 644 -t "$copy.new" "$scratch"/dqlite/{.libs/libdqlite.so.0,include/dqlite.h} $exports
  {
    echo "This library was built from Debian's source package dqlite $version, without changes."
    echo "It was compiled with lua-dqlite's ${exports##*/}, which adds no code, but exports one more function."
    printf '%s\n\n' "Each release of lua-dqlite that uses it includes that source, in $source_dir, and that header."
    cat "$scratch/dqlite/debian/copyright"
  } >"$copy.new/copyright"
  mv "$copy.new" "$copy"
}

path() {
  [ ! -e "$copy/libdqlite.so.0" ] || echo "$copy"
}

case ${1:-} in
  fetch | build | sources | path) "$1" ;;
  version) echo "$version" ;;
  *) fail 'specify fetch, build, sources, path or version.' ;;
esac
