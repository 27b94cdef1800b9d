--- Writes the SQL of `restore --table`. In it, `now` is the table, and `dqlite_past` has some rows
-- of the backup, with the columns c1, c2 and so on. The functions raise a message or an error.
-- @module dqlite.command.row_plan

local contains = require "dqlite.client.statement_info".contains
local IS_FEED_TRIGGER = require "dqlite.client.statement_info".IS_FEED_TRIGGER
local errors = require "dqlite.error"
local expect = require "dqlite.command.backup_files".expect
local quote = require "dqlite".quote_name

local concat, insert = table.concat, table.insert
local error, ipairs, next, setmetatable = error, ipairs, next, setmetatable

local OBJECTS = [[SELECT name, sql FROM main.sqlite_schema
  WHERE type = ? AND tbl_name = ? COLLATE NOCASE AND NOT ]] .. IS_FEED_TRIGGER .. " ORDER BY rowid"

---@class dqlite.command.row_plan
local row_plan = {}

---@class dqlite.command.Column
---@field name string quoted
---@field title string not quoted
---@field past string its name in `dqlite_past`
---@field type string
---@field collation? string quoted, in a column of the key

---@class dqlite.command.RowPlan
---@field name string the quoted table
---@field filter string a WHERE clause that leaves out locks, or ""
---@field columns dqlite.command.Column[] those that are read from the backup
---@field keys dqlite.command.Column[]
---@field written dqlite.command.Column[] all of them, or those of --column
---@field others dqlite.command.Column[] neither in the key nor in --column
---@field is_update boolean
---@field reuses_ids boolean SQLite gives the ID of a deleted row to a new one
---@field has_conflict_clause boolean
---@field lost string? a column that only the backup has
local Plan = {}
Plan.__index = Plan

---@param name string
---@return string
local function shown(name)
  return "'" .. errors.visible(name) .. "'"
end

-- Formats each column, and joins the results. In the template, $name stands for a field.
---@param columns dqlite.command.Column[]
---@param template string
---@param separator? string
---@return string
local function join(columns, template, separator)
  local parts = {}
  for i, column in ipairs(columns) do parts[i] = template:gsub("%$(%l+)", column) end
  return concat(parts, separator or ", ")
end

-- ---- choosing the columns ----

---@param self dqlite.command.RowPlan
---@param info table a row of table_xinfo
---@param is_chosen boolean
local function add_column(self, info, is_chosen)
  local column = { name = quote(info.name), title = info.name, past = "c" .. #self.columns + 1,
    type = info.type }
  insert(self.columns, column)
  if is_chosen or not self.is_update then insert(self.written, column) end
  if not is_chosen then insert(info.pk > 0 and self.keys or self.others, column) end
end

---@param self dqlite.command.RowPlan
---@param infos table[] the table's rows of table_xinfo
---@param old table<string, string> the backup's columns, by their names in lower case
---@param wanted string[] from --column
local function add_columns(self, infos, old, wanted)
  local chosen, added = {}, nil
  for _, name in ipairs(wanted) do chosen[name:lower()] = name end
  for _, info in ipairs(infos) do
    local name = info.name:lower()
    expect(old[name] or info.pk == 0, "the backup lacks the key column " .. shown(info.name))
    if not old[name] then
      added = info.name
    elseif info.hidden == 0 then
      add_column(self, info, chosen[name] ~= nil and info.pk == 0)
      if info.pk == 0 then chosen[name] = nil end
    end
    old[name] = nil
  end
  expect(not next(chosen), ("--column %s must be in both the table and the backup, and neither"
    .. " generated nor part of the primary key"):format(shown(chosen[next(chosen)] or "")))
  if self.is_update or not next(old) then return end
  self.lost = shown(old[next(old)])
  expect(not added, ("only the backup has the column %s, and only the table has %s. Rename or drop"
    .. " the former in a copy of the backup, and restore from that")
    :format(self.lost, shown(added or "")))
end

