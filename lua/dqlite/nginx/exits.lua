--- Makes ngx.exit, ngx.redirect and ngx.exec raise where they would report success for writes that
-- are rolled back: they never return, so the transaction around them never commits.
-- @module dqlite.nginx.exits

require "resty.core.exit" -- which replaces ngx.exit, and would drop our wrapper if it came later

local errors = require "dqlite.error"
local phases = require "dqlite.nginx.phases"

local pairs, pcall, rawset, select, tonumber = pairs, pcall, rawset, select, tonumber
local ngx = require "dqlite.util.platform".ngx --[[@as table]]
local registry = debug.getregistry()

---@class dqlite.nginx.exits
local exits = {}

-- The key of the set of tests. If the library is loaded again, its copies share the wrappers.
local TESTS = "dqlite.nginx.exits"

local NEVER_COMMITS = "ngx.%s inside a transaction would report success for writes that are rolled"
  .. " back: return from the transaction's function first"

-- The application may have set an error status, which other codes would replace.
local function keeps_error_status(code)
  return (code == ngx.OK or code == 200) and ngx.status >= 400
end

local function reports_success(name, code, jumps)
  if phases.current() == "timer" or phases.refusal() then return false end
  if name == "req.set_uri" then return jumps end
  if name ~= "exit" then return true end
  code = tonumber(code) or ngx.ERROR -- nginx refuses it itself
  return code ~= ngx.ERROR and code < 400 and select(2, pcall(keeps_error_status, code)) ~= true
end

local function wrap(name, leave)
  return function(...)
    if not reports_success(name, ...) then return leave(...) end
    for is_inside in pairs(registry[TESTS]) do
      if is_inside() then errors.misuse(NEVER_COMMITS:format(name)) end
    end
    return leave(...)
  end
end

if not registry[TESTS] then
  registry[TESTS] = setmetatable({}, { __mode = "k" })
  for _, name in pairs { "exit", "redirect", "exec" } do
    if ngx[name] then ngx[name] = wrap(name, ngx[name]) end -- the stream module has only the first
  end
  if ngx.req.set_uri then rawset(ngx.req, "set_uri", wrap("req.set_uri", ngx.req.set_uri)) end
end

--- Makes those functions raise while a test returns true.
---@param is_inside fun(): boolean? the caller must keep a reference to it
function exits.refuse_if(is_inside)
  registry[TESTS][is_inside] = true
end

return exits
