#!/usr/bin/env bash
# release.sh VERSION DIR: tags a committed version, and builds its tarball, rockspecs and source
# rocks in DIR, from where `luarocks install --server=DIR` installs them. On Debian it also builds
# the packages, unless DEB is "no". The source of libdqlite goes into the tarball, and beside
# the packages, as its license requires. It publishes nothing, but prints the remaining steps.
set -eu
version=$1 tag=v$1 dir=$(realpath -m "$2")
cd "$(dirname "$0")/.."

fail() {
  echo "release: $*" >&2
  exit 1
}

[ -n "$version" ] || fail 'specify the version: make release VERSION=1.2.3'
grep -qF "VERSION \"$version\"" src/lua/version.h || fail 'src/lua/version.h has a different version'
grep -qE "^## ${version//./\\.} - [0-9]" CHANGELOG.md ||
  fail "CHANGELOG.md has no heading for $version with a date"
[[ $(head -n 1 debian/changelog) == *"($version)"* ]] ||
  fail 'debian/changelog has a different version'
git rev-parse HEAD >/dev/null || fail 'a release must be built in a git clone'
[ -z "$(git status --porcelain)" ] || fail 'there are uncommitted changes'
tools/libdqlite.sh fetch
git rev-parse -q --verify "refs/tags/$tag" >/dev/null || git tag "$tag"
[ "$(git rev-parse -q --verify "$tag^{commit}")" = "$(git rev-parse HEAD)" ] ||
  fail "the tag $tag already points to another commit"

rm -rf "$dir"
tools/dist.sh "$dir/lua-dqlite-$version.tar.gz"
cp $(tools/libdqlite.sh sources) "$dir"
# A rock with sources is a zip file of them and the rockspec. The manifest lists the rocks for
# LuaRocks, which is not needed to make either.
echo 'commands, modules, repository = {}, {}, {}' >"$dir/manifest"
for template in {.,rocks}/*-scm-1.rockspec; do
  name=$(basename "$template" -scm-1.rockspec)
  rock=$dir/$name-$version-1
  sed "s/scm/$version/; s/^  url = .*/&\n  tag = \"$tag\",/" "$template" >"$rock.rockspec"
  git archive --format=zip --add-file="$rock.rockspec" --prefix=lua-dqlite/ -o "$rock.src.rock" "$tag"
  echo "repository['$name'] = { ['$version-1'] = { { arch = 'src' } } }" >>"$dir/manifest"
done
for lua in 5.{1..5}; do cp "$dir/manifest" "$dir/manifest-$lua"; done

if [ "${DEB:-}" = no ] || [ ! -f /etc/debian_version ]; then
  echo 'Skipping the Debian packages.'
else
  make -s deb BUILD="$(dirname "$dir")" >/dev/null
  cp "$dir"/../deb/*.deb "$dir"
fi

url=$(sed -n 's/^  url = "git+\(.*\)",/\1/p' lua-dqlite-scm-1.rockspec)
cat <<END

The release is in $dir. To install the client from there (see also docs/installing.md):
  luarocks --lua-version=5.4 install --only-server=$dir --local lua-dqlite
To publish it:
  1. git push $url $tag
  2. Upload lua-dqlite-$version.tar.gz and any .deb files there, with the section from CHANGELOG.md.
     The LGPL requires that the files dqlite_* and libdqlite* accompany the .deb files.
  3. luarocks upload lua-dqlite-$version-1.rockspec, then the other three.
END
