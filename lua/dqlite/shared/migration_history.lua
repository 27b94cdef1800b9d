--- Compares a program's migrations (dqlite.shared.migration_list) with those that a database has
-- recorded in the table `dqlite_migrations`.
--
-- `PRAGMA user_version` counts the applied migrations. Version 2.0.0 maintains only that count, so
-- it can be ahead of the table. It is behind after an import from `sqlite3 .dump`, which omits it.
-- @module dqlite.shared.migration_history

local core = require "dqlite.core"
local errors = require "dqlite.error"
local migration_list = require "dqlite.shared.migration_list"
local options = require "dqlite.config.options"

local math, ipairs, setmetatable, sort = math, ipairs, setmetatable, table.sort
local is_before, refuse = migration_list.is_before, errors.refuse

local history = {}

local History = {}
History.__index = History

local CREATE = [[
CREATE TABLE IF NOT EXISTS main.dqlite_migrations (
  version TEXT PRIMARY KEY NOT NULL,
  name TEXT NOT NULL,
  checksum TEXT, -- NULL for a Lua function
  applied_at TEXT NOT NULL -- UTC
)]]
local EXISTS = "SELECT count(*) FROM sqlite_schema WHERE name = 'dqlite_migrations'"
local READ = [[SELECT version, name, checksum, applied_at FROM main.dqlite_migrations
ORDER BY length(version), version]]
local RECORD = [[INSERT INTO main.dqlite_migrations VALUES (?1, ?2, ?3, datetime('now'))
ON CONFLICT DO UPDATE SET name = ?2, checksum = ?3]]
-- The pool's own options must not limit or change the result.
local READ_OPTIONS = options.new { null = core.null, max_rows = 1e9, max_result_bytes = 2 ^ 28 }
local EMPTY = core.sql_checksum ""

-- ---- reading ----

local function by_version(list)
  local found = {}
  for _, each in ipairs(list) do found[each.version] = each end
  return found
end

