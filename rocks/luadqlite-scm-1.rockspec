rockspec_format = "3.0"
package = "luadqlite"
version = "scm-1"
source = {
  url = "git+https://github.com/lua-dqlite/lua-dqlite",
}
description = {
  summary = "A command-line tool for dqlite clusters",
  detailed = [[
The `luadqlite` command runs SQL, takes backups and administers a dqlite cluster
(SQLite replicated by Raft). To run a node or restore a backup, also install
lua-dqlite-node. For TLS, install lua-dqlite-tls.]],
  homepage = "https://github.com/lua-dqlite/lua-dqlite",
  license = "MIT",
  maintainer = "lua-dqlite authors",
  labels = { "database", "sqlite", "raft", "commandline" },
}
dependencies = {
  "lua >= 5.1, < 5.6",
  "lua-dqlite == scm",
  "argparse >= 0.7",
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
    PACKAGE = "command",
    MODULE = "terminal_core",
  },
  -- Before version 2.34, glibc has dlopen in a separate library.
  platforms = { linux = { variables = { OTHERS = "-ldl" } } },
  install = { bin = { "bin/luadqlite" } },
}
