--- Reads input lines for the prompt. Editing, completion and history need readline or libedit.
-- @module dqlite.command.editor

local core = require "dqlite.core"
local output = require "dqlite.command.output"
local terminal = require "dqlite.util.native".load "dqlite.terminal_core"

local io, math, os, table, ipairs, setmetatable = io, math, os, table, ipairs, setmetatable

local LIBRARIES = {
  "libreadline.so.8", "libreadline.so.7", "libedit.so.2", "libedit.so.0", "libedit.3.dylib",
}
local HISTORY_ENTRIES = 1000
local NEWLINE = "\1" -- replaces a newline in the history file, which has one line per entry

local editor = {}

local Editor = {}
Editor.__index = Editor

-- Loads readline or libedit, and returns true on success. Prefers one that the interpreter has
-- already loaded, since a second one would clash with it.
local function load_library()
  if terminal.load_editor() then return true end
  for _, file in ipairs(LIBRARIES) do
    if terminal.load_editor(file) then return true end
  end
  return false
end

local function read_entries(path)
  local entries, file = {}, io.open(path)
  if not file then return entries end
  for line in (file:read "*a" or ""):gmatch "[^\n]+" do entries[#entries + 1] = line end
  file:close()
  return entries
end

-- Loads the history file and rewrites it with only the newest entries. The new file is readable by
-- its owner alone, since statements may contain passwords.
local function load_history(self)
  local path = (os.getenv "HOME" or ".") .. "/.luadqlite_history"
  local entries, kept = read_entries(path), {}
  for i = math.max(#entries - HISTORY_ENTRIES, 0) + 1, #entries do
    terminal.add_history((entries[i]:gsub(NEWLINE, "\n")))
    kept[#kept + 1] = entries[i] .. "\n"
  end
  self.history_path = core.replace_file(path, table.concat(kept)) and path
end

--- Creates the editor. A process can have only one.
function editor.new()
  local self = setmetatable({
    has_library = output.is_terminal(1) and load_library(), -- the library echoes to standard output
    history_path = nil, -- nil if the file cannot be written
    last_entry = nil,
  }, Editor)
  if self.has_library then load_history(self) end
  return self
end

local function read_plain(prompt)
  output.write(prompt)
  output.flush()
  return terminal.wait_for_input() and io.read "*l" or nil
end

--- True if more input is waiting in the terminal, as in the middle of a paste.
function editor.has_input()
  return core.poll_fds({ 0 }, { core.POLL_READ }, 1, 0, {}) == 1
end

--- Reads a line. Pasted or recalled text may contain several lines.
-- @tparam string prompt
-- @tparam function complete gets a word and the line up to the cursor, and returns the matches
-- @treturn string|nil nil after Ctrl-C, and at the end of the input
function Editor:read(prompt, complete)
  output.flush()
  local line
  if self.has_library then line = terminal.edit_line(prompt, complete) end
  if not self.has_library then line = read_plain(prompt) end
  if not line then output.write "\n" end
  return line
end

--- Adds an entry to the history, and saves it at once.
function Editor:remember(entry)
  if not self.has_library or entry == self.last_entry or not entry:find "%S" then return end
  self.last_entry = entry
  terminal.add_history(entry)
  -- Mode "r+" never creates the file, which would then lack owner-only permissions.
  local file = self.history_path and io.open(self.history_path, "r+")
  if not file then return end
  file:seek "end"
  file:write(entry:gsub("\n", NEWLINE) .. "\n")
  file:close()
end

return editor