-- Returns the entries that 2.0.0 has applied if it counts `count`, or nil if that is uncertain. It
-- ignores files such as V2__name.sql, and requires the others to be numbered 1, 2, 3 and so on.
local function match_count(list, count)
  local found = {}
  for _, each in ipairs(list) do
    if #found < count and not each.name:find "^V" then
      found[#found + 1] = each
      if each.version ~= ("%d"):format(#found) then return nil end
    end
  end
  return (#found == count or #found == #list) and found or nil
end

local function add(self, migration)
  if not self.applied[migration.version] then self.records[#self.records + 1] = migration end
  self.applied[migration.version], self.unsaved[#self.unsaved + 1] = migration, migration
  self.count = math.max(self.count, #self.records)
end

local function read_records(conn)
  local exists, err = conn:fetchval(EXISTS)
  if exists ~= 1 then return exists and {}, err end
  local records, failed = conn:fetch(READ, {}, READ_OPTIONS)
  if not records then return nil, failed end
  for _, record in ipairs(records) do
    if record.checksum == core.null then record.checksum = nil end
  end
  return records
end

--- Reads the history of a database, and adds what 2.0.0 has applied since.
-- @tparam table conn must be in a transaction
-- @tparam table list the program's migrations
-- @treturn table|nil its field `count` is the number of applied migrations, and `stored_count` is
-- `PRAGMA user_version`
-- @treturn dqlite.error|nil
function history.read(conn, list)
  local records, err = read_records(conn)
  if not records then return nil, err end
  local stored, failed = conn:fetchval "PRAGMA user_version"
  if not stored then return nil, failed end
  local self = setmetatable({
    list = list,
    known = by_version(list),
    records = records,
    applied = by_version(records),
    unsaved = {}, -- the applied migrations whose rows are missing or outdated
    has_rows = records[1] ~= nil,
    stored_count = stored,
    count = stored > #records and stored or #records,
    is_uncertain = false, -- the count includes migrations that cannot be identified
  }, History)
  if stored > #records or stored < 0 and not records[1] then
    local counted = match_count(records, stored) and match_count(list, stored)
    self.is_uncertain = not counted
    for i = #records + 1, counted and #counted or 0 do add(self, counted[i]) end
  end
  return self
end

-- ---- comparing ----

local function description_of(migration)
  local _, description = migration_list.split_name(migration.name)
  return description ~= "" and description or nil
end

local function is_intact(self, version)
  local record, migration = self.applied[version], self.known[version]
  return record and migration and record.checksum == migration.checksum
end

-- Returns what became of an applied migration: "applied", "renumbered", "edited", "replaced" or
-- "missing". The second result is the migration that it has become, or that has taken its version.
local function fate_of(self, record)
  if is_intact(self, record.version) then return "applied" end
  local current, description = self.known[record.version], description_of(record)
  local keeps_name = current and description_of(current) == description
  local has_text = record.checksum and record.checksum ~= EMPTY
  for _, other in ipairs(self.list) do
    local has_same_text = has_text and other.checksum == record.checksum
    local has_taken_name = description and not keeps_name and description_of(other) == description
    if (has_same_text or has_taken_name) and not is_intact(self, other.version) then
      return "renumbered", other
    end
  end
  return keeps_name and "edited" or current and "replaced" or "missing", current
end

local BASELINE = "a baseline (--baseline, or the option `baseline`)"

local IF_NONE = ". If none has been applied, set PRAGMA user_version = 0"

local CONFLICTS = {
  edited = "$current has changed since it was applied. Undo the edit, and put the change in a new"
    .. " migration. If the database already matches the edit, accept it with " .. BASELINE
    .. " at version $version",
  renumbered = "$current was already applied as $name. Move it back to version $version, and give"
    .. " any other migration there an unused version. If the two are unrelated, bring back $name",
  replaced = "version $version was applied as $name, but is now $current. If that is the same"
    .. " migration, undo its edit, or accept the edit with " .. BASELINE .. " at version $version."
    .. " If it is another, give it an unused version, and bring back $name",
  missing = "$name was applied, but is missing now. If it was removed, bring it back. If a newer"
    .. " version of the program applied it, use that version$option",
}

local function option_advice(self)
  if self:pending()[1] then return "" end
  return ", or set `allow_newer` (--allow-newer)"
end

local function refuse_conflict(self, record, fate, current)
  return refuse("%s", (CONFLICTS[fate]:gsub("%$(%a+)", { version = record.version,
    name = errors.visible(record.name), current = current and errors.visible(current.name),
    option = option_advice(self) })))
end

--- Returns the migrations that have not been applied, in order.
function History:pending()
  local pending = {}
  for _, migration in ipairs(self.list) do
    if not self.applied[migration.version] then pending[#pending + 1] = migration end
  end
  return pending
end

--- Returns true if the pending migrations may be applied; otherwise, nil and the error.
-- @tparam boolean allows_newer tolerate unknown migrations, provided that none is pending
function History:check(allows_newer)
  allows_newer = allows_newer and not self:pending()[1]
  for _, record in ipairs(self.records) do
    local fate, current = fate_of(self, record)
    if fate ~= "applied" and not (fate == "missing" and allows_newer) then
      return refuse_conflict(self, record, fate, current)
    end
  end
  if self.is_uncertain then
    return refuse("PRAGMA user_version is %d, but %d migrations are recorded, and the others cannot"
      .. " be matched to the files. Find out which have been applied, and record them with %s%s",
      self.stored_count, #self.records, BASELINE, self.has_rows and "" or IF_NONE)
  elseif self.count > #self.records and not allows_newer then
    return refuse("the database is at version %d, but this program knows only %d migrations: use a"
      .. " newer version of the program%s%s", self.count, #self.list, option_advice(self),
      self.has_rows and "" or ". If another tool has set PRAGMA user_version, record the applied"
      .. " migrations with " .. BASELINE .. IF_NONE)
  end
  return true
end

--- Returns the highest version that has been applied.
function History:latest()
  if self.count > #self.records then return ("%d"):format(self.count) end
  local latest = { version = "0" }
  for _, record in ipairs(self.records) do
    if is_before(latest, record) then latest = record end
  end
  return latest.version
end

--- Lists the `version`, `name`, `state` and `applied_at` of all applied and pending migrations.
function History:describe()
  local rows = {}
  for i, record in ipairs(self.records) do
    local fate = fate_of(self, record)
    rows[i] = { version = record.version, applied_at = record.applied_at,
      name = (self.known[record.version] or record).name,
      state = (fate == "applied" or fate == "missing") and fate or "changed" }
  end
  for _, migration in ipairs(self:pending()) do
    rows[#rows + 1] = { version = migration.version, name = migration.name,
      state = self.is_uncertain and "unknown" or "pending" }
  end
  sort(rows, is_before)
  return rows
end

-- ---- writing ----

-- True if there is only a count, which the migrations do not explain. It may be another tool's.
local function has_foreign_count(self)
  return not self.has_rows and self.count > #self.records
end

--- True if the table or the count is known to be outdated.
function History:needs_saving()
  return (self.unsaved[1] ~= nil or self.count ~= self.stored_count) and not has_foreign_count(self)
end

--- Writes the history, in the transaction that has read it. Returns itself, or nil and the error.
-- @tparam table conn
-- @tparam[opt] table migration one that this transaction has applied
function History:save(conn, migration)
  if migration then add(self, migration) end
  local done, err = conn:execute(CREATE)
  for _, each in ipairs(self.unsaved) do
    if done then
      done, err = conn:execute(RECORD, each.version, each.name, each.checksum or core.null)
    end
  end
  if done then done, err = conn:execute(("PRAGMA user_version = %d"):format(self.count)) end
  if not done then return nil, err end
  self.unsaved, self.stored_count = {}, self.count
  return self
end

-- A baseline never forgets that a migration was applied, since it could then run again.
local function check_baseline(self, last)
  for _, record in ipairs(self.records) do
    local fate, current = fate_of(self, record)
    local is_accepted = fate == "applied" or fate == "edited"
      or fate == "replaced" and current == last
    if fate == "renumbered" or not (is_accepted or is_before(last, record)) then
      return refuse_conflict(self, record, fate, current)
    end
  end
  local first = self.records[1] and self:pending()[1]
  if not (first and is_before(first, last)) then return true end
  return refuse("%s is pending, so a baseline at version %s would skip it. Apply it first, with"
    .. " any edits undone. If the database already has its changes, first set the baseline at"
    .. " version %s", errors.visible(first.name), last.version, first.version)
end

--- Counts the migrations up to a version as applied, in their present form.
-- @tparam string version
-- @treturn true|nil
-- @treturn dqlite.error|nil
function History:set_baseline(version)
  local last = self.known[version]
  if not last then return refuse("there is no migration with the version %s", version) end
  if has_foreign_count(self) then
    self.records, self.applied, self.unsaved, self.count = {}, {}, {}, 0
  end
  local is_safe, err = check_baseline(self, last)
  if not is_safe then return nil, err end
  if self.is_uncertain then self.count, self.is_uncertain = #self.records, false end
  for _, migration in ipairs(self.list) do
    if not is_before(last, migration) then add(self, migration) end
  end
  return true
end

return history
