rockspec_format = "3.0"
package = "lua-dqlite-tls"
version = "scm-1"
source = {
  url = "git+https://github.com/lua-dqlite/lua-dqlite",
}
description = {
  summary = "TLS for the dqlite client",
  detailed = [[
Enables lua-dqlite's `tls` option on every event loop. The Lua files are in the
lua-dqlite rock. Clients in nginx do not need this, as nginx handles TLS. Requires
OpenSSL 1.1.1 or newer (Debian: libssl-dev).]],
  homepage = "https://github.com/lua-dqlite/lua-dqlite",
  license = "MIT",
  maintainer = "lua-dqlite authors",
  labels = { "database", "tls", "openssl" },
}
dependencies = {
  "lua >= 5.1, < 5.6",
  "lua-dqlite == scm",
}
-- Sets OPENSSL_DIR, OPENSSL_INCDIR and OPENSSL_LIBDIR, as for libdqlite in lua-dqlite-node.
external_dependencies = {
  OPENSSL = {},
}
build = {
  type = "make",
  makefile = "src/rock.mk",
  build_pass = false,
  variables = {
    CFLAGS = "$(CFLAGS)",
    LIBFLAG = "$(LIBFLAG)",
    LUA_INCDIR = "$(LUA_INCDIR)",
    LIBDIR = "$(LIBDIR)",
    PACKAGE = "tls",
    MODULE = "tls_core",
    LIBRARY = "ssl",
    OTHERS = "-lcrypto",
    NEEDED_DIR = "$(OPENSSL_DIR)",
    NEEDED_INCDIR = "$(OPENSSL_INCDIR)",
    NEEDED_LIBDIR = "$(OPENSSL_LIBDIR)",
    NEEDS = "lua-dqlite-tls needs OpenSSL 1.1.1 or newer: install it (Debian: libssl-dev), or say"
      .. " where it is (OPENSSL_DIR=/prefix)",
  },
}
