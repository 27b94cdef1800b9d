rockspec_format = "3.0"
package = "lua-dqlite"
version = "scm-1"
source = {
  url = "git+https://github.com/lua-dqlite/lua-dqlite",
}
description = {
  summary = "A client for dqlite, a replicated SQLite database",
  detailed = [[
A client for dqlite (SQLite replicated by Raft), for plain scripts and for
programs with an event loop. It needs no external C library. To run a node,
also install lua-dqlite-node. The command-line tool is in the luadqlite rock.]],
  homepage = "https://github.com/lua-dqlite/lua-dqlite",
  license = "MIT",
  maintainer = "lua-dqlite authors",
  labels = { "database", "sqlite", "raft", "openresty" },
}
dependencies = {
  "lua >= 5.1, < 5.6",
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
    ROCK_DIR = "$(PREFIX)",
    PACKAGE = "client",
    MODULE = "core",
  },
  -- FreeBSD, and glibc before 2.34, have these functions in separate libraries.
  platforms = {
    freebsd = { variables = { OTHERS = "-lpthread" } },
    linux = { variables = { OTHERS = "-lpthread -ldl" } },
  },
  -- the handbook, its examples, and the generator of editor definitions, which reads config.ld
  copy_directories = { "docs", "examples", "library" },
  -- When copy_directories is set, LuaRocks does not install these automatically.
  install = { conf = { "LICENSE", "config.ld" } },
}
-- The specs need busted and luv. As test_dependencies, LuaRocks would download them even where the
-- system's packages provide them.
test = {
  type = "command",
  script = "spec/support/launch.lua",
  flags = { "--client-rock" },
}
