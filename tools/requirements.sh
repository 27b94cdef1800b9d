#!/usr/bin/env bash
# requirements.sh PURPOSE: fails with one list of all that this system lacks for `demo`, `test` or
# `libdqlite`. For `optional`, it prints a line `KEY NAME` for each missing part that only some suites
# need. It tries the programs and headers, so it works with any package manager.
# Run it as `make requires-PURPOSE`, which sets COMPILE, LUA and LUA_BIN.
set -u
PATH+=:/usr/sbin:/sbin
lua_name=${LUA/#lua5/Lua 5}

need() { # NAME COMMAND...
  "${@:2}" >/dev/null 2>&1 || echo "$1"
}

has_header() { # FILE [CONDITION]
  printf '#include <%s>\n#if !(%s)\n#error\n#endif\n' "$1" "${2:-1}" | eval "$COMPILE -w -E -"
}

# `make env` replaces the user's search paths, such as those of `luarocks --local`.
need_module() { # NAME MODULE
  local name="$1, for $lua_name"
  ! "$LUA_BIN" -e "require '$2'" &>/dev/null || name+=', in its default path: the specs ignore LUA_PATH and LUA_CPATH'
  need "$name" "$LUA_BIN" -E -e "require '$2'"
}

can_link() { # FLAG...
  eval "$COMPILE -w $* -xc -o /dev/null -" <<<'int main(void) { return 0; }'
}

# The specs load the modules from this directory, unless nginx is OpenResty's.
has_nginx() {
  nginx -v 2>&1 | grep openresty/ ||
    { type nginx && ls /usr/lib/nginx/modules/{ndk_http,ngx_http_lua}_module.so; }
}

for_any_build() {
  need 'a C compiler, with the headers of the C library and of Linux' has_header linux/aio_abi.h
  need 'SQLite 3.37 or newer, with its headers' has_header sqlite3.h 'SQLITE_VERSION_NUMBER >= 3037000'
  need 'libuv 1.34 or newer, with its headers' has_header uv.h 'UV_VERSION_HEX >= 0x012200'
  need pkg-config type "${PKG_CONFIG:-pkg-config}"
}

# Unlike the node, libdqlite finds these libraries through pkg-config.
for_libdqlite() {
  local name
  for name in sqlite3 libuv liblz4; do COMPILE+=" $(${PKG_CONFIG:-pkg-config} --cflags $name 2>/dev/null)"; done
  for_any_build
  need 'LZ4 1.7.1 or newer, with its headers' has_header lz4frame.h
}

for_demo() {
  for_any_build
  need "the $lua_name interpreter" "$LUA_BIN" -e ''
  need "the $lua_name headers" has_header lua.h
  need 'libdqlite 1.11.1 or newer, with its headers; `make libdqlite` builds it, given LZ4 1.7.1 or newer' \
    has_header dqlite.h 'DQLITE_VERSION_NUMBER >= 11000'
}

for_test() {
  for_demo
  need 'OpenSSL 1.1.1 or newer, with its headers' has_header openssl/opensslv.h 'OPENSSL_VERSION_NUMBER >= 0x10101000'
  need_module argparse argparse
  need_module 'busted 2.0 or newer' busted.core
  need_module 'luv 1.40 or newer' luv
  need_module CJSON cjson
  need 'the openssl command' type openssl
  need 'setpriv and setsid, from util-linux 2.33 or newer' setsid -w setpriv --pdeathsig KILL true
  need 'ps and pgrep, from procps' type ps pgrep
  need 'GNU coreutils' realpath -m .
  need 'GNU grep' grep -P . "$0"
  need 'find and cmp, from findutils and diffutils' type find cmp
  need awk type awk
}

for_optional() {
  need 'sanitizers the ASan and UBSan libraries of the compiler' can_link -fsanitize=address,undefined
  need 'abi_test the headers of libmicrohttpd' has_header microhttpd.h
  need 'abi_test the headers of LZ4' has_header lz4frame.h
  need 'luv_abi_test the headers of luv' has_header luv/lhandle.h
  need 'nginx nginx with its Lua module, ngx_lua 0.10.23 or newer' has_nginx
  need 'nginx the headers of LuaJIT' "${PKG_CONFIG:-pkg-config}" luajit
}

[ "$1" != optional ] || { for_optional; exit; }
missing=$("for_$1")
[ -n "$missing" ] || exit 0
echo "\`make $1\` did not find the following. Install them, and run it again." >&2
sed 's/^/  * /' <<<"$missing" >&2
exit 1
