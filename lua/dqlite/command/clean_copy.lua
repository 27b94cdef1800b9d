--- Rewrites a copy of a database without the remnants of deleted rows. Clearing its free pages
-- would not do, since reused pages have remnants too.
-- @module dqlite.command.clean_copy

local backup_files = require "dqlite.command.backup_files"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local schemas = require "dqlite.cluster.restore_schema"
local source = require "dqlite.cluster.restore_source"

local ipairs, pcall = ipairs, pcall
local expect, storage = backup_files.expect, backup_files.storage

-- Statements that follow the VACUUM if the original has this table. VACUUM omits sqlite_sequence
-- once no table uses it, and sqlite_stat4 has samples of rows that may have been deleted since.
local CORRECTIONS = {
  sqlite_sequence = {
    "CREATE TABLE clean.dqlite_restoring (id INTEGER PRIMARY KEY AUTOINCREMENT)",
    "DROP TABLE clean.dqlite_restoring",
    "REPLACE INTO clean.sqlite_sequence (rowid, name, seq) SELECT rowid, * FROM sqlite_sequence",
  },
  sqlite_stat4 = { "PRAGMA clean.secure_delete = ON", "DELETE FROM clean.sqlite_stat4" },
}
local TO_CORRECT = [[SELECT name FROM main.sqlite_schema
EXCEPT SELECT name FROM clean.sqlite_schema WHERE name = 'sqlite_sequence']]

local function run(file, text)
  local rows, err = file:select(text)
  return expect(rows, err and err.message:match ": (.*)")
end

-- SQLite keeps rowids in VACUUM INTO, but does not promise to. It would number the rows from 1.
local function compare_rowids(file, entry)
  for _, aggregate in ipairs(entry.rowid and { "min", "max" } or {}) do
    local query = ("SELECT %s(%s) FROM"):format(aggregate, entry.rowid)
    local rows =
      run(file, ("%s main.%s EXCEPT %s clean.%s"):format(query, entry.name, query, entry.name))
    expect(not rows[1], ("the rowids of %s would change"):format(errors.visible(entry.name)))
  end
end

local function vacuum_into(file, path)
  local literal = "'" .. path:gsub("^file:", "./%0"):gsub("'", "''") .. "'" -- never a URI
  local tables = expect(schemas.read(file)).tables
  run(file, "COMMIT")
  run(file, "VACUUM INTO " .. literal)
  run(file, "ATTACH " .. literal .. " AS clean")
  for _, row in ipairs(run(file, TO_CORRECT)) do
    for _, text in ipairs(CORRECTIONS[row[1]] or {}) do run(file, text) end
  end
  for _, entry in ipairs(tables) do compare_rowids(file, entry) end
end

local function rewrite(from, to, staging, extensions)
  local path = staging .. "/copy"
  expect(storage().overwrite(path, "")) -- SQLite would create it readable by everyone
  local file = expect(source.open(from, extensions))
  local ok, err = pcall(vacuum_into, file, path)
  file:close()
  expect(ok, err)
  expect(storage().overwrite(path, "")) -- syncs it, which VACUUM INTO may not do
  local size = expect(storage().size(path))
  backup_files.install(path, to)
  return size
end

-- Removes the staging directories of rewrites that were killed. One with a copy in it is locked for
-- as long as its process runs.
local function remove_abandoned(parent)
  for _, name in ipairs(core.list_files(parent) or {}) do
    local prefix = name:match "^(%.%d+)%.dqlite%-incomplete$"
    if prefix and storage().size(parent .. name .. "/copy") then
      pcall(backup_files.with_staging, parent .. prefix, function() end)
    end
  end
end

--- Writes the clean copy, atomically and durably. Several processes may write the same file.
-- @function clean_copy
-- @tparam string|int from the name or the descriptor of a file that has passed the integrity check
-- @tparam string to may be the same file
-- @tparam[opt] {string,...} extensions
-- @treturn number|nil the size in bytes
-- @treturn string|nil why nothing was written
return function(from, to, extensions)
  local parent = to:match "^.*/" or "./"
  local prefix = ("%s.%.0f"):format(parent, core.random() * 1e15)
  remove_abandoned(parent)
  local ok, result = pcall(backup_files.with_staging, prefix, function(staging)
    return rewrite(from, to, staging, extensions)
  end)
  if ok then return result end
  return nil, errors.describe(result)
end
