# A substitute for Debian's source package of libdqlite, for checks that use no network. Its build
# copies the system's library. deb.sh builds the real package.
# shellcheck disable=SC2154

# publish VERSION: makes $scratch/mirror a mirror with only this version, unsigned and expired
publish() (
  local index=dists/forky/main/source/Sources
  rm -rf "$scratch/mirror" && mkdir -p "$scratch"/mirror/{dqlite/debian/source,${index%/*}} &&
    cd "$scratch/mirror" && touch dqlite/README &&
    tar czf "dqlite_$1.orig.tar.gz" dqlite/README && cd dqlite/debian || exit
  echo '3.0 (quilt)' >source/format
  echo 'License: LGPL-3' >copyright
  printf 'Source: dqlite\nMaintainer: x <x@x>\n\nPackage: libdqlite0\nArchitecture: any\n' >control
  printf 'dqlite (%s-1) forky; urgency=low\n\n  * x\n\n -- x <x@x>  %s\n' "$1" "$(date -R)" >changelog
  printf 'build:\n\tinstall -Dt .libs %s\n\tinstall -Dt include %s\n' \
    "$(pkg-config --variable=libdir dqlite)/libdqlite.so.0" /usr/include/dqlite.h >rules
  cd ../.. && dpkg-source --build dqlite && dpkg-scansources . >$index || exit
  printf '%s\n' 'Codename: forky' 'Components: main' 'Date: Sat, 01 Jan 2000 00:00:00 UTC' \
    'Valid-Until: Sun, 02 Jan 2000 00:00:00 UTC' SHA256: \
    " $(sha256sum <$index | cut -c -64) $(wc -c <$index) main/source/Sources" >dists/forky/Release
)

# pin VERSION: publishes it, and makes the tree in the current directory use it
pin() {
  export DEBIAN_MIRROR=file:$scratch/mirror
  chmod 755 "$scratch" # apt reads it as an unprivileged user
  publish "$1" && (cd "$scratch/mirror" && sha256sum dqlite_*) >tools/libdqlite.sha256
}
