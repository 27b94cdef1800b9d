--- `luadqlite node --http`: health checks, metrics and a status page. The responses are rebuilt
-- once a second, and served by a thread of the command's process, independently of the node's
-- process.
-- @module dqlite.command.http

local capacity = require "dqlite.cluster.capacity"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local format_metrics = require "dqlite.app.metrics"
local json = require "dqlite.command.json"
local node_core = require "dqlite.node_core"
local PAGE = require "dqlite.command.status_page"

local math, pcall, setmetatable, table = math, pcall, setmetatable, table

local REFRESH_SECONDS = 1
local SILENT_REFRESH_SECONDS = 20 -- a refresh then takes seconds, and delays the watchdog's probes
local HISTORY_SECONDS = 300 -- the time span of the graph
local HUNG_SECONDS = 60 -- a ready node that is silent for this long fails /livez

local TEXT = "text/plain; charset=utf-8"

local http = {}

local Server = {}
Server.__index = Server

local function publish_check(self, path, problem)
  self.server:publish(path, problem and 503 or 200, TEXT, (problem or "ok") .. "\n")
end

--- Starts listening.
-- @tparam string address an IP address or "localhost", and a port; without a host, all addresses
-- @return the server, or nil and a message
function http.start(address)
  local is_dual_stack = address:find "^:" and core.unused_port "::" -- fails without IPv6
  local numeric = address:gsub("^:", is_dual_stack and "[::]:" or "0.0.0.0:")
    :gsub("^localhost:", "127.0.0.1:")
  local server, reason = node_core.http_server(numeric, is_dual_stack)
  if not server then return nil, "--http: " .. reason end
  local self = setmetatable({
    server = server,
    refreshed_at = -math.huge,
    was_up = false, -- at that time
    responded_at = core.now(),
    history = {}, -- pairs of Unix time and writes per second (false if unknown)
    previous = nil, -- the last count of writes, with its leader and time
  }, Server)
  publish_check(self, "/livez", nil)
  publish_check(self, "/readyz", "the node is starting")
  return self
end

-- Returns why /livez fails, or nil. A restart helps only a node that hangs, not one that is waiting
-- for the others, is loading its data, or cannot be queried because of its certificate.
local function check_liveness(self, stats)
  local now = core.now()
  if stats.up or stats.state ~= "ready" or stats.certificate_problem then
    self.responded_at = now
  end
  if now - self.responded_at < HUNG_SECONDS then return nil end
  return ("the node has not responded for %.0f seconds"):format(now - self.responded_at)
end

-- Records the write rate. Each leader has its own counter, so a leader change leaves a gap.
local function add_to_history(self, stats, time)
  local history, before, now = self.history, self.previous, core.now()
  local writes = stats.cluster_writes
  local is_known = writes and before and before.leader == stats.leader and writes >= before.writes
  local rate = is_known and math.floor(10 * (writes - before.writes) / (now - before.time)) / 10
  self.previous = writes and { leader = stats.leader, writes = writes, time = now }
  history[#history + 1] = { time, rate or false }
  while history[1][1] < time - HISTORY_SECONDS do table.remove(history, 1) end
end

local function summary_for_page(self, stats, time)
  return json.encode { time = time, address = stats.address, problem = stats.problem,
    leader = stats.leader, term_seconds = stats.term_seconds, members = stats.members,
    version = stats.version, libdqlite = stats.libdqlite, lock_seconds = stats.cluster_lock_seconds,
    wal_held = stats.cluster_wal_held, history = self.history, quota = stats.quota,
    quota_summary = stats.quota and capacity.summary(stats.quota) }
end

local function publish_all(self, app)
  local stats, time = app:stats(), node_core.wall_clock()
  self.was_up = stats.up
  add_to_history(self, stats, time)
  publish_check(self, "/livez", check_liveness(self, stats))
  publish_check(self, "/readyz", stats.problem)
  self.server:publish("/metrics", 200, "text/plain; version=0.0.4; charset=utf-8",
    format_metrics(stats))
  self.server:publish("/status.json", 200, "application/json", summary_for_page(self, stats, time))
  self.server:publish("/", 200, "text/html; charset=utf-8", PAGE)
end

--- Rebuilds the HTTP responses, at most once per REFRESH_SECONDS. Errors are reported on /readyz
-- rather than raised, so that they cannot stop the node.
-- @tparam App app
-- @tparam boolean is_silent the node has failed its latest probe
function Server:refresh(app, is_silent)
  local interval = is_silent and not self.was_up and SILENT_REFRESH_SECONDS or REFRESH_SECONDS
  if core.now() < self.refreshed_at + interval then return end
  self.refreshed_at = core.now()
  local ok, err = pcall(publish_all, self, app)
  if ok then return end
  publish_check(self, "/livez", nil)
  publish_check(self, "/readyz", "cannot collect statistics: " .. errors.describe(err))
end

--- Makes the readiness check fail while the node stops.
function Server:drain()
  publish_check(self, "/readyz", "the node is stopping")
end

function Server:stop()
  self.server:stop()
end

return http
