--- The prompt of `luadqlite sql`: reads lines, and collects them into statements.
-- @module dqlite.command.prompt

local cancel = require "dqlite.command.cancel"
local completion = require "dqlite.command.completion"
local dot_commands = require "dqlite.command.dot_commands"
local editor = require "dqlite.command.editor"
local errors = require "dqlite.error"
local new_splitter = require "dqlite.command.splitter"
local output = require "dqlite.command.output"
local prompt_session = require "dqlite.command.prompt_session"
local shell_statement = require "dqlite.command.statement"

local table, error, ipairs, pcall = table, error, ipairs, pcall

local MARKS = { open = "*", failed = "!" } -- the transaction state in the prompt, as in psql

local function prompt_text(self)
  local first = errors.visible(self.session.database) .. (MARKS[self.session.transaction] or "")
    .. "> "
  return self.splitter:is_blank() and first or (" "):rep(output.width(first) - 3) .. "-> "
end

local function complete(self, word, line)
  local before = line:sub(1, #line - #word)
  if self.splitter:is_blank() and line:find "^%s*%." then
    return dot_commands.complete(self.session, word, before)
  end
  return completion.sql(word, self.splitter:pending() .. before, function()
    local ok, names = pcall(dot_commands.list_tables, self.session)
    return ok and names or {}
  end)
end

local function drop_input(self)
  self.lines = {}
  self.splitter:clear()
end

local function end_input(self)
  self.editor:remember(table.concat(self.lines, "\n"))
  drop_input(self)
end

local function handle_sql(self, line)
  local ended = {}
  self.lines[#self.lines + 1] = line
  self.splitter:add(line, function(text) ended[#ended + 1] = text end)
  if self.splitter:is_blank() then end_input(self) end
  for _, text in ipairs(ended) do
    self.has_more = cancel.is_requested() or editor.has_input() or not self.splitter:is_blank()
    if not cancel.is_requested() then self.session:run(text) end
  end
end

local function handle_command(self, line)
  self.editor:remember(line)
  local ok, result = pcall(dot_commands.run, self.session, line)
  if ok then self.is_done = result else self.session:report(result) end
end

local function handle_lines(self, text)
  for line in (text .. "\n"):gmatch "(.-)\n" do
    if self.is_done then return end
    if cancel.is_requested() then
      self.has_more = self.has_more or line:find "%S" ~= nil
    elseif self.splitter:is_blank() and dot_commands.is_command(line) then
      handle_command(self, line)
    else
      handle_sql(self, line)
    end
  end
end

-- Ends the prompt, and runs any pending statement: the last one needs no semicolon.
local function handle_eof(self)
  self.is_done = true
  self.editor:remember(table.concat(self.lines, "\n"))
  self.splitter:finish(function(text) self.session:run(text) end)
end

local function read_and_run(self)
  local function complete_word(word, line) return complete(self, word, line) end
  while not self.is_done do
    self.session:report_losses()
    self.has_more = editor.has_input()
    local text = self.editor:read(prompt_text(self), complete_word)
    if text then handle_lines(self, text) elseif not cancel.is_requested() then handle_eof(self) end
    if cancel.is_requested() then
      cancel.reset()
      drop_input(self)
      if self.has_more then self.session:roll_back() end
    end
  end
end

--- Runs the prompt until the user leaves it.
-- @tparam table context of the command
-- @tparam table args of the command
-- @tparam string format of the rows
return function(context, args, format)
  cancel.reset()
  local self = {
    session = prompt_session.new(context, args, format),
    editor = editor.new(),
    splitter = new_splitter(), -- has the incomplete statement typed so far
    lines = {}, -- the lines of the next history entry
    has_more = false, -- Ctrl-C would drop input, which may be a part of the open transaction
    is_done = false,
  }
  if context.is_terminal then output.write "Enter .help for help.\n" end
  local ok, err = pcall(read_and_run, self)
  cancel.release()
  shell_statement.disconnect(context, self.session.conn, ok)
  if not ok then error(err, 0) end
  return true
end
