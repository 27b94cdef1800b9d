rockspec_format = "3.0"
package = "lua-dqlite-node"
version = "scm-1"
source = {
  url = "git+https://github.com/lua-dqlite/lua-dqlite",
}
description = {
  summary = "An embedded dqlite node",
  detailed = [[
The modules `dqlite.app` and `dqlite.node`, which run a dqlite node (SQLite
replicated by Raft) in a Lua program or for the `luadqlite node` command.
Requires Linux, libdqlite 1.11.1 or newer, SQLite, libuv and LZ4 (Debian:
libdqlite-dev, libsqlite3-dev, libuv1-dev, liblz4-dev). For production, run
`make libdqlite` first: the rock then includes a private copy of libdqlite
1.18.7 (LGPL).]],
  homepage = "https://github.com/lua-dqlite/lua-dqlite",
  license = "MIT",
  maintainer = "lua-dqlite authors",
  labels = { "database", "sqlite", "raft", "linux" },
}
supported_platforms = { "linux" }
dependencies = {
  "lua >= 5.1, < 5.6",
  "lua-dqlite == scm",
}
-- Defines DQLITE_DIR, DQLITE_INCDIR and DQLITE_LIBDIR. It does not name a header or a
-- library to look for: if libdqlite is missing, our own error says what to install.
external_dependencies = {
  DQLITE = {},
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
    LUADIR = "$(LUADIR)",
    PACKAGE = "node",
    MODULE = "node_core",
    LIBRARY = "dqlite",
    OTHERS = "-lsqlite3 -luv -llz4 -ldl",
    NEEDED_DIR = "$(DQLITE_DIR)",
    NEEDED_INCDIR = "$(DQLITE_INCDIR)",
    NEEDED_LIBDIR = "$(DQLITE_LIBDIR)",
    NEEDS = "lua-dqlite-node needs libdqlite 1.11.1 or newer, SQLite, libuv and LZ4: install them"
      .. " (Debian: libdqlite-dev libsqlite3-dev libuv1-dev liblz4-dev), or say where they are"
      .. " (DQLITE_DIR=/prefix)",
  },
}
