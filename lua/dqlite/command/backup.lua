--- `luadqlite backup` and `luadqlite restore`.
-- @module dqlite.command.backup

local copy = require "dqlite.command.copy"
local output = require "dqlite.command.output"

local MB = 1000 * 1000

local backup = { summary = "Copy a database into an SQLite file." }

function backup.define(command)
  command:argument("database", "Its name.")
  command:argument("file", "Where to write it. An older copy stays until the new one is verified.")
  command:epilog [[
Example:
   luadqlite backup shop /var/backups/shop.db

The cluster goes on working, and `sqlite3` opens the file. A database can have up to 2 GB.]]
end

function backup.run(args, context)
  local size, err = copy.from_cluster(context, args.database, args.file)
  if not size then return nil, err end
  context:progress()
  output.write(("%s: %.1f MB\n"):format(args.file, size / MB))
  return true
end

local restore = { summary = "Write an SQLite file into a database." }

function restore.define(command)
  command:argument("database", "A new name, or, with --replace, that of a database.")
  command:argument("file", "From `luadqlite backup`, or any other.")
  command:flag("--replace", "Replace the contents of a database that exists.")
  command:epilog [[
Examples:
   luadqlite restore old-shop /var/backups/shop.db
   luadqlite restore --replace shop /var/backups/shop.db

The file is checked first: nothing is changed if it is damaged, or has dates or booleans that one of
the nodes cannot read (see `luadqlite check --help`).

With --replace, programs see the old contents until the new ones are complete, if the file has less
than 5 MB. A larger one takes many steps: the old contents are gone at once, and the new ones come
table by table. Stop programs that write, and make a backup before.

The cluster works meanwhile, but writers wait for some seconds when a large index is made. If the
command ends before it is done, run it again: it then begins anew.]]
end

function restore.run(args, context)
  context:progress "reading the file"
  local done, err = context:cluster():restore(args.database, args.file, {
    replace = args.replace,
    progress = function(copied, size, longest)
      local outlook = longest < 1 and ""
        or (". Other writers will wait for %.0f s while an index is made"):format(longest)
      context:progress(("%.1f of %.1f MB%s"):format(copied / MB, size / MB, outlook))
    end,
  })
  if not done then return nil, err end
  context:progress()
  output.write(args.database, ": restored\n")
  return true
end

return { backup = backup, restore = restore }
