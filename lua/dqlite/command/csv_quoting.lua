--- Finds out how a file protects separators and newlines in its texts. Spreadsheets quote them,
-- psql and mysql escape them with backslashes, and sqlite3 does neither unless it writes CSV.
-- @module dqlite.command.csv_quoting

local core = require "dqlite.core"

local string, ipairs, select = string, ipairs, select
local find, null = string.find, core.null

local MAX_LINES_AFTER_QUOTES = 1000 -- examining a line costs as much as importing it

---@class dqlite.command.csv_quoting
local csv_quoting = {
  ADVICE = ". Use --quoting csv for a file from a spreadsheet, --quoting backslash for one from"
    .. " psql's \\copy or mysql, or --quoting none for one from sqlite3",
  ESCAPES = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", v = "\v", ["0"] = "\0" },
}
for char in ("\\\t\n|,;"):gmatch "." do csv_quoting.ESCAPES[char] = char end

--- For each clue, the position of the first line that has it.
---@class dqlite.command.CSVClues
---@field null? integer \N
---@field word? integer NULL in place of a number, a date or a boolean
---@field escape? integer a text whose backslashes may all be escapes
---@field no_escapes? integer what psql and mysql never write: C:\Users, or an empty number
---@field enclosed? integer "a", which needs no quotes
---@field doubled? integer "5"" tube"
---@field open? integer a quote that the field does not close
---@field csv? integer a quoted number, separator or newline
---@field bare? integer a quote that CSV would have doubled

---@param field any read without regard to quotes
---@param holds_text boolean
---@return string? clue
local function clue_of(field, holds_text)
  if field == null or field == "" then return not holds_text and "no_escapes" or nil end
  if field == "\\N" then return "null" end
  if field == "NULL" then return not holds_text and "word" or nil end
  if find(field, '^"') then
    local inner = field:match '^"(.*)"$'
    if not holds_text then return "csv" end
    if not inner or find(inner:gsub('""', ""), '"') then return "open" end
    return find(inner, '"') and "doubled" or "enclosed"
  end
  if not find(field, "\\", 1, true) then return find(field, '"', 1, true) and "bare" or nil end
  for char in field:gmatch "\\(.)" do
    if not csv_quoting.ESCAPES[char] then return "no_escapes" end
  end
  return not find(field, "^\\\\x%x*$") and "escape" or nil -- a BLOB is read either way
end

--- Returns the clues of some lines.
---@param lines fun(): any[]?, integer their fields, and their positions
---@param holds_text boolean[] by position in a row
---@param earlier dqlite.command.CSVClues those of the lines above them
---@return dqlite.command.CSVClues
function csv_quoting.gather(lines, holds_text, earlier)
  local clues = { no_escapes = earlier.no_escapes }
  local was_open, is_inside, left = false, false, MAX_LINES_AFTER_QUOTES
  for fields, at in lines do
    local is_open, is_row = false, #fields == #holds_text
    for i, field in ipairs(fields) do
      local clue = clue_of(field, holds_text[i] or not is_row)
      if clue and not (is_inside and clue == "bare") then clues[clue] = clues[clue] or at end
      is_open = is_open or clue == "open" and not is_inside
      if clue == "open" or is_inside and field ~= null then
        if select(2, field:gsub('"', "")) % 2 == 1 then is_inside = not is_inside end
      end
    end
    -- A quoted tab or newline gives its line, or the next, another number of fields.
    if (is_open or was_open) and not is_row then clues.csv = clues.csv or at end
    if was_open and is_row then clues.bare = clues.bare or at end
    was_open = is_open and is_row
    if clues.csv or clues.doubled or clues.enclosed then left = left - 1 end
    if left == 0 then break end
  end
  return clues
end

local UNCLEAR_QUOTE = "a quote at the start of a field may be part of the text"
  .. csv_quoting.ADVICE
local UNCLEAR_ESCAPE = "a backslash may be an escape, or part of the text" .. csv_quoting.ADVICE

--- Returns the quoting that the clues imply, if any. Raises if they leave a text with two meanings.
---@param clues dqlite.command.CSVClues
---@param reader dqlite.command.CSVReader
---@return "csv"|"backslash"|nil
function csv_quoting.choose(clues, reader)
  local is_single_column = not find(reader.separator, "[\t|]")
  local escape = not clues.no_escapes and clues.escape
  local quote = clues.open or clues.enclosed or clues.doubled
  if clues.csv and (is_single_column or not clues.bare) then return "csv" end
  if clues.csv then reader:fail((quote or clues.csv) --[[@as integer]], UNCLEAR_QUOTE) end
  -- Other databases write NULL too, but no escapes, and they end their lines with CRLF.
  local is_mysql = clues.word and not reader.has_cr and (escape or not quote)
  if reader.separator == "\t" and not clues.no_escapes and (clues.null or is_mysql) then
    if clues.doubled then reader:fail(clues.doubled, UNCLEAR_QUOTE) end
    return "backslash"
  end
  if escape and not clues.doubled then reader:fail(escape, UNCLEAR_ESCAPE) end
  if not quote then return nil end
  -- Excel, which writes CRLF, also quotes a text that has a comma.
  if is_single_column or not clues.open and (clues.doubled or reader.has_cr) then return "csv" end
  reader:fail(quote, UNCLEAR_QUOTE)
end

--- Returns the position of the first escape if all backslashes are those of MySQL's INTO OUTFILE.
---@param text string
---@param from integer
---@return integer?
function csv_quoting.find_mysql_escape(text, from)
  local at, first = find(text, "\\", from, true), nil
  while at and at < #text do
    if not find(text, '^.[\\"\nN]', at) then return nil end
    first = first or find(text, "^.[\\\n]", at)
    at = find(text, "\\", at + 2, true)
  end
  return first
end

return csv_quoting
