--- The progress line, which shows what a command is doing and how far it has got. It goes to
-- standard error, and only if that is a terminal.
-- @module dqlite.command.progress

local core = require "dqlite.core"
local errors = require "dqlite.error"
local output = require "dqlite.command.output"

local io, math, setmetatable = io, math, setmetatable

local REDRAW_SECONDS = 0.1
local MIN_BAR_WIDTH, MAX_BAR_WIDTH = 10, 30

local progress = {}

local Progress = {}
Progress.__index = Progress

function progress.new()
  return setmetatable({
    width = nil, -- the terminal's width, or false without a terminal; nil until first needed
    label = nil, -- the label being shown
    started_at = 0, -- when this label was first shown
    first_bytes = 0, -- the byte count at `started_at`, for computing the rate
    last_bytes = 0,
    drawn_at = 0,
  }, Progress)
end

local function format_duration(seconds)
  if seconds < 100 then return ("%.0f s"):format(math.ceil(seconds)) end
  return ("%.0f min"):format(seconds / 60)
end

local function describe(self, done, total)
  local seconds = core.now() - self.started_at
  local rate = done > self.first_bytes and seconds > 0 and (done - self.first_bytes) / seconds
  return core.format_size(done) .. (total and " of " .. core.format_size(total) or "")
    .. (rate and ", " .. core.format_size(rate) .. "/s" or "")
    .. (rate and total and ", " .. format_duration((total - done) / rate) .. " left" or "")
end

local function draw_bar(share, width)
  local filled = math.floor(share * width)
  return ("[%s%s]"):format(("#"):rep(filled), ("-"):rep(width - filled))
end

-- Builds a line that fits the terminal, since a wrapped line cannot be redrawn. The label is
-- shortened first.
local function compose(self, label, done, total)
  local room = self.width - 1
  if not done then return label:sub(1, room) end
  local figures = describe(self, done, total)
  label = label:sub(1, math.max(room - #figures - MIN_BAR_WIDTH - 4, 0))
  local bar_width = math.min(room - #label - #figures - 4, MAX_BAR_WIDTH)
  local bar = total and bar_width > 0 and " " .. draw_bar(done / total, bar_width) or ""
  return (label .. bar .. " " .. figures):sub(1, room)
end

--- Replaces the line. Without arguments, removes it, which is necessary before anything else is
-- printed.
-- @tparam[opt] string label
-- @tparam[opt] number done bytes; adds the amount and the rate
-- @tparam[opt] number total bytes, which may be an estimate; adds a bar and the remaining time
function Progress:show(label, done, total)
  if label and self.width == nil then
    self.width = output.is_terminal(2) and output.terminal_width()
  end
  if not self.width or not label and not self.label then return end
  local now, bytes = core.now(), done or 0
  if label ~= self.label or bytes < self.last_bytes then
    self.label, self.started_at, self.first_bytes, self.drawn_at = label, now, bytes, 0
  end
  self.last_bytes = bytes
  total = total and math.max(total, bytes, 1)
  if now - self.drawn_at < REDRAW_SECONDS then return end
  -- Record the time, which delays the next redraw, only once bytes have advanced. The first line
  -- that shows a transfer rate is thus never skipped.
  if bytes > self.first_bytes then self.drawn_at = now end
  io.stderr:write("\r\27[K", label and compose(self, errors.visible(label), done, total) or "")
end

return progress
