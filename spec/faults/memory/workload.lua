--- Writes for full_cluster_spec.lua, and the model of what they have stored. Rows are written in
-- batches of one transaction each, and a rewrite raises the version of whole batches.
local assert = require "luassert"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"

local Workload = {}
Workload.__index = Workload

local TABLE = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, version, body)"
local INSERT = [[WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?2)
  INSERT INTO t SELECT ?1 * 1000000 + i, 0, randomblob(?3) FROM n]]
local IN_BATCHES = " WHERE id >= ?1 * 1000000 AND id < (?2 + 1) * 1000000"
local REWRITE = "UPDATE t SET version = version + 1, body = randomblob(length(body))" .. IN_BATCHES
local SCRAMBLE = [[UPDATE t SET body = randomblob(length(body))
  WHERE id IN (SELECT id FROM t LIMIT (SELECT round(count(*) * ?) FROM t))]]
local SUMMARY = "SELECT id / 1000000 AS batch, count(*) AS n, avg(version) AS version FROM t"
  .. " GROUP BY 1"

local function is_refusal(err)
  return (err.name == "SQLITE_FULL" or err.name == "SQLITE_TOOBIG") and not err.ambiguous
end

local function read_batches(database)
  local batches = {}
  for _, row in ipairs(eventually("a read", function() return database.pool:fetch(SUMMARY) end)) do
    batches[row.batch] = { n = row.n, version = row.version }
  end
  return batches
end

-- Runs a write, after which the database has these `batches`. Returns the error of a refusal. After
-- an election, the write must have been applied completely or not at all.
local function write(database, batches, ...)
  local done, err = database.pool:execute(...)
  if not done and is_refusal(err) then return err end
  assert(done or err.ambiguous or err.retryable, tostring(err))
  if not done then
    eventually("a barrier", function() return database.pool:execute "DELETE FROM t WHERE 0" end)
  end
  if done or err.ambiguous and pcall(assert.same, batches, read_batches(database)) then
    database.batches = batches
  end
end

-- Returns a copy of a database's batches in which a range is replaced by `fn(batch)`.
local function changed(database, first, last, fn)
  local batches = {}
  for number, batch in pairs(database.batches) do batches[number] = batch end
  for number = first, last do batches[number] = fn(batches[number]) end
  return batches
end

--- Creates a database. Returns the error of a refusal.
function Workload:add_database()
  local name = "db" .. #self.created + 1
  local pool = assert(dqlite.create_pool(self.addresses,
    patient { database = name, min_size = 0, max_size = 1 }))
  local err = eventually("a table", function()
    local done, failed = pool:execute(TABLE)
    return done or is_refusal(failed) and failed, failed
  end)
  if err.message then return pool:close() and err end
  local database = { name = name, pool = pool, batches = {}, last = 0 }
  self.created[#self.created + 1], self.databases[#self.databases + 1] = database, database
end

--- Takes the newest database out of `databases`, and returns it. It is still verified.
function Workload:set_aside()
  return table.remove(self.databases)
end

--- Returns the database with the most data.
function Workload:largest()
  local largest, most = nil, -1
  for _, database in ipairs(self.created) do
    local bytes = eventually("a read", function()
      return database.pool:fetchval "SELECT total(length(body)) FROM t"
    end)
    if bytes > most then largest, most = database, bytes end
  end
  return largest
end

--- Inserts a batch of about `bytes`. Returns the error of a refusal.
function Workload.insert(_, database, bytes, row_bytes)
  local number, n = database.last + 1, math.ceil(bytes / row_bytes)
  database.last = number
  local batches = changed(database, number, number, function() return { n = n, version = 0 } end)
  return write(database, batches, INSERT, { number, n, row_bytes })
end

--- Runs a statement that changes no row. Returns the error of a refusal.
function Workload.maintain(_, database, sql)
  return write(database, database.batches, sql)
end

--- Rewrites a range of batches. Returns the error of a refusal.
function Workload.rewrite(_, database, first, last)
  return write(database, changed(database, first, last, function(batch)
    return batch and { n = batch.n, version = batch.version + 1 }
  end), REWRITE, { first, last })
end

--- Rewrites a share of the rows, and keeps their versions. Returns the error of a refusal.
function Workload.scramble(_, database, share)
  return write(database, database.batches, SCRAMBLE, share)
end

--- Deletes a batch, and follows the advice to do that in smaller transactions.
function Workload.delete(_, database, number)
  local limit = 1e6
  eventually("a batch is deleted", function()
    local done, err = database.pool:execute(
      "DELETE FROM t WHERE id IN (SELECT id FROM t" .. IN_BATCHES .. " LIMIT ?3)",
      { number, number, limit })
    if err and is_refusal(err) then
      assert.matches("delete in batches", err.message)
      limit = math.ceil(math.min(limit, database.batches[number].n) / 2)
    end
    return done and done.rows_affected == 0, err
  end)
  database.batches[number] = nil
end

--- Stores a key in a dictionary of the first database. Returns the error of a refusal.
function Workload:set_key(bytes)
  local number = #self.keys + 1
  local done, err = self.databases[1].pool:dict "keys":set("k" .. number, ("v"):rep(bytes))
  self.keys[number] = done and bytes or is_refusal(err) and "refused" or "unknown"
  return not done and is_refusal(err) and err or nil
end

--- Asserts that exactly the confirmed writes are stored.
function Workload:verify()
  for _, database in ipairs(self.created) do
    assert.same(database.batches, read_batches(database), database.name)
  end
  local dict = self.databases[1].pool:dict "keys"
  for number, bytes in ipairs(self.keys) do
    local value, err = dict:get("k" .. number)
    if bytes ~= "unknown" then assert.equal(bytes, value and #value or err or "refused") end
  end
end

function Workload:close()
  for _, database in ipairs(self.created) do database.pool:close(0) end
end

return function(addresses)
  return setmetatable({ addresses = addresses, databases = {}, created = {}, keys = {} }, Workload)
end
