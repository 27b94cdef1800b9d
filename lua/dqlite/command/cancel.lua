--- Lets Ctrl-C cancel the call that the prompt is waiting for. The signal handler only counts
-- presses; a coroutine of the blocking loop polls the count while the call waits.
-- @module dqlite.command.cancel

local blocking = require "dqlite.loop.backend.blocking"
local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local coroutines = require "dqlite.util.coroutine"
local terminal = require "dqlite.util.native".load "dqlite.terminal_core"

local error, pcall = error, pcall

local POLL_SECONDS = 0.05

-- How long to wait for the node's response after Ctrl-C before closing the connection. The longer
-- period applies if an INTERRUPT request was sent.
local GRACE_SECONDS, INTERRUPT_GRACE_SECONDS = 1, 3

local cancel = {
  -- Lua's own error message for SIGINT; dqlite.command recognizes it
  RAISED = "interrupted!",
}

--- True if Ctrl-C was pressed since the last `reset`.
function cancel.is_requested()
  return terminal.interrupts() > 0
end

--- Raises `RAISED` if Ctrl-C was pressed since the last `reset`.
function cancel.check()
  if cancel.is_requested() then error(cancel.RAISED, 0) end
end

--- Forgets earlier presses of Ctrl-C. After the first call, Ctrl-C no longer ends the program.
cancel.reset = terminal.catch_interrupts

--- Lets Ctrl-C end the program again.
cancel.release = terminal.release_interrupts

-- Asks the node to abort the running query, and returns true if the INTERRUPT request was sent.
-- Only a guarded node (one with lua-dqlite's server-side protections) supports this.
local function send_interrupt(channel)
  if not (channel.stream and channel.core:interrupt()) then return false end
  return channel.stream:send(channel.core, core.now() + GRACE_SECONDS)
end

-- Sleeps until Ctrl-C has been pressed `count` times or the deadline passes, and returns true.
-- Returns false if the statement finishes first.
local function await_presses(job, count, deadline)
  while not job.is_done and terminal.interrupts() < count do
    if deadline and core.now() >= deadline then break end
    blocking.sleep(POLL_SECONDS)
  end
  return not job.is_done
end

-- Handles the first Ctrl-C, and returns the time at which to close the connection. Returns nil,
-- meaning wait for a second Ctrl-C, for a query in a transaction on an unguarded node: if its rows
-- are left unread, the node may never release the write lock (docs/internals/server-hazards.md,
-- Locks that outlive their client).
local function begin_grace(info, channel)
  if not info.writes and send_interrupt(channel) then
    return core.now() + INTERRUPT_GRACE_SECONDS
  end
  local may_keep_lock = info.yields_rows and channel.core:transaction()
    and not channel.core:is_guarded()
  return not may_keep_lock and core.now() + GRACE_SECONDS or nil
end

local function watch(job, channel)
  if not await_presses(job, 1) then return end
  job.on_cancel()
  local deadline = begin_grace(job.info, channel)
  if await_presses(job, 2, deadline) then channel:fail("timeout", "cancelled") end
end

--- Calls a function that runs a statement. After Ctrl-C a read is interrupted, and may return only
-- some of its rows. If the function is still waiting after the grace period, or after a second
-- Ctrl-C, the connection is closed as on a timeout.
-- @tparam table conn
-- @tparam table info from dqlite.client.statement_info
-- @tparam function on_cancel called when Ctrl-C is noticed during a wait
-- @tparam function fn
-- @return as pcall
function cancel.pcall(conn, info, on_cancel, fn)
  local job = { info = info, on_cancel = on_cancel, is_done = false }
  blocking.start(function() watch(job, classes.state_of(conn).channel) end)
  local ok, result = pcall(fn)
  job.is_done = true
  return ok, result
end

--- Runs `fn` in a coroutine, waits for it, and returns its value. Raises its error, whether raised
-- or returned as `nil, err`. Ctrl-C ends the wait by raising `RAISED`, but `fn` keeps running in
-- the background, so it must have no side effects.
function cancel.wait_for(fn)
  local done, ok, value, err = blocking.cond(), nil, nil, nil
  blocking.start(function()
    ok, value, err = coroutines.pcall(fn)
    done:signal()
  end)
  while not done:wait(core.now() + POLL_SECONDS) do cancel.check() end
  if not ok then error(value, 0) end
  return value or error(err, 0)
end

return cancel
