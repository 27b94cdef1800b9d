--- A streaming CSV reader, for files from spreadsheets and databases. As in the command's own
-- output, an empty unquoted field is NULL, and an unquoted x'00ff' is a BLOB.
-- @module dqlite.command.csv

local core = require "dqlite.core"
local errors = require "dqlite.error"
local values = require "dqlite.command.values"

local math, string, error, ipairs = math, string, error, ipairs
local select, setmetatable, tonumber, type = select, setmetatable, tonumber, type
local byte, find, match, sub = string.byte, string.find, string.match, string.sub
local null = core.null

local READ_BYTES = 64 * 1024
local MAX_RECORD_BYTES = 64 * 1024 * 1024 -- servers accept no more by default
local MAX_CAPTURES = 32 -- Lua's limit for one pattern

local COMMA, QUOTE, CR, LF, X = (',"\r\nx'):byte(1, -1)

local BYTE_ORDER_MARK = "^\239\187\191"
local NOT_UTF8 = "the file is not UTF-8: save it as UTF-8, or convert it, for example with"
  .. " `iconv -f %s -t UTF-8`"
local SUSPECT = "[%z\128-\255]" -- NUL and non-ASCII bytes, which call for an encoding check

-- ---- one record ----

-- Converts an unquoted field: empty becomes NULL, and x'..' a BLOB. Numeric text becomes a number
-- only if `min_length` is given and the text is at least that long.
local function plain(text, min_length)
  if text == "" then return null end
  if byte(text) == X and #text % 2 == 1 and find(text, "^x'%x*'$") then
    return core.blob((text:sub(3, -2):gsub("%x%x", function(digits)
      return string.char(tonumber(digits, 16))
    end)))
  end
  return min_length and #text >= min_length and values.parse(text) or text
end

-- Parses the quoted field whose opening quote is at `from`. Returns its value and the position
-- after the closing quote, or nil if more input is needed.
local function quoted(text, from)
  local stop, is_doubled = find(text, '"', from + 1, true), false
  while stop and byte(text, stop + 1) == QUOTE do
    stop, is_doubled = find(text, '"', stop + 2, true), true
  end
  if not stop or stop == #text then return nil end
  local value = sub(text, from + 1, stop - 1)
  if is_doubled then value = value:gsub('""', '"') end
  return value, stop + 1
end

-- Returns the position after the line ending at `at`, or nil if the buffer ends too early. A lone
-- CR is a line ending only if the first line ends that way, as in files from old programs.
local function next_line(self, at)
  local text = self.text
  if byte(text, at) == LF then return at + 1 end
  if at == #text then return nil end
  if byte(text, at + 1) == LF then return at + 2 end
  if self.line == 1 then self.ends_with_cr = true end
  if self.ends_with_cr then return at + 1 end
  error("a field that contains a carriage return (CR) must be quoted", 0)
end

-- Returns the fields of the record at `at`, its number of lines, and the position of the next
-- record. Returns nil if the buffer ends too early.
local function parse(self, at)
  local text, numbers, fields, n, lines = self.text, self.numbers, {}, 0, 1
  while true do
    local value, stop
    n = n + 1
    if byte(text, at) == QUOTE then
      value, stop = quoted(text, at)
      if stop and find(value, "\n", 1, true) then
        lines = lines + select(2, value:gsub("\n", ""))
      end
    else
      stop = find(text, "[,\r\n]", at)
      value = stop and plain(sub(text, at, stop - 1), numbers[n])
    end
    if not stop then return nil end
    fields[n] = value
    local char = byte(text, stop)
    if char == LF or char == CR then return fields, lines, next_line(self, stop) end
    if char ~= COMMA then error('a quote within a quoted field must be doubled: ""', 0) end
    at = stop + 1
  end
end

