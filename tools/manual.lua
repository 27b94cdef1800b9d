-- manual.lua DIR: writes the man page of luadqlite and its completions for bash, zsh and fish. All
-- come from the parser of the command line, so that they cannot become outdated.
local parser = require "dqlite.command".parser()
local version = require "dqlite.util.native".VERSION

local ENDING = [[
.SH FILES
.TP
.I /etc/default/dqlite
Settings for dqlite.service, dqlite\-backup.service and dqlite\-archive.service.
.TP
.I /var/lib/dqlite
Data directory of the node that dqlite.service runs.
.TP
.I /var/backups/dqlite
Backups created by dqlite\-backup.timer.
.TP
.I /var/backups/dqlite\-archive
The archive of dqlite\-archive.service.
.SH SEE ALSO
The handbook in
.IR /usr/share/doc/lua\-dqlite/docs .]]

local lines = {}

local function add(...)
  lines[#lines + 1] = table.concat { ... }
end

local function escape(text)
  return (text:gsub("\\", "\\e"):gsub("%-", "\\-"):gsub("'", "\\(aq"):gsub("`", "\\(ga")
    :gsub("%f[^\n%z]%.", "\\&."))
end

-- Indented lines are examples, which keep their layout.
local function add_text(text)
  add ".PP"
  for line in (text .. "\n"):gmatch "(.-)\n" do
    if line:find "^ " then
      add(".EX\n", escape(line), "\n.EE")
    else
      add(line == "" and ".PP" or escape(line))
    end
  end
end

local function add_elements(elements, left_out)
  for _, element in ipairs(elements) do
    if not element._hidden and element._name ~= left_out then
      add(".TP\n\\fB", escape(table.concat(element:_get_label_lines(), " ")), "\\fR")
      add(escape(element:_get_description()))
    end
  end
end

local function add_usage(command)
  local usage = command:get_usage():gsub("^Usage: ", ""):gsub("\n +luadqlite", "\nluadqlite")
  add(".PP\n.nf\n", escape(usage), "\n.fi")
end

local function man_page()
  local date = os.date("!%Y-%m-%d", tonumber(os.getenv "SOURCE_DATE_EPOCH" or os.time()))
  add(".TH LUADQLITE 1 ", date, ' "lua-dqlite ', version, '"\n.ad l\n.nh')
  add ".SH NAME\nluadqlite \\- run and administer dqlite clusters\n.SH SYNOPSIS"
  add_usage(parser)
  add ".SH DESCRIPTION"
  add_text(parser._description .. "\n\n" .. parser._epilog)
  add ".SH OPTIONS"
  add_elements(parser._options)
  add ".SH COMMANDS"
  for _, command in ipairs(parser._commands) do
    add(".SS ", command._name, "\n", escape(command._description))
    add_usage(command)
    add_elements(command._arguments)
    add_elements(command._options, "-h")
    if command._epilog then add_text(command._epilog) end
  end
  add(ENDING)
  return table.concat(lines, "\n") .. "\n"
end

local function write(name, text)
  local file = assert(io.open(arg[1] .. "/" .. name, "w"))
  assert(file:write(text))
  assert(file:close())
end

write("luadqlite.1", man_page())
write("luadqlite", parser:get_bash_complete())
write("_luadqlite", parser:get_zsh_complete())
write("luadqlite.fish", parser:get_fish_complete())