-- The primary key can have other collations than its columns. A rowid has no index.
---@param self dqlite.command.RowPlan
---@param db table
local function add_collations(self, db)
  local collations = {}
  for _, index in ipairs(db:fetch(("PRAGMA main.index_list(%s)"):format(self.name))) do
    if index.origin == "pk" then
      for _, info in ipairs(db:fetch(("PRAGMA main.index_xinfo(%s)"):format(quote(index.name)))) do
        if info.key == 1 then collations[info.name] = info.coll end
      end
    end
  end
  for i, key in ipairs(self.keys) do
    self.keys[i].collation = quote(collations[key.title] or "BINARY")
  end
end

-- AUTOINCREMENT starts over if a table is dropped and created again. This shows only until it has
-- reached the backup's highest ID.
---@param self dqlite.command.RowPlan
---@param db table
---@param file table
---@param name string not quoted
---@return boolean
local function has_started_over(self, db, file, name)
  local highest = expect(file:select(("SELECT quote(max(%s)) FROM %s")
    :format(self.keys[1].name, self.name)))[1][1]
  return db:fetchval([[SELECT count(*) FROM main.sqlite_sequence
    WHERE name = ? COLLATE NOCASE AND seq < CAST(? AS INTEGER)]], { name, highest }) > 0
end

---@param schema table
---@param name string
---@return string
local function find_filter(schema, name)
  for _, entry in ipairs(schema.tables) do
    if entry.name:sub(2, -2):gsub('""', '"'):lower() == name:lower() then return entry.filter end
  end
  error("the backup has no ordinary table " .. shown(name), 0)
end

---@param db table a strict pool
---@param file table of dqlite.cluster.restore_source
---@param schema table that of the file, from dqlite.cluster.restore_schema
---@param args table
---@return dqlite.command.RowPlan
function row_plan.new(db, file, schema, args)
  local name, filter, old = quote(args.table), find_filter(schema, args.table), {}
  local sql = expect(db:fetchone(OBJECTS, { "table", args.table }), ("the database has no table %s."
    .. " If it was dropped, create it first"):format(shown(args.table))).sql
  local self = setmetatable({ name = name, columns = {}, keys = {}, written = {}, others = {},
    filter = filter, is_update = #args.column > 0,
    has_conflict_clause = contains(sql, "on", "conflict") }, Plan)
  local pragma = ("PRAGMA main.table_xinfo(%s)"):format(name)
  for _, row in ipairs(expect(file:select(pragma))) do old[row[2]:lower()] = row[2] end
  add_columns(self, db:fetch(pragma), old, args.column)
  expect(self.keys[1], shown(args.table) .. " has no primary key by which to recognize its rows."
    .. " Restore the backup under another name, and copy the rows with a program")
  add_collations(self, db)
  self.reuses_ids = join(self.keys, "$type"):upper() == "INTEGER"
    and (not contains(sql, "autoincrement") or has_started_over(self, db, file, args.table))
  return self
end

--- Lists the `name`, `sql` and `is_skipped` of the table's triggers, oldest first.
---@param db table a strict pool or connection
---@param args table
---@return table[]
function row_plan.triggers(db, args)
  local triggers, skipped = {}, {}
  for _, name in ipairs(args.skip_trigger) do skipped[name:lower()] = name end
  for i, row in ipairs(db:fetch(OBJECTS, { "trigger", args.table })) do
    triggers[i] = { name = row.name, sql = row.sql, is_skipped = skipped[row.name:lower()] ~= nil }
    skipped[row.name:lower()] = nil
  end
  local _, unknown = next(skipped)
  expect(not unknown, "--skip-trigger: the table has no trigger " .. shown(unknown or ""))
  return triggers
end

--- Names a row by its key, as a condition for --where.
---@param label string from `comparison`
---@return string
function Plan:describe(label)
  local form = self.keys[2] and "(%s) = (%s)" or "%s = %s"
  return errors.visible(form:format(join(self.keys, "$title"), label))
end

-- ---- statements ----

--- Returns the query for the backup.
---@param where string
---@return string
function Plan:source(where)
  return ("SELECT %s FROM %s%s (%s\n)"):format(join(self.columns, "$name"), self.name,
    self.filter == "" and " WHERE" or self.filter .. " AND", where)
