--- Inserts rows for a restore, including rows with more columns than a statement can have
-- parameters.
-- @module dqlite.cluster.bulk_insert

local math, table, unpack, ipairs = math, table, table.unpack or unpack, ipairs

local MAX_PARAMS = 255 -- per statement, in libdqlite before 1.12

-- Returns an INSERT statement. `texts` lists the positions of text values that are sent as blobs.
local function statement(target, width, texts)
  local values = {}
  for i = 1, width do values[i] = "?" end
  for _, i in ipairs(texts) do values[i] = "CAST(? AS TEXT)" end
  return ("INSERT INTO %s VALUES (%s)"):format(target, table.concat(values, ", "))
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
  local done, err = conn:execute(("INSERT INTO %s SELECT * FROM %s WHERE %s"):format(target,
    table.concat(parts, ", "), table.concat(conditions, " AND ")))
  for _, name in ipairs(parts) do conn:execute("DROP TABLE temp." .. name) end
  return done, err
end

--- Inserts rows.
-- @tparam table conn must be in a transaction, which fails if any statement fails
-- @tparam string target the table name, followed by its columns in parentheses
-- @tparam table rows a non-empty list of rows, each a list of values
-- @tparam table texts the positions of blobs that must be cast to text
return function(conn, target, rows, texts)
  if #rows[1] > MAX_PARAMS then return insert_wide(conn, target, rows, texts) end
  return conn:executemany(statement(target, #rows[1], texts), rows)
end
