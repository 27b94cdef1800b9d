--- Reads the statements of `luadqlite sql` from its argument or from standard input.
-- @module dqlite.command.sql_input

local core = require "dqlite.core"
local sql_text = require "dqlite.client.sql_text"
local terminal = require "dqlite.util.native".load "dqlite.terminal_core"

local concat, error = table.concat, error

---@class dqlite.command.sql_input
local sql_input = {}

local SCANNED_BYTES_PER_SECOND = 50e6

--- Statements that were read together.
---@class dqlite.command.Block
---@field source string the input that they are taken from
---@field line integer the line on which `source` begins
---@field texts string[]
---@field starts integer[] the position of each statement in `source`
---@field verbs table<integer, string> those of the simple writes
---@field fault? string why the input after these statements must not run, with its line

--- Returns the complete statements before the first fault, and the text that follows them.
---@param source string
---@param line integer
---@param is_last boolean the last statement needs no semicolon
---@param is_verbatim? boolean
---@return dqlite.command.Block
---@return string rest
function sql_input.split(source, line, is_last, is_verbatim)
  local texts, starts, verbs, ends, at = {}, {}, {}, {}, 1
  for i = 1, #source do
    local text, start, after, verb = core.next_statement(source, at)
    if not text or after > #source and not is_last then break end
    texts[i], starts[i], verbs[i], ends[i], at = text, start, verb, after, after
  end
  local is_whole = is_last or sql_text.check_format(source)
  local position, message = sql_text.find_fault(is_whole and source or source:sub(1, at - 1),
    is_verbatim)
  while position and texts[1] and ends[#texts] > position do texts[#texts] = nil end
  local fault = position
    and ("line %d: %s"):format(line + sql_text.count_lines(source, position), message)
  return { source = source, line = line, texts = texts, starts = starts, verbs = verbs,
    fault = fault }, source:sub(at)
end

--- Appends input to an incomplete statement. That is scanned again afterwards, so its length
-- doubles unless the input pauses for about as long as the scan takes.
---@param rest string
---@return string
---@return boolean is_last
local function read_more(rest)
  local parts, size = { rest }, 0
  repeat
    local part, reason = terminal.read_input(size > 0 and #rest / SCANNED_BYTES_PER_SECOND or nil)
    if reason then error("cannot read standard input: " .. reason, 0) end
    if not part then return concat(parts), true end
    parts[#parts + 1], size = part, size + #part
  until size > #rest or size > 0 and part == ""
  return concat(parts), false
end

--- Returns an iterator over the blocks of standard input, each with the number of bytes read so
-- far, and the size of a file.
---@param is_verbatim? boolean
---@return fun(): dqlite.command.Block?, integer?, number?
function sql_input.blocks(is_verbatim)
  local rest, line, bytes, has_ended, size = "", 1, 0, false, terminal.input_size()
  return function()
    if has_ended then return nil end
    local source, block
    source, has_ended = read_more(rest)
    bytes = bytes + #source - #rest
    block, rest = sql_input.split(source, line, has_ended, is_verbatim)
    line = line + sql_text.count_lines(source, #source - #rest + 1)
    return block, bytes, size
  end
end

return sql_input