end

--- Returns what precedes the following statements.
---@param tuples string the placeholders of some rows
---@return string
function Plan:with(tuples)
  return ("WITH dqlite_past (%s) AS (VALUES %s) "):format(join(self.columns, "$past"), tuples)
end

---@param self dqlite.command.RowPlan
---@return string
local function same_key(self)
  return join(self.keys, "now.$name = +dqlite_past.$past COLLATE $collation", " AND ")
end

-- Ignores collations and affinities, and tells 1 from 1.0. A chain of ANDs could be too deep.
---@param columns dqlite.command.Column[]
---@return string
local function same_values(columns)
  if not columns[1] then return "1" end
  return ("((%s) IS (%s) AND (%s) = (%s))"):format(join(columns, "+now.$name COLLATE BINARY"),
    join(columns, "+dqlite_past.$past"), join(columns, "typeof(now.$name)"),
    join(columns, "typeof(dqlite_past.$past)"))
end

--- Returns a query with one row for each in `dqlite_past`, in the same order. `label` names the
-- row. The fields `is_restored`, `is_recognized` and `lacks` are NULL if it is not in the table.
---@param lacks? string from `missing_parent`
---@return string
function Plan:comparison(lacks)
  local from = ("FROM main.%s AS now WHERE %s"):format(self.name, same_key(self))
  return ("SELECT %s AS label, %s AS has_key, (SELECT %s %s) AS is_restored,"
    .. " (SELECT %s %s) AS is_recognized, (SELECT %s %s) AS lacks FROM dqlite_past"):format(
    join(self.keys, "quote($past)", " || ', ' || "), join(self.keys, "$past NOTNULL", " AND "),
    same_values(self.written), from, same_values(self.others), from, lacks or "NULL", from)
end

--- Returns the statement that restores a row. OR ABORT keeps a constraint from deleting or skipping
-- one, but also overrides the conflict clauses in triggers, so it is used only if necessary.
---@return string
function Plan:change()
  local target = (self.has_conflict_clause and "OR ABORT %smain." or "%smain.")
    :format(self.is_update and "" or "INTO ") .. self.name
  if not self.is_update then
    return ("INSERT %s (%s) SELECT * FROM dqlite_past"):format(target, join(self.written, "$name"))
  end
  return ("UPDATE %s AS now SET %s FROM dqlite_past WHERE %s")
    :format(target, join(self.written, "$name = dqlite_past.$past"), same_key(self))
end

---@param db table
---@param reference table a row of foreign_key_list
---@return string
local function parent_column(db, reference)
  if reference.to then return reference.to end
  for _, info in ipairs(db:fetch(("PRAGMA main.table_info(%s)"):format(quote(reference.table)))) do
    if info.pk == reference.seq + 1 then return info.name end
  end
  return ""
end

--- Returns an expression for the name of a table that lacks the parent of a row, or NULL.
---@param db table a strict connection
---@return string
function Plan:missing_parent(db)
  local keys, cases, is_written = {}, { "NULL", "NULL" }, {}
  for _, column in ipairs(self.written) do is_written[column.name] = true end
  for _, each in ipairs(db:fetch(("PRAGMA main.foreign_key_list(%s)"):format(self.name))) do
    local key = keys[each.id + 1] or { parent = each.table }
    keys[each.id + 1] = key
    insert(key, { name = quote(each.from), past = quote(parent_column(db, each)) })
    key.is_written = key.is_written or is_written[quote(each.from)]
  end
  for _, key in ipairs(keys) do
    if key.is_written then
      insert(cases, ("CASE WHEN %s AND NOT EXISTS (SELECT 1 FROM main.%s AS parent WHERE %s)"
        .. " THEN '%s' END"):format(join(key, "now.$name NOTNULL", " AND "), quote(key.parent),
        join(key, "parent.$past = +now.$name", " AND "), (key.parent:gsub("'", "''"))))
    end
  end
  return "coalesce(" .. concat(cases, ", ") .. ")"
end

return row_plan
