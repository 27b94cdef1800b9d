--- `luadqlite drop`: removes a database's contents. Nodes then unload it
-- (docs/internals/unloading.md), or keep its name and one empty page.
-- @module dqlite.command.drop

local contents = require "dqlite.cluster.database"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"
local limits = require "dqlite.shared.limits"
local node_status = require "dqlite.cluster.node_status"
local output = require "dqlite.command.output"

local drop = { summary = "Remove a database." }

function drop.define(command)
  command:argument("database", "The database name.")
  command:epilog [[
Removes all tables immediately, without asking for confirmation. Only a backup can bring them back:
   luadqlite backup shop shop.db]]
end

local function clear(conn)
  local cleared, err = contents.clear(conn)
  if not cleared then return nil, err end
  conn:execute "PRAGMA application_id = 0"
  return conn:execute "PRAGMA user_version = 0"
end

-- Unless a node unloads the database, it frees its memory only in a checkpoint, which is triggered
-- by 1000 changed pages. A dropped database gets no more writes, so this script forces a checkpoint
-- by creating and dropping tables of that size in total. Each fits in the quota's reserve.
local FILL = "BEGIN IMMEDIATE; CREATE TABLE dqlite_filler AS SELECT zeroblob(840000);"
  .. limits.with_reserve "DROP TABLE dqlite_filler; COMMIT;"
local FORCE_CHECKPOINT = "PRAGMA secure_delete = ON;" .. FILL:rep(5) .. "VACUUM"
local LARGE_BYTES = 10e6

-- Shrinks the emptied database. Errors are ignored: with libdqlite 1.13 to 1.18.1, VACUUM fails and
-- the empty pages remain.
local function release_memory(conn, size)
  if conn:execute "VACUUM" and size > LARGE_BYTES then conn:script(FORCE_CHECKPOINT) end
end

-- Returns the size, or fails if there is nothing to drop. An interrupted drop leaves free pages.
local function measure(conn)
  local size, err = contents.size(conn)
  if size ~= contents.BLANK_BYTES then return size, err end
  local exists, failed = conn:fetchval("SELECT " .. contents.EXISTS)
  if exists == 1 then return size end
  return nil, failed or handshake.missing(conn.database)
end

-- A guarded leader would replicate the VACUUM. Before libdqlite 1.15, "shop" can open "shop_prod".
local UNGUARDED = "nothing was changed, because %s is not guarded, and removing a database can"
  .. " damage such a node or its other databases. Use DROP TABLE for the tables you no longer need"

function drop.run(args, context)
  local unguarded, failed = node_status.find_unguarded(context:cluster())
  if unguarded == nil then return nil, failed end
  if unguarded then return nil, UNGUARDED:format(errors.visible(unguarded)) end
  local conn, err = context:cluster():connect { database = args.database, create = true }
  if not conn then return nil, err end
  local size, done
  size, err = measure(conn)
  if not size then return nil, err end
  context:progress "removing the tables"
  done, err = conn:script "PRAGMA foreign_keys = OFF; PRAGMA secure_delete = OFF"
  if done then done, err = conn:transaction(clear) end
  if not done then return nil, err end
  release_memory(conn, size)
  conn:close()
  context:progress()
  output.write(("%s: dropped, %s\n"):format(errors.visible(args.database),
    core.format_size(size)))
  return true
end

return { drop = drop }
