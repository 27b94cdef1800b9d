--- Inserts rows for a restore, including rows with more columns than a statement can have
-- parameters.
-- @module dqlite.cluster.bulk_insert

local math, table, unpack, ipairs, tostring = math, table, table.unpack or unpack, ipairs, tostring

local MAX_PARAMS = 255 -- per statement, in libdqlite before 1.12

-- The protocol cannot carry a NUL in a text, so it is escaped. A CAST from a blob would depend on
-- the encoding of the database.
local ESCAPES = { ["\0"] = "\1\3", ["\1"] = "\1\2" }
local UNESCAPE = "replace(replace(?, char(1, 3), char(0)), char(1, 2), char(1))"

local function escape(row, texts)
  local escaped = { unpack(row) }
  for _, i in ipairs(texts) do escaped[i] = tostring(row[i]):gsub("%c", ESCAPES) end
  return escaped
end

-- Returns the placeholders of a row. `texts` lists the positions of escaped texts.
local function tuple(width, texts)
  local values = {}
  for i = 1, width do values[i] = "?" end
  for _, i in ipairs(texts) do values[i] = UNESCAPE end
  return "(" .. table.concat(values, ", ") .. ")"
end

local function statement(target, width, texts)
  return ("INSERT INTO %s VALUES %s"):format(target, tuple(width, texts))
end

-- Inserts up to MAX_PARAMS columns of all rows, starting at `first`, into a new temporary table.
local function insert_part(conn, name, rows, texts, first)
  local last = math.min(first + MAX_PARAMS - 1, #rows[1])
  local columns, sets, part_texts = {}, {}, {}
  for i = first, last do columns[i - first + 1] = "c" .. i end
  for i, row in ipairs(rows) do sets[i] = { unpack(row, first, last) } end
  for _, i in ipairs(texts) do
    if i >= first and i <= last then part_texts[#part_texts + 1] = i - first + 1 end
  end
  local done, err =
    conn:execute(("CREATE TEMP TABLE %s (%s)"):format(name, table.concat(columns, ", ")))
  if not done then return nil, err end
  return conn:executemany(statement("temp." .. name, #columns, part_texts), sets)
end

-- Inserts rows wider than MAX_PARAMS by splitting them across temporary tables and joining those.
local function insert_wide(conn, target, rows, texts)
  local parts, conditions = {}, {}
  for first = 1, #rows[1], MAX_PARAMS do
    local name = "dqlite_part_" .. #parts
    local done, err = insert_part(conn, name, rows, texts, first)
    if not done then return nil, err end
    parts[#parts + 1] = name
    conditions[#parts] = name .. ".rowid = dqlite_part_0.rowid"
  end
  local done, err = conn:execute(("INSERT INTO main.%s SELECT * FROM %s WHERE %s"):format(target,
    table.concat(parts, ", "), table.concat(conditions, " AND ")))
  for _, name in ipairs(parts) do conn:execute("DROP TABLE temp." .. name) end
  return done, err
end

--- Inserts rows.
-- @tparam table conn must be in a transaction, which fails if any statement fails
-- @tparam string target the table name, followed by its columns in parentheses
-- @tparam table rows a non-empty list of rows, each a list of values
-- @tparam table texts the positions of blobs that are to be stored as text, if there is one row
local function insert(conn, target, rows, texts)
  if texts[1] then rows = { escape(rows[1], texts) } end
  if #rows[1] > MAX_PARAMS then return insert_wide(conn, target, rows, texts) end
  local i = 0
  return conn:executemany(statement(target, #rows[1], texts), function() -- a list would be copied
    i = i + 1
    return rows[i]
  end)
end

return { MAX_PARAMS = MAX_PARAMS, escape = escape, insert = insert, tuple = tuple }
