--- Splits lines of SQL into statements. The scanner decides where a statement ends. It is asked
-- only after a line that may end one, or the time for a long statement would be quadratic.
-- @module dqlite.command.splitter

local core = require "dqlite.core"

local concat, setmetatable = table.concat, setmetatable

-- With this appended, a statement is complete exactly if more text follows it, even if a comment
-- has begun in between.
local DUMMY = "*/x"

local Splitter = {}
Splitter.__index = Splitter

--- Discards the incomplete statement.
function Splitter:clear()
  self.lines = { "\n" } -- to SQLite, a vertical tab is white space only after other white space
  self.opener = "" -- the quote or "/*" that is open at the end of the lines
  self.last_token = false -- apart from comments; "; end" counts as one
  self.is_tracked = false -- every token is read, since text has followed a semicolon
  self.in_trigger = false -- only "; END ;" can end it
end

--- Returns the incomplete statement.
function Splitter:pending()
  return concat(self.lines)
end

--- True if there has been nothing but white space and complete comments since the last statement.
function Splitter:is_blank()
  return not self.last_token and self.opener == ""
end

-- Takes more text, which ends with a line feed. Returns true if a statement may end in it.
local function follow(self, more)
  local text, may_end = self.opener .. more, false
  self.opener = ""
  for kind, token, first, last in core.tokens(text, true) do
    may_end = may_end or kind == ";" and (self.last_token == "; end" or not self.in_trigger)
    if kind ~= "comment" then
      self.last_token = self.last_token == ";" and token == "end" and "; end" or token
    end
    if last == #text then self.opener = text:match("^/%*", first) or text:sub(first, first) end
  end
  return may_end
end

local function split(self, run)
  local text, at = self:pending() .. DUMMY, 1
  local found = core.scan(text, at)
  while found.more do
    run(found.text)
    at = found.next
    found = core.scan(text, at)
  end
  self:clear()
  if found.text == DUMMY then return end
  local rest = text:sub(at, -#DUMMY - 1)
  self.lines[1], self.is_tracked = rest, true
  self.in_trigger = not core.scan(rest .. ";x", 1).more and core.scan(rest .. ";END;x", 1).more
  follow(self, rest)
end

--- Adds a line without its line feed, and calls run(text) for each statement that it completes.
function Splitter:add(line, run)
  line = line .. "\n"
  self.lines[#self.lines + 1] = line
  -- Most statements end at their first semicolon. Of those, only the first token matters here.
  if not self.is_tracked and line:find(";", 1, true) then return split(self, run) end
  if (self.is_tracked or not self.last_token) and follow(self, line) then split(self, run) end
end

--- Ends the input, whose last statement needs no semicolon.
function Splitter:finish(run)
  split(self, run)
  local rest = self:pending()
  if core.scan(rest, 1).kind ~= "empty" then run(rest) end
end

--- Creates a splitter.
return function()
  local self = setmetatable({}, Splitter)
  self:clear()
  return self
end
