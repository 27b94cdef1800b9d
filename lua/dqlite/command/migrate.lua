--- `luadqlite migrate`: applies the schema migrations in a directory (dqlite.shared.migrate).
-- @module dqlite.command.migrate

local migrations = require "dqlite.shared.migrate"
local output = require "dqlite.command.output"

local migrate = { summary = "Apply schema migrations from numbered files." }

function migrate.define(command)
  command:argument("database", "The database name.")
  command:argument("dir", "A directory with files such as 001_notes.sql, 002_tags.sql.")
  command:epilog [[
Each file is applied only once, no matter how often or where you run this command. --timeout covers
all the files together.]]
end

function migrate.run(args, context)
  local pool, err = context:pool(args.database, { max_size = 1 })
  if not pool then return nil, err end
  context:progress "applying pending migrations"
  local version, failed = migrations.run(pool, nil, { dir = args.dir })
  pool:close()
  if not version then return nil, failed end
  context:progress()
  output.write(("%s: version %d\n"):format(args.database, version))
  return true
end

return { migrate = migrate }
