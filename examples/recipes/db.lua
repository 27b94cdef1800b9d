-- The pool that all recipes share. These are the addresses from docs/getting-started.md.
local nodes = { "127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003" }
local pool, err = require "dqlite".create_pool(nodes, { database = "shop" })
return assert(pool, tostring(err)):strict() -- its methods raise errors that nginx can log
