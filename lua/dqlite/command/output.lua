--- The command's standard output: checked writes, and rows as a table, vertically, as CSV or as
-- JSON.
-- @module dqlite.command.output

local core = require "dqlite.core"
local errors = require "dqlite.error"
local terminal = require "dqlite.util.native".load "dqlite.terminal_core"

local io, math, table = io, math, table
local error, ipairs, next, pairs, pcall = error, ipairs, next, pairs, pcall
local setmetatable, tonumber, tostring, type = setmetatable, tonumber, tostring, type
local number_text, null = terminal.number_text, core.null

local output = {}

local SAMPLE_ROWS = 200 -- a table's column widths are taken from its first rows
local MIN_COLUMN_WIDTH = 10 -- columns are not cut below this to fit the terminal
local MAX_CHARACTER_BYTES = 4 -- in UTF-8
local GAP = "  "

--- Returns true if a standard stream is a terminal.
-- @tparam number stream 0, 1 or 2
-- @treturn boolean
output.is_terminal = terminal.is_terminal

--- Returns the number of columns of the terminal.
function output.terminal_width()
  return terminal.columns() or 80
end

--- Returns how many columns a text takes on a terminal.
function output.width(text)
  return (terminal.measure(text))
end

-- The first write error, such as a full disk or a closed pipe. Once it is set, the command fails
-- even if a subcommand has caught the error.
output.failure = nil

local function check(done, reason)
  if done then return end
  output.failure = output.failure or reason
  error(reason, 0)
end

--- Writes its arguments to standard output. Raises an error if that fails.
function output.write(...)
  check(io.write(...))
end
local write = output.write

--- Flushes standard output. Raises an error if that fails.
function output.flush()
  check(io.flush())
end

--- Returns the text of an error, with a hint about --timeout if it is a timeout.
function output.describe(err)
  local is_timeout = errors.is_error(err) and err.kind == "timeout"
  return errors.describe(err) .. (is_timeout and "; use --timeout to allow more time" or "")
end

--- Quotes a text for the shell, if necessary.
function output.shell_word(text)
  return text:match "^[A-Za-z0-9_./-]+$" or "'" .. text:gsub("'", "'\\''") .. "'"
end

-- ---- values ----

--- Makes a text of any length safe to print. Unlike errors.visible, it keeps newlines and tabs.
function output.printable(text)
  return (text:gsub("\r\n", "\n"):gsub("[^ -~\n\t][^\n\t]*", errors.escaped))
end

local HEX = {}
for byte = 0, 255 do HEX[string.char(byte)] = ("%02x"):format(byte) end

local function blob_text(bytes)
  return "x'" .. bytes:gsub(".", HEX) .. "'"
end

--- Converts a text to a number if the command would print that number as exactly this text. Any
-- other text, such as 007, is returned unchanged.
-- @tparam string text
-- @return the text, or a number that can be bound as a parameter
function output.value(text)
  local number = tonumber(text)
  if not number then return text end
  local written, is_integer = number_text(number)
  if written == text and (is_integer or number % 1 ~= 0) then return number end
  if written == text or written .. ".0" == text then return core.real(number) end
  if not text:find "^-?[1-9]%d*$" then return text end
  local ok, integer = pcall(core.int64, text)
  return ok and integer or text
end

-- NaN counts as NULL, because SQLite stores it as NULL.
local function is_null(value)
  return value == nil or value == null or value ~= value
end

local function is_blob(value)
  return type(value) == "userdata" and value == core.blob(tostring(value))
end

--- Returns a value as text, and NULL as "".
-- @param value number, string, boolean, nil, dqlite.null, dqlite.blob, dqlite.int64 or an int64_t
-- of LuaJIT
-- @treturn string
local function text_of(value)
  local kind = type(value)
  if kind == "string" then return value end
  if is_null(value) then return "" end
  if kind == "number" then return (number_text(value)) end
  if is_blob(value) then return blob_text(tostring(value)) end
  return kind == "cdata" and tostring(value):match "^-?%d+" or tostring(value)
