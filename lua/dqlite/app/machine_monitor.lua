--- Periodic checks of the disk space and the certificates of an app. They need no running node.
-- @module dqlite.app.machine_monitor

local core = require "dqlite.core"
local log = require "dqlite.app.log"
local node_core = require "dqlite.node_core"
local tls = require "dqlite.config.tls"

local math, os, setmetatable = math, os, setmetatable

local CHECK_SECONDS = 1
local DISK_WARNING_SECONDS, EXPIRY_WARNING_SECONDS = 3600, 24 * 3600 -- between repeated warnings
local MIN_FREE_BYTES, AMPLE_FREE_BYTES = 32e6, 2e9

local KEPT = "the node is keeping its current certificates because the files cannot be used: "
local USED = "the certificates were reloaded from their files. The earliest expires on %Y-%m-%d"

local machine_monitor = {}

local Monitor = {}
Monitor.__index = Monitor

--- Creates a monitor.
-- @tparam table config the app's options
function machine_monitor.new(config)
  return setmetatable({
    config = config,
    next_check = 0,
    next_disk_warning = 0,
    next_expiry_warning = 0,
    certificate = nil, -- the certificate with the earliest expiry at the last check
    file_problem = nil, -- why the certificate files were unusable at the last check
  }, Monitor)
end

-- Warns of a nearly full disk. A node needs room for its next log segment and for a snapshot.
local function check_space(self, now)
  local free, size = node_core.disk_space(self.config.dir)
  if not free or now < self.next_disk_warning then return end
  if free >= math.max(MIN_FREE_BYTES, math.min(size / 10, AMPLE_FREE_BYTES)) then return end
  self.next_disk_warning = now + DISK_WARNING_SECONDS
  log.event("warning", "disk", ("the disk that holds %s is nearly full (%s free). This"
    .. " node rejects writes while the disk is full")
    :format(self.config.dir, core.format_size(free)))
end

local function check_certificates(self, now)
  local first, file_problem = tls.own_expiry(self.config.tls)
  if not first then return end -- if none has loaded, the node's startup code reports that
  local is_new = first ~= self.certificate
  if file_problem and not self.file_problem then
    log.event("warning", "certificates", KEPT .. file_problem)
  elseif self.certificate and not file_problem and (self.file_problem or is_new) then
    log.event("info", "certificates", os.date("!" .. USED, first.expires))
  end
  self.certificate, self.file_problem = first, file_problem
  local problem, advice = tls.check_expiry(first)
  if problem and (is_new or now >= self.next_expiry_warning) then
    log.event("warning", "certificates", problem .. ": " .. advice)
    self.next_expiry_warning = now + EXPIRY_WARNING_SECONDS
  end
end

--- Runs the checks if they are due.
function Monitor:check()
  local now = core.now()
  if now < self.next_check then return end
  self.next_check = now + CHECK_SECONDS
  check_space(self, now)
  if self.config.tls then check_certificates(self, now) end
end

return machine_monitor
