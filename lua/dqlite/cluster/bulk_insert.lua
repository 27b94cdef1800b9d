--- Inserts rows for a restore, including rows with more columns than a statement can have
-- parameters.
-- @module dqlite.cluster.bulk_insert

local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local server_features = require "dqlite.client.server_features"

local math, table, unpack, ipairs, tostring = math, table, table.unpack or unpack, ipairs, tostring

local MAX_PARAMS = 255 -- per statement, in libdqlite before 1.12
local BATCH_PARAMS = 1000 -- a longer statement takes more time to compile than it saves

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

-- ---- encoded rows ----

local NONE = { rows = 0, bytes = 0 }

-- Returns the number of rows for one INSERT. executemany accepts encoded sets only for two or more.
local function batch_rows(conn, width)
  if server_features.announces_params_32bit(classes.state_of(conn)) then
    return math.max(math.floor(BATCH_PARAMS / width), 2)
  end
  return math.floor(MAX_PARAMS / width)
end

-- Inserts all full batches, or none. Returns the number of their `rows` and `bytes`. No trigger or
-- foreign key is active in a restore, so a batch has the same effect as its rows one by one.
local function insert_batches(conn, target, encoded)
  local width, done = encoded.width, { rows = 0, bytes = 0 }
  local rows = batch_rows(conn, width)
  if rows < 2 or encoded.count < rows then return NONE end
  local function next_batch()
    if done.rows + rows > encoded.count then return nil end
    local set, offset = core.encoded_params(encoded.bytes, done.bytes, width, rows)
    done.rows, done.bytes = done.rows + rows, offset
    return set
  end
  local text = statement(target, width, {})
  local _, err = conn:transaction(function()
    return conn:executemany(text .. ("," .. tuple(width, {})):rep(rows - 1), next_batch)
  end)
  if not err then return done end
  if conn:is_open() and classes.state_of(conn).core:transaction() then return NONE end
  return nil, errors.at_index(errors.with(err, { sql = errors.shown_sql(text) }), nil)
end

--- Inserts the rows from `encoded_rows` of dqlite.cluster.restore_source. Encoded rows that fill no
-- batch take the way of the others. So do all of them if a batch fails, to find the row at fault.
local function insert_all(conn, target, encoded, rows)
  local done, err = NONE, nil
  if encoded then done, err = insert_batches(conn, target, encoded) end
  if not done then return nil, err end
  local rest = encoded and core.decode_rows(encoded.bytes, done.bytes, encoded.width) or {}
  for _, row in ipairs(rows) do rest[#rest + 1] = row end
  if not rest[1] then return true end
  local result, failed = insert(conn, target, rest, {})
  if result or not failed.index then return result, failed end
  return nil, errors.at_index(failed, done.rows + failed.index)
end

return { MAX_PARAMS = MAX_PARAMS, escape = escape, insert = insert, insert_all = insert_all,
  tuple = tuple }