end
output.text = text_of

--- Formats a duration in seconds, minutes or hours.
function output.duration(seconds)
  if seconds < 120 then return (seconds < 10 and "%.1f s" or "%.0f s"):format(seconds) end
  return seconds < 7200 and ("%.0f min"):format(seconds / 60) or ("%.0f h"):format(seconds / 3600)
end

-- ---- JSON ----

local function json_string(text)
  return terminal.json_string(errors.to_utf8(text))
end

local PLAIN = { boolean = true, number = true, cdata = true, userdata = true }

--- Returns a value as JSON. A table with string keys is an object, and any other one a list.
-- @param value
-- @treturn string
function output.json(value)
  local kind = type(value)
  if kind == "string" then return json_string(value) end
  if is_null(value) then return "null" end
  if PLAIN[kind] and not is_blob(value) then return text_of(value) end
  if kind ~= "table" or errors.is_error(value) then return json_string(text_of(value)) end
  local parts = {}
  if type(next(value)) ~= "string" then
    for i, each in ipairs(value) do parts[i] = output.json(each) end
    return "[" .. table.concat(parts, ",") .. "]"
  end
  for key, each in pairs(value) do
    parts[#parts + 1] = json_string(key) .. ":" .. output.json(each)
  end
  table.sort(parts)
  return "{" .. table.concat(parts, ",") .. "}"
end

-- ---- row formats: JSON, CSV, table and vertical ----

-- Each format has a writer class, with the methods `row` and `finish`.

local JSON = {}
JSON.__index = JSON

-- Returns what precedes each value: its column's name as a JSON key. A repeated name gets a number,
-- as in SQLite's subqueries, since most parsers drop one of two values with the same key.
local function keys_of(columns)
  local keys, used = {}, {}
  for i, name in ipairs(columns) do
    local key, n = json_string(name), 0
    while used[key] do
      n = n + 1
      key = json_string(name .. ":" .. n)
    end
    keys[i], used[key] = (i > 1 and "," or "") .. key .. ":", true
  end
  return keys
end

function JSON:row(row)
  self.keys = self.keys or keys_of(self.columns)
  write(self.has_rows and ",\n{" or "[{", terminal.json_row(row, self.keys, output.json), "}")
  self.has_rows = true
end

function JSON:finish()
  write(self.has_rows and "]\n" or "[]\n")
end

-- True if a text would be read back as NULL, a BLOB or a number unless it is quoted.
local function needs_quotes(text)
  return text == "" or text:find "^x'%x*'$" or output.value(text) ~= text
end

local function write_csv(self, row)
  write(terminal.csv_row(row, self.keys, text_of, needs_quotes), "\n")
end

local function write_header(self)
  self.keys = {}
  for i = 1, #self.columns do self.keys[i] = i > 1 and "," or "" end
  write_csv(self, self.columns)
end

local CSV = {}
CSV.__index = CSV

function CSV:row(row)
  if not self.keys then write_header(self) end
  write_csv(self, row)
end

function CSV:finish()
  if not self.keys then write_header(self) end
end

-- Truncates a text to `width` columns with an ellipsis. Also returns the actual width, which is one
-- less if a wide character did not fit.
local function cut(text, width)
  local columns, bytes = terminal.measure(text, math.max(width - 1, 0))
  return text:sub(1, bytes) .. "…", columns + 1
end

-- Returns the total width of a table row, with gaps, if each column is capped at `max_width`.
local function line_width(widths, max_width)
  local total = -#GAP
  for _, each in ipairs(widths) do total = total + math.min(each, max_width) + #GAP end
  return total
end

-- Narrows the widest columns until the table fits `width`. Returns false if it already fits.
local function squeeze(widths, width)
  if line_width(widths, math.huge) <= width then return false end
  local max_width = width
  while max_width > MIN_COLUMN_WIDTH and line_width(widths, max_width) > width do
    max_width = max_width - 1
  end
  for i, each in ipairs(widths) do widths[i] = math.min(each, max_width) end
  return true
end

local function measure(self)
  local widths = {}
  for i in ipairs(self.columns) do
    widths[i] = 0
    for _, cells in ipairs(self.waiting) do
      widths[i] = math.max(widths[i], self.width_of(cells[i]))
    end
  end
  self.widths = widths
  self.truncates = self.max_width and squeeze(widths, self.max_width)
end

-- Prints one line of a table. The last column is not padded.
local function write_line(self, cells)
  local widths = self.widths
  for i, cell in ipairs(cells) do
    local text, width = cell, self.width_of(cell)
    if width > widths[i] and self.truncates then text, width = cut(cell, widths[i]) end
    cells[i] = i < #cells and text .. (" "):rep(widths[i] - width) or text
  end
  write(table.concat(cells, GAP), "\n")
end

local function flush(self)
  measure(self)
  for _, cells in ipairs(self.waiting) do write_line(self, cells) end
  self.waiting = {}
end

local function cell_of(value)
  if value == null then return "NULL" end
  local text = text_of(value)
  return terminal.is_printable(text) and text or errors.visible(text)
end

-- Like cell_of, but at most `width` columns wide. Only the beginning of a long value is formatted.
local function short_cell_of(value, width)
  local max_bytes = width * MAX_CHARACTER_BYTES
  local is_long = type(value) == "string" and #value > max_bytes
  if is_long then value = value:sub(1, max_bytes) end
  if is_blob(value) then value = core.blob(tostring(value):sub(1, width)) end
  local cell = cell_of(value)
  return (is_long or #cell > width and output.width(cell) > width) and cut(cell, width) or cell
end

local Table = {}
Table.__index = Table

function Table:row(row)
  local cells = {}
  for i = 1, #self.columns do
    cells[i] = self.max_width and short_cell_of(row[i], self.max_width) or cell_of(row[i])
  end
  if self.widths then return write_line(self, cells) end
  self.waiting[#self.waiting + 1] = cells
  if #self.waiting > SAMPLE_ROWS then flush(self) end
end

function Table:finish()
  if not self.widths then flush(self) end
end

-- The vertical format: a "name = value" line for each column, and a blank line between rows. Values
-- are never truncated.
local Vertical = {}
Vertical.__index = Vertical

local function label_columns(self)
  local labels, widest = {}, 0
  for i, name in ipairs(self.columns) do
    labels[i] = cell_of(name)
    widest = math.max(widest, self.width_of(labels[i]))
  end
  for i, label in ipairs(labels) do
    labels[i] = (" "):rep(widest - self.width_of(label)) .. label .. " = "
  end
  self.keys, self.indent = labels, "\n" .. (" "):rep(widest + #" = ")
end

function Vertical:row(row)
  if self.keys then write "\n" else label_columns(self) end
  for i, label in ipairs(self.keys) do
    local text = row[i] == core.null and "NULL" or output.printable(text_of(row[i]))
    write(label, text:gsub("\n", self.indent) .. "\n")
  end
end

function Vertical.finish() end

local WRITERS = { table = Table, vertical = Vertical, csv = CSV, json = JSON }

output.FORMATS = { "table", "vertical", "csv", "json" }

--- Creates a writer that prints rows.
-- @tparam string format one of `FORMATS`
-- @tparam {string,...} columns names
-- @treturn table with the methods `row(values)`, for a list of values, and `finish()`
function output.writer(format, columns)
  local self = setmetatable({
    columns = columns,
    has_rows = false, -- a row has been written as JSON
    keys = nil, -- what precedes the value of each column, except in a table
    indent = nil, -- for the continuation lines of a value in the vertical format
    -- Programs that parse the output count characters, not columns.
    width_of = output.is_terminal(1) and output.width or terminal.count_characters,
    max_width = output.is_terminal(1) and math.max(output.terminal_width(), MIN_COLUMN_WIDTH),
    waiting = {}, -- the first rows of a table, buffered to compute the column widths
    widths = nil,
    truncates = false, -- values are truncated to the column widths
  }, WRITERS[format])
  if format == "table" then self:row(columns) end
  return self
end

return output
