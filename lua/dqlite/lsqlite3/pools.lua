--- The pools for one database of dqlite.lsqlite3. Objects with the same PRAGMAs share a pool, which
-- sets them on each of its connections.
-- @module dqlite.lsqlite3.pools

local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local new_pool = require "dqlite.pool".new
local pragmas = require "dqlite.lsqlite3.pragmas"

local table, ipairs, pairs, setmetatable = table, ipairs, pairs, setmetatable

-- How many of the last selected pools keep their connections even if no object uses them. Programs
-- switch a setting back and forth, and under nginx each request may open an object of its own.
local MAX_RECENT, MAX_RECENT_IN_WORKER = 1, 4

local Pools = {}
Pools.__index = Pools

-- Returns a pool like `base` that runs a list of PRAGMAs after the program's own hooks.
local function derive(base, list)
  local options = {}
  for name, value in pairs(base.options) do options[name] = value end
  local last_hook = options.setup and "setup" or "init"
  local own = options[last_hook] or function() end
  options.min_size = 0
  options[last_hook] = function(conn)
    local done, err = own(conn)
    if errors.is_failure(done, err) then return nil, err end
    return pragmas.apply(conn, list)
  end
  return new_pool(base.cluster, base.settings, options)
end

local function mark_recent(self, pool)
  local recent, limit = { pool }, pool.loop.is_per_worker and MAX_RECENT_IN_WORKER or MAX_RECENT
  for _, other in ipairs(self.recent) do
    if other ~= pool and #recent < limit then recent[#recent + 1] = other end
  end
  self.recent = recent
end

-- Closes the idle connections of unused pools. The pools themselves are left to the garbage
-- collector, because calls and transactions that began earlier may still need them.
local function trim(self)
  local is_kept = { [self.base] = true }
  for _, pool in ipairs(self.recent) do is_kept[pool] = true end
  for settings in pairs(self.users) do is_kept[settings.pool] = true end
  for _, pool in pairs(self.by_script) do
    if not is_kept[pool] then eviction.drop_all(pool) end
  end
end

local function find(self, record)
  local has_hook = self.base.options.init or self.base.options.setup -- it may change any default
  local list = pragmas.statements(record, has_hook and pragmas.NONE or pragmas.DEFAULTS)
  local script = table.concat(list, ";")
  local pool = self.by_script[script] or derive(self.base, list)
  self.by_script[script] = pool
  return pool
end

-- The PRAGMAs of one database object, and the pool that it uses.
local Settings = {}
Settings.__index = Settings

--- Records a setting, as for pragmas.with. The pool changes only with `select_pool`, so that a
-- series of PRAGMAs needs no intermediate pools.
function Settings:record(setting, result)
  self.pragmas = pragmas.with(self.pragmas, setting, result)
end

--- Switches to the pool that sets the recorded PRAGMAs.
function Settings:select_pool()
  if self.pool_pragmas == self.pragmas then return end
  local pools = self.pools
  local pool = find(pools, self.pragmas)
  pool:bind()
  if pool ~= pools.base then mark_recent(pools, pool) end
  pools.users[self] = true
  self.pool, self.pool_pragmas = pool, self.pragmas
  trim(pools)
end

--- Stops using the pool.
function Settings:close()
  if not self.pools.users[self] then return end
  self.pools.users[self] = nil
  trim(self.pools)
end

--- Returns the settings for a new database object.
function Pools:new_settings()
  return setmetatable({
    pools = self,
    pragmas = pragmas.NONE,
    pool = self.base,
    pool_pragmas = pragmas.NONE, -- those that `pool` sets
  }, Settings)
end

--- Closes all pools at once.
function Pools:close()
  for _, pool in pairs(self.by_script) do pool:close(0) end
end

return function(base)
  return setmetatable({
    base = base, -- the pool for objects without PRAGMAs
    by_script = setmetatable({ [""] = base }, { __mode = "v" }),
    users = setmetatable({}, { __mode = "k" }), -- the set of Settings that have selected a pool
    recent = {}, -- newest first
  }, Pools)
end
