--- Creates and closes the library's luv handles, so that lua_close is safe at any time.
--
-- luv's finalizer frees a handle that is still closing (1.44), or leaves it in the loop with a
-- pointer to the closed Lua state. Each of our handles therefore has a finalizer of its own, which
-- is created later and so runs earlier. It detaches all our handles from luv and from the state.
-- @module dqlite.loop.backend.luv_handles

local cleanup = require "dqlite.util.cleanup"
local core = require "dqlite.core"
local uv = require "luv"

local pairs = pairs

local handles = {}

--- True if the layout of libuv's handles is known (src/lua/os/luv.h).
handles.is_libuv_1 = uv.version_string():find "^1%." ~= nil

local finalizers = {} -- by handle, until the loop has finished closing the handle
local is_state_closing = false

-- Other finalizers may still use a detached handle. Its methods do nothing and return true.
local function ignore() return true end
local Detached = { __index = function() return ignore end }
local DETACHED = setmetatable({}, Detached)

local function detach_all()
  is_state_closing = true
  for handle in pairs(finalizers) do
    finalizers[handle] = nil
    if not handle:is_closing() then handle:close() end
    if handles.is_libuv_1 then core.detach_luv_handle(handle, Detached) end
  end
end

-- Covers handles that are created during lua_close, when new finalizers no longer run.
handles.finalizer = cleanup.on_collect(detach_all)

--- Creates a handle.
-- @tparam function create such as uv.new_timer
-- @param ... its arguments
-- @return the handle, or nil and a reason
function handles.new(create, ...)
  if is_state_closing then return DETACHED end
  local handle, reason = create(...)
  if not handle then return nil, reason end
  finalizers[handle] = cleanup.on_collect(function()
    if finalizers[handle] then detach_all() end
  end)
  return handle
end

--- Returns true during lua_close, when no handle can be used any more.
function handles.is_state_closing()
  return is_state_closing
end

--- Stops and closes a handle, unless the program has already closed it.
function handles.close(handle)
  if handle:is_closing() then return end
  handle:close(function() finalizers[handle] = nil end)
end

return handles
