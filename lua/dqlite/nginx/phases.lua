--- The phases of nginx's Lua module: which ones allow a call to wait, and what to advise in the
-- others.
-- @module dqlite.nginx.phases

local platform = require "dqlite.util.platform"

local ngx = platform.ngx

local phases = {}

-- Phases with cosockets (ngx_lua's documentation, ngx.socket.tcp).
local WITH_COSOCKETS = {
  rewrite = true, server_rewrite = true, access = true, precontent = true, content = true,
  timer = true, ssl_cert = true, ssl_session_fetch = true, ssl_client_hello = true,
  proxy_ssl_cert = true, proxy_ssl_verify = true, preread = true,
}

-- Phases in which the worker serves no requests, so that a blocking call does no harm.
local OUTSIDE_OF_REQUESTS = { init = true, init_worker = true, exit_worker = true }

local IN_A_TIMER = "do it in a timer: ngx.timer.at(0, function() ... end)"
local REMEDIES = {
  init = "connect in the workers, when a request needs it, or use loop = \"blocking\" for work that"
    .. " must be done before they start",
  exit_worker = "with loop = \"blocking\" a call blocks until it is done",
  set = "do it in rewrite_by_lua or access_by_lua",
  balancer = ("do it in %s_by_lua, and pass the result on in ngx.ctx")
    :format(platform.subsystem == "stream" and "preread" or "access"),
}

--- Returns the current phase.
-- @treturn string|nil as ngx.get_phase; nil if this is not nginx
function phases.current()
  return ngx and ngx.get_phase()
end

--- Returns why no cosocket can be used here, and what to do instead.
-- @treturn string|nil nil if one can be used
function phases.refusal()
  local phase = phases.current()
  if not phase then return "the loop \"nginx\" needs nginx with its Lua module" end
  if WITH_COSOCKETS[phase] then return nil end
  return ("nginx has no sockets in the %s phase: %s"):format(phase,
    REMEDIES[phase] or IN_A_TIMER)
end

--- Returns true in the one process that does once-per-server work: worker 0, or any process outside
-- nginx.
function phases.is_first_worker()
  return not phases.current() or ngx.worker.id() == 0
end

--- Returns the number of this worker, which its successor inherits after a reload or a crash.
-- @treturn int|nil nil unless this is one of several nginx workers
function phases.worker_number()
  return ngx and ngx.worker.count() > 1 and ngx.worker.id() or nil
end

--- Returns true if a blocking call would hold up requests.
function phases.is_serving()
  local phase = phases.current()
  return phase ~= nil and not OUTSIDE_OF_REQUESTS[phase]
end

--- Writes to nginx's error log. Outside of nginx it does nothing.
-- @tparam string level such as "ERR" or "WARN"
function phases.log(level, text)
  if phases.current() then ngx.log(ngx[level], text) end
end

return phases
