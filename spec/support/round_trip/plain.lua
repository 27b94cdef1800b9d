--- Plain SQLite: runs statements on a file, and describes everything that a query can see in it.
local node_core = require "dqlite.node_core"

local plain = {}

local Plain = {}
Plain.__index = Plain

local VALUES = {
  null = { "NULL" },
  blob = function(bytes) return { "blob " .. #bytes .. ":" .. bytes } end,
  real = function(number) return { ("real %.17g"):format(number) } end,
  int64 = function(digits) return { digits } end,
}

function plain.quote(name)
  return '"' .. name:gsub('"', '""') .. '"'
end

--- Opens an existing file, or ":memory:". Foreign keys are enforced, as on a node.
function plain.open(path)
  local self = setmetatable({ file = assert(node_core.sqlite_file(path, "", true)) }, Plain)
  assert(self:run "PRAGMA foreign_keys = ON")
  assert(self:run "PRAGMA synchronous = OFF")
  return self
end

function Plain:close()
  self.file:close()
end

--- Returns the ordinary rows of a statement and those with a NUL in a text, or nil and a message.
function Plain:run(sql)
  local begun, message = self.file:query(sql)
  if not begun then return nil, message end
  return self.file:rows(math.huge, VALUES)
end

--- Returns one column of a result, by default the first. It is empty if the query fails.
function Plain:list(sql, column)
  local list = {}
  for i, row in ipairs(self:run(sql) or {}) do list[i] = row[column or 1] end
  return list
end

--- Returns true if SQLite was compiled with an option, such as "ENABLE_FTS5".
function plain.has_option(name)
  local self = plain.open ":memory:"
  local is_used = self:list(("SELECT sqlite_compileoption_used('%s')"):format(name))[1] == 1
  self:close()
  return is_used
end

--- Returns true if ADD COLUMN has left values in a STRICT table that no INSERT could store.
function plain.violates_types(path)
  local self, findings = plain.open(path), ""
  for _, name in ipairs(self:list "SELECT name FROM sqlite_schema WHERE sql GLOB '*STRICT*'") do
    local check = ("PRAGMA quick_check(%s)"):format(plain.quote(name))
    findings = findings .. table.concat(self:list(check))
  end
  self:close()
  return findings:find "non%-%u+ value in" ~= nil
end

-- ---- describing a database ----

local function format_row(row)
  for i, value in ipairs(row) do
    local kind = type(value)
    row[i] = kind == "table" and value[1] or kind == "string" and "text " .. #value .. ":" .. value
      or (value % 1 == 0 and "%d" or "%.17g"):format(value)
  end
  return table.concat(row, ", ")
end

local function format_result(self, sql)
  local rows, odd = self:run(sql)
  if not rows then return "an error" end
  for i, row in ipairs(rows) do rows[i] = format_row(row) end
  for _, each in ipairs(odd) do
    rows[#rows + 1] = format_row(each[1]) .. " with text at " .. table.concat(each[2], " ")
  end
  table.sort(rows)
  local result = table.concat(rows, "\n")
  -- A view of a dropped table named dbstat reads SQLite's own, and a restore moves pages.
  return result:find "text 4:leaf" and "page statistics" or result
end

-- SQLite writes the name of a shadow table in single quotes, but in double quotes after a rename.
local SCHEMA = [[SELECT type, name, tbl_name,
  replace(sql, printf('CREATE TABLE %Q', name), printf('CREATE TABLE "%w"', name))
FROM sqlite_schema WHERE name NOT IN ('sqlite_sequence', 'sqlite_stat4')]]
-- Some builds of SQLite keep samples in sqlite_stat4, which a restore leaves out.
local OBJECTS = "SELECT name, sql FROM sqlite_schema WHERE sql > '' AND name <> 'sqlite_stat4'"
local DATABASE_QUERIES = { SCHEMA, "PRAGMA user_version", "PRAGMA application_id" }

-- The queries for the tables and views whose SQL matches a pattern. @ stands for the name.
local QUERIES = {
  ["^CREATE TABLE"] = { "SELECT * FROM @", "SELECT rowid, oid, _rowid_, * FROM @" },
  ["^CREATE VI"] = { "SELECT * FROM @" },
  ["USING fts"] = { "SELECT rowid FROM @ WHERE @ MATCH 'red'",
    "SELECT rowid, * FROM @ WHERE @ MATCH 'gr* OR running'",
    [[SELECT rowid FROM @ WHERE @ MATCH '"red green"']] },
  ["USING fts[34]"] = { "SELECT docid, offsets(@), matchinfo(@) FROM @ WHERE @ MATCH 'green'" },
  ["USING fts5"] = { "SELECT rowid, rank FROM @ WHERE @ MATCH 'green'" },
  ["USING rtree"] = { "SELECT * FROM @ WHERE a < 20 AND b > 3" },
}

-- A view of a dropped table named pragma_page_count reads SQLite's own, which a restore changes.
local function counts_pages(self, view)
  return format_result(self, "EXPLAIN QUERY PLAN SELECT * FROM " .. plain.quote(view))
    :find "pragma_page_count VIRTUAL TABLE"
end

local function describe_table(self, results, name, definition)
  if definition:find "^CREATE VIEW" and counts_pages(self, name) then return end
  for pattern, queries in pairs(QUERIES) do
    for _, query in ipairs(definition:find(pattern) and queries or {}) do
      local sql = query:gsub("@", { ["@"] = plain.quote(name) })
      results[sql] = format_result(self, sql)
    end
  end
end

--- Returns a map from queries to their results as text: schema, rows, rowids and searches.
function plain.describe(path)
  local self, results = plain.open(path), {}
  for _, sql in ipairs(DATABASE_QUERIES) do results[sql] = format_result(self, sql) end
  for _, row in ipairs((assert(self:run(OBJECTS)))) do
    describe_table(self, results, row[1], row[2])
  end
  self:close()
  return results
end

local function excerpts(wanted, found)
  local at = 1
  while wanted:byte(at) == found:byte(at) do at = at + 1 end
  local from = math.max(at - 150, 1)
  return wanted:sub(from, at + 150), found:sub(from, at + 150)
end

--- Returns how two descriptions differ, or nil. `found` may also have an empty sqlite_sequence,
-- since that table cannot be dropped.
function plain.difference(wanted, found)
  local queries = {}
  for sql in pairs(wanted) do queries[#queries + 1] = sql end
  for sql, result in pairs(found) do
    if not wanted[sql] and result ~= "" then queries[#queries + 1] = sql end
  end
  table.sort(queries)
  for _, sql in ipairs(queries) do
    if wanted[sql] ~= found[sql] then
      return ("%s\nSQLite returns:\n%q\nThe copy returns:\n%q"):format(sql,
        excerpts(wanted[sql] or "no such table", found[sql] or "no such table"))
    end
  end
end

return plain
