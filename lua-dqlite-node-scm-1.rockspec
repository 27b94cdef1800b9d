rockspec_format = "3.0"
package = "lua-dqlite-node"
version = "scm-1"
source = {
  url = "git+https://github.com/lua-dqlite/lua-dqlite",
}
description = {
  summary = "An embedded dqlite node, and the command luadqlite",
  detailed = [[
Runs a node of dqlite (SQLite replicated by Raft) inside a Lua process, and has the
command `luadqlite`, which runs and administers clusters. This rock contains the C
part of the module `dqlite.node`; the rock lua-dqlite contains the rest. Needs Linux,
libdqlite 1.11.1 or newer, and libuv (Debian: libdqlite-dev, libuv1-dev).]],
  homepage = "https://github.com/lua-dqlite/lua-dqlite",
  license = "MIT",
  maintainer = "lua-dqlite authors",
  labels = { "database", "sqlite", "raft", "linux" },
}
supported_platforms = { "linux" }
dependencies = {
  "lua >= 5.1, < 5.6",
  "lua-dqlite == scm",
  "argparse >= 0.7", -- of the command luadqlite
}
-- Defines DQLITE_DIR, DQLITE_INCDIR and DQLITE_LIBDIR. It does not name a header or a
-- library to look for: if libdqlite is missing, our own error says what to install.
external_dependencies = {
  DQLITE = {},
}
build = {
  type = "make",
  makefile = "src/rock.mk",
  build_target = "module",
  variables = {
    CFLAGS = "$(CFLAGS)",
    LIBFLAG = "$(LIBFLAG)",
    LUA_INCDIR = "$(LUA_INCDIR)",
    LIBDIR = "$(LIBDIR)",
    MODULE = "node_core",
    LIBRARY = "dqlite",
    OTHERS = "-lsqlite3 -luv -ldl",
    NEEDED_DIR = "$(DQLITE_DIR)",
    NEEDED_INCDIR = "$(DQLITE_INCDIR)",
    NEEDED_LIBDIR = "$(DQLITE_LIBDIR)",
    NEEDS = "lua-dqlite-node needs libdqlite 1.11.1 or newer, and libuv: install them (Debian:"
      .. " libdqlite-dev libuv1-dev), or say where they are (DQLITE_DIR=/prefix)",
    SOURCES = "src/core/addr.c src/core/buf.c src/core/frame.c src/core/ip.c src/core/message.c"
      .. " src/core/names.c src/core/refusal.c src/core/rows.c src/core/token.c src/core/value.c"
      .. " src/node/catch_up.c src/node/child.c src/node/connections.c src/node/core.c"
      .. " src/node/databases.c src/node/functions.c src/node/guard.c src/node/guests.c"
      .. " src/node/answers.c src/node/heir.c src/node/identity.c src/node/lease.c"
      .. " src/node/voter_poll.c src/node/compat/wal_index.c"
      .. " src/node/imports.c src/node/limits.c src/node/links.c src/node/loop.c src/node/node.c"
      .. " src/node/peers.c src/node/relay.c src/node/requests.c src/node/rows.c"
      .. " src/node/schema.c src/node/setting.c src/node/signal.c src/node/snapshots.c"
      .. " src/node/sockets.c src/node/spawn.c src/node/sqlite.c src/node/stand_in.c"
      .. " src/node/statements.c src/node/streams.c src/node/compat/raft_0_15.c"
      .. " src/node/storage/binding.c src/node/storage/compression.c src/node/storage/disk.c"
      .. " src/node/storage/files.c src/node/storage/log_writes.c src/node/storage/segment.c"
      .. " src/node/storage/watchdog.c",
  },
  install = { bin = { "bin/luadqlite" } },
}
