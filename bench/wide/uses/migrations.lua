-- Migrations, new and already applied.
local data = require "bench.wide.data"
local dqlite = require "dqlite"
local use = require "bench.wide.use"

local MIGRATIONS = data.list(100, function(i)
  return ("CREATE TABLE t%d %s; CREATE INDEX by_name_%d ON t%d (name)"):format(i, data.ITEM, i, i)
end)

local databases = 0

---@param server bench.wide.Server
---@param database string
---@return boolean
local function migrate(server, database)
  local pool <close> = assert(dqlite.create_pool(server.address, { database = database }))
  return assert(dqlite.migrate(pool, MIGRATIONS)) == #MIGRATIONS
end

---@type bench.wide.Side
local function migrate_with_libpq(conn)
  assert(conn:execute(("CREATE SCHEMA s%d; SET search_path = s%d; CREATE TABLE history (n INT)")
    :format(databases, databases)))
  for i, sql in ipairs(MIGRATIONS) do
    assert(conn:execute(sql .. "; INSERT INTO history VALUES (" .. i .. ")"))
  end
  assert(conn:execute "RESET search_path")
end

---@type bench.wide.Use[]
return {
  { title = "migrate, 100 new migrations", per = "migration", count = #MIGRATIONS,
    before = function() databases = databases + 1 end,
    ours = function(_, _, server) assert(migrate(server, "migrated" .. databases)) end,
    peers = { libpq = migrate_with_libpq } },
  { title = "migrate, 100 applied migrations", per = "call", count = 10,
    ours = use.each(function(_, _, server) return migrate(server, "migrated") end),
    peers = { ["our SQL"] = use.each(function(_, _, server)
      local pool <close> = assert(dqlite.create_pool(server.address, { database = "migrated" }))
      return pool:fetch "SELECT * FROM dqlite_migrations"[#MIGRATIONS]
    end) } },
}