-- Like `parse`, but several times faster. Returns nil unless the line is free of quotes and has the
-- expected number of fields.
local function parse_plain(self, at)
  local fields, numbers = { match(self.text, self.plain, at) }, self.numbers
  local n = #fields
  local following = fields[n]
  if not following then return nil end
  fields[n] = nil
  for i = 1, n - 1 do
    local text, min_length = fields[i], numbers[i]
    if min_length or text == "" or byte(text) == X then fields[i] = plain(text, min_length) end
  end
  return fields, 1, following
end

-- ---- the file ----

local Reader = {}
Reader.__index = Reader

-- Refills the buffer, which ends in the middle of a record. The read size doubles for long records,
-- so that parsing them again stays linear.
local function read_more(self)
  local rest = sub(self.text, self.at)
  if self.is_eof then error("unclosed quote", 0) end
  if #rest > MAX_RECORD_BYTES then
    error("the record exceeds 64 MB: check for an unclosed quote", 0)
  end
  local more, reason = self.file:read(math.max(READ_BYTES, #rest))
  if reason then error(reason, 0) end
  self.is_eof = not more
  -- At the end of the file, append a newline if the last line lacks one.
  self.text, self.at = rest .. (more or rest ~= "" and "\n" or ""), 1
  self.is_suspect = find(self.text, SUSPECT) ~= nil
end

local function check_encoding(record)
  if find(record, "%z") then error(NOT_UTF8:format "UTF-16", 0) end
  if errors.to_utf8(record) ~= record then error(NOT_UTF8:format "WINDOWS-1252", 0) end
end

--- Reads a record.
-- @treturn table|nil its fields; nil at the end of the file
-- @treturn number its size in bytes
function Reader:next()
  self.line = self.line + self.lines
  while not (self.is_eof and self.at > #self.text) do
    local at = self.at
    local fields, lines, following
    if self.plain then fields, lines, following = parse_plain(self, at) end
    if not fields then fields, lines, following = parse(self, at) end
    if following then
      if self.is_suspect then check_encoding(sub(self.text, at, following - 1)) end
      self.at, self.lines = following, lines
      return fields, following - at
    end
    read_more(self)
  end
end

--- Removes empty fields from the end of a record: some programs end each line with a comma.
-- @tparam table fields
-- @tparam number width the minimum number of fields to keep
-- @treturn table the fields
function Reader.trim(fields, width)
  for i = #fields, width + 1, -1 do
    if fields[i] ~= null and fields[i] ~= "" then break end
    fields[i] = nil
  end
  return fields
end

--- Reads the first line.
-- @treturn {string,...} the names of the columns
function Reader:names()
  read_more(self)
  if find(self.text, BYTE_ORDER_MARK) then self.at = 4 end
  local names, seen = Reader.trim(self:next() or {}, 0), {}
  if not names[1] then error("the header has no column names", 0) end
  for i, name in ipairs(names) do
    if type(name) ~= "string" or name == "" then
      error(("column %d has no name"):format(i), 0)
    elseif seen[name:lower()] then
      error(("the header lists column %s twice"):format(errors.visible(name)), 0)
    end
    seen[name:lower()] = true
  end
  local width = #names
  if width < MAX_CAPTURES then
    self.plain = "^" .. ('([^",\r\n]*),'):rep(width):sub(1, -2) .. "\r?\n()"
  end
  return names
end

--- Creates a CSV reader. Its methods raise a message for invalid input; its field `line` then holds
-- the line number of the offending record.
-- @tparam file file
-- @tparam table numbers by column index, the minimum length at which an unquoted field that looks
-- like a number becomes one. The caller may fill it in after reading the header
-- @treturn table
return function(file, numbers)
  return setmetatable({
    file = file,
    text = "", -- the buffer; the unparsed input starts at `at`
    at = 1,
    is_eof = false,
    is_suspect = false, -- the buffer has NUL or non-ASCII bytes, so check the encoding
    line = 1, -- the line on which the last record started
    lines = 0, -- the number of lines in that record
    ends_with_cr = false,
    numbers = numbers,
  }, Reader)
end
