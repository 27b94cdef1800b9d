-- The tables, rows and statements that all systems share.
local use = require "bench.wide.use"

---@class bench.wide.data
local data = {}

data.ROWS = 100000
data.WIDE_ROWS = 3000
data.ITEM = "(id INTEGER PRIMARY KEY, name TEXT, price DOUBLE PRECISION, stock INTEGER, note TEXT)"
data.SELECT = "SELECT id, name, price, stock, note FROM items"
data.GET = data.SELECT .. " WHERE id = ?"
data.PUT = "INSERT INTO sink VALUES (?, ?, ?, ?, ?)"
--- Formats for the values of `item`
data.ROW = "(%d, '%s', %.2f, %d, '%s')"
data.INSERT = "INSERT INTO sink VALUES " .. data.ROW .. ";\n"

--- Creates and fills the table `items`.
data.ITEMS = ([[CREATE TABLE items %s;
  INSERT INTO items WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d)
    SELECT i, 'item number ' || i, (i * 37 %% 100000 + 1) / 100.0, i * 7 %% 1000,
    'a note of some forty characters about ' || (i * 31) FROM n;
  CREATE INDEX by_name ON items (name)]]):format(data.ITEM, data.ROWS)

--- Returns 1 MB of random letters.
data.text = use.lazy(function()
  math.randomseed(1)
  return (("x"):rep(1 << 20):gsub(".", function() return string.char(math.random(97, 122)) end))
end)

---@param count integer
---@param fn fun(i: integer): any
---@return any[]
function data.list(count, fn)
  local list = {}
  for i = 1, count do list[i] = fn(i) end
  return list
end

---@return string[] statements they create and fill all tables
function data.schema()
  local columns = data.list(100, function(i)
    return (("id + # AS column_number_#"):gsub("#", i))
  end)
  local statements = {}
  for sql in data.ITEMS:gmatch "[^;]+" do statements[#statements + 1] = sql end
  return table.move({
    "CREATE TABLE sink " .. data.ITEM,
    "CREATE TABLE bulk (id INTEGER PRIMARY KEY, body TEXT, data BYTEA)",
    "CREATE TABLE docs (id INTEGER PRIMARY KEY, body TEXT)",
    ("CREATE TABLE wide AS SELECT %s FROM items WHERE id <= %d"):format(
      table.concat(columns, ", "), data.WIDE_ROWS),
    "INSERT INTO docs VALUES (1, '" .. data.text() .. "')",
  }, 1, 5, #statements + 1, statements)
end

--- Returns the values of a row.
---@param i integer
---@return integer, string, number, integer, string
function data.item(i)
  return i, "item number " .. i, (i * 37 % 100000) / 100 + 0.01, i * 7 % 1000,
    "a note of some forty characters about " .. i * 31
end

--- Returns keys of `items` in a scattered order.
---@param i integer
---@return integer
function data.key(i)
  return i * 7919 % (data.ROWS - 1000) + 1
end

--- Formats the `count` rows that follow the first `done`.
---@param format string
---@param done integer
---@param count integer
---@param separator? string
---@return string
function data.format_rows(format, done, count, separator)
  return table.concat(data.list(count, function(i) return format:format(data.item(done + i)) end),
    separator)
end

--- Returns one INSERT for the `count` rows that follow the first `done`.
---@param done integer
---@param count integer
---@param separator? string
---@return string
function data.long_insert(done, count, separator)
  return "INSERT INTO sink VALUES " .. data.format_rows(data.ROW, done, count, separator or ",")
end

--- Returns a transaction with an INSERT for each row.
---@param count integer
---@return string
function data.dump(count)
  return "BEGIN TRANSACTION;\n" .. data.format_rows(data.INSERT, 0, count) .. "COMMIT;\n"
end

return data
