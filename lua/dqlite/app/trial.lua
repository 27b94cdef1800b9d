--- Finds out which protections work with an untested version of libdqlite. The hooks cannot be
-- removed from a process, and may crash it, so they are tried in a child process
-- (dqlite.app.trial_process).
-- @module dqlite.app.trial

local core = require "dqlite.core"
local files = require "dqlite.node.files"
local launch = require "dqlite.app.launch"
local node_core = require "dqlite.node_core"
local protection = require "dqlite.util.protection"

local ipairs = ipairs

local trial = {}

local POLL_SECONDS, RETRY_SECONDS = 0.02, 1
local NEEDED_BYTES = 100e6 -- the trial runs three nodes, and each preallocates 24 MB

local BOTH = protection.GUARD + protection.DISK

-- The trial runs, in order. One success proves that the features work, but a failure may be due to
-- a busy machine or a split vote, so each set is retried with longer timeouts. `timeout` is in
-- seconds, per step. A low `latency` makes the trial faster, but the leader steps down sooner if
-- its followers are slow. The last run tries BOTH again, in case its earlier failures came from a
-- temporary fault of the machine.
local ATTEMPTS = {
  { features = BOTH, timeout = 5, latency = 0.03 },
  { features = BOTH, timeout = 10, latency = 0.15 },
  { features = protection.GUARD, timeout = 5, latency = 0.1 },
  { features = protection.GUARD, timeout = 20, latency = 0.5 },
  { features = BOTH, timeout = 20, latency = 0.5 },
}

local SUBDIRECTORY = "/lua-dqlite.trial"

--- Removes what a trial has left in the directory of an app. Raises if that fails.
function trial.remove_files(app_dir)
  local dir = app_dir .. SUBDIRECTORY
  if not node_core.storage.list(dir) then return end
  for _, name in ipairs(files.names(dir)) do
    local path = dir .. "/" .. name
    if not node_core.storage.remove(path) then files.remove_directory(path) end
  end
  files.remove_directory(dir)
end

-- Returns the TLS options with verification off, since the certificate need not cover 127.0.0.1.
local function for_loopback(tls)
  return { ca = tls.ca, cert = tls.cert, key = tls.key, verify = false }
end

-- Returns the child's outcome and its text. Time is counted in polls rather than read from a clock,
-- so that suspending the machine does not cause a timeout.
local function await_outcome(child, timeout, host)
  local last, waited = nil, 0
  while host.pause(POLL_SECONDS) do
    local has_ended, line = child:restarts() > 0, child:state() or "step startup"
    local word, text = line:match "^(%l+) (.*)$"
    if word and word ~= "step" then return word, text end
    if has_ended then return "failed", "its process crashed during " .. (text or line) end
    waited, last = line == last and waited + POLL_SECONDS or 0, line
    if waited > timeout then return "failed", "it timed out during " .. (text or line) end
  end
  return "cancelled"
end

-- Runs one attempt in a child process. Returns the outcome and a reason. The outcome is "passed",
-- "failed", "cancelled", or "blocked" if the machine kept the trial from running (as a full disk
-- does).
local function try(attempt, config, host)
  trial.remove_files(config.dir)
  if files.expect(node_core.disk_space(config.dir)) < NEEDED_BYTES then
    return "blocked", ("it needs %s of free space in %s"):format(core.format_size(NEEDED_BYTES),
      config.dir)
  end
  local child, reason = launch.start(config.interpreter,
    [[require "dqlite.app.trial_process".run()]],
    { dir = config.dir .. SUBDIRECTORY, features = attempt.features, latency = attempt.latency,
      tls = config.tls and for_loopback(config.tls) })
  if not child then return "blocked", reason end
  -- Sent only once: if the child crashes and is restarted, it stays idle and does not rerun the
  -- trial.
  child:tell "begin"
  local outcome, text = await_outcome(child, attempt.timeout, host)
  child:stop(0)
  trial.remove_files(config.dir)
  return outcome, text
end

local function try_until_conclusive(attempt, config, host)
  while true do
    local outcome, reason = try(attempt, config, host)
    if outcome ~= "blocked" then return outcome, reason end
    host.report("the trial of this untested libdqlite cannot run yet: " .. reason)
    if not host.pause(RETRY_SECONDS) then return "cancelled" end
  end
end

--- Runs the trial in a subdirectory. Raises if the subdirectory cannot be removed.
-- @tparam table config the app's `dir`, which the caller has locked, `interpreter` and `tls`
-- @tparam table host `report(text)` reports what the trial is waiting for; `pause(seconds)` sleeps,
-- and returns false to cancel the trial
-- @treturn number|nil the features that work (dqlite.util.protection); nil if it was cancelled
-- @treturn string|nil why the other features do not work
function trial.run(config, host)
  local passed, failures = protection.NONE, {}
  for _, attempt in ipairs(ATTEMPTS) do
    if attempt.features > passed then
      local outcome, reason = try_until_conclusive(attempt, config, host)
      if outcome == "cancelled" then return nil end
      if outcome == "passed" then passed = attempt.features end
      failures[attempt.features] = outcome == "failed" and reason or nil
    end
  end
  return passed, failures[passed == protection.NONE and protection.GUARD or BOTH]
end

return trial
