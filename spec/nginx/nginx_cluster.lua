--- A cluster of real nodes, and an nginx whose Lua code knows their addresses:
--
--    local both = nginx_cluster.start { locations = { ["/one"] = [[
--      local conn = assert(require "dqlite".connect(require "spec_where"))
--      ngx.print(conn:fetchval "SELECT 1")]] } }
--    both.cluster:leader():kill()
--    both.server:get "/one"
--
-- with `after_each(nginx_cluster.stop_all)`.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local uv = require "luv"

local nginx_cluster = {}

nginx_cluster.STEADY = cluster.STEADY

local function module_of(addresses)
  return ("return { '%s' }\n"):format(table.concat(addresses, "', '"))
end

--- Returns the options for an nginx that uses a running cluster. They include the module
-- `spec_where`.
-- @tparam table members from cluster.start; if it has proxies, their addresses are used
-- @tparam[opt] table opts of nginx.start
-- @treturn table
function nginx_cluster.options(members, opts)
  local all, lua = {}, {}
  for name, value in pairs(opts or {}) do all[name] = value end
  for name, source in pairs(all.lua or {}) do lua[name] = source end
  lua.spec_where = module_of(members.proxied and members:proxied_addresses()
    or members:addresses())
  all.lua = lua
  return all
end

--- Starts both.
-- @tparam[opt] table opts of nginx.start
-- @tparam[opt] table cluster_opts of cluster.start: three nodes
-- @treturn table `cluster`, `server`
function nginx_cluster.start(opts, cluster_opts)
  local members = cluster.start(cluster_opts)
  return { cluster = members, server = nginx.start(nginx_cluster.options(members, opts)) }
end

-- ---- Lua code in the workers ----

--    local three = cluster.start()
--    local server = nginx_cluster.start_inside(three)
--    local inside = nginx_cluster.inside(server)
--    assert.equal(2, inside "return pool:fetchval 'SELECT 1 + 1'")
--
-- Each chunk runs in a separate request. The call returns the chunk's results (tables without
-- cycles; null and cdata as texts; errors of the client with their fields), or raises its error. A
-- chunk can use:
--
-- * `dqlite`, `cjson`, and `where`, the addresses of the nodes
-- * `pool`: one for each worker, whose timeouts are the watchdog's
-- * `kept`: a table that stays in the worker
-- * `elapsed(fn)`: returns the seconds that `fn` took, and what it returned
-- * `raises(fn, ...)`: returns the text of what `fn` raises, and fails if it does not
-- * `WATCHDOG`: the seconds for a call that is expected to succeed
-- * `HOUR`: a timeout that the chunk must not wait for; if it does, the watchdog ends the spec
-- * `await(fn)`: waits until `fn` returns a true value
-- * `run_all(jobs)`: runs a list of functions in light threads
-- * `gate()`: waits for nginx_cluster.at_gate
local PATH = "/-/inside"

-- Runs in LuaJIT.
local MODULE = [==[
local dqlite = require "dqlite"
local fields = require "dqlite.error".is_error

local inside = {}

local env = setmetatable({
  dqlite = dqlite, where = require "spec_where", kept = {}, cjson = require "cjson",
  WATCHDOG = require "spec.support.watchdog".SECONDS, HOUR = 3600,
}, { __index = _G })

function env.await(fn)
  while not fn() do ngx.sleep(0.002) end
end

function env.run_all(jobs)
  local threads = {}
  for i, job in ipairs(jobs) do threads[i] = ngx.thread.spawn(job) end
  for _, thread in ipairs(threads) do assert(ngx.thread.wait(thread)) end
end

-- A file is used, since another request would change how a worker treats its first one.
function env.gate()
  local path = ngx.config.prefix() .. "gate"
  assert(io.open(path, "w")):close()
  env.await(function() return not os.rename(path, path) end)
end

function env.elapsed(fn)
  ngx.update_time()
  local began = ngx.now()
  local result, err = fn()
  ngx.update_time()
  return ngx.now() - began, result, err
end

function env.raises(fn, ...)
  local ok, err = pcall(fn, ...)
  if ok then error("nothing was raised", 2) end
  return tostring(err)
end

env.pool = assert(dqlite.create_pool(env.where,
  { timeout = env.WATCHDOG, busy_timeout = env.WATCHDOG }))

local literal

local function pairs_of(value)
  local parts = {}
  for key, each in pairs(value) do
    parts[#parts + 1] = ("[%s]=%s"):format(literal(key), literal(each))
  end
  return "{" .. table.concat(parts, ",") .. "}"
end

local function error_of(err)
  return pairs_of {
    kind = err.kind, message = err.message, fatal = err.fatal, retryable = err.retryable,
    ambiguous = err.ambiguous, name = err.name, index = err.index, text = tostring(err),
  }
end

function literal(value)
  local kind = type(value)
  if fields(value) then return error_of(value) end
  if kind == "table" then return pairs_of(value) end
  if kind == "string" then return ("%q"):format(value) end
  if kind == "number" then return ("%.17g"):format(value) end
  if kind == "nil" or kind == "boolean" then return tostring(value) end
  return ("%q"):format(tostring(value))
end

local function answer(ok, ...)
  local parts = { literal(ok), tostring(select("#", ...)) }
  for i = 1, select("#", ...) do parts[i + 2] = literal((select(i, ...))) end
  ngx.print("return ", table.concat(parts, ","))
end

local function describe(err)
  return debug.traceback(tostring(err), 2)
end

--- Runs the body of the request.
function inside.run()
  ngx.req.read_body()
  local chunk, wrong = loadstring(ngx.req.get_body_data(), "=inside")
  if not chunk then return answer(false, wrong) end
  setfenv(chunk, setmetatable({}, { __index = env }))
  answer(xpcall(chunk, describe))
end

return inside
]==]

--- Starts an nginx for a cluster, in which chunks can run. It does not log errors of sockets unless
-- `opts.lua_socket_log_errors` says so.
-- @tparam table members of cluster.start
-- @tparam[opt] table opts of nginx.start
-- @treturn table
function nginx_cluster.start_inside(members, opts)
  opts = nginx_cluster.options(members, opts)
  opts.locations = opts.locations or {}
  opts.locations["= " .. PATH] = "require 'spec_inside'.run()"
  opts.lua.spec_inside = MODULE
  opts.lua_socket_log_errors = opts.lua_socket_log_errors or false
  opts.http = (opts.http or "") .. "\nclient_body_buffer_size 16m; client_max_body_size 64m;"
  return nginx.start(opts)
end

local function results(answer, reason)
  assert(answer, reason)
  assert(answer.status == 200, ("status %d: %s"):format(answer.status, answer.body))
  -- Lua 5.1 writes a line break as a backslash and the break, and \r and \0 as escapes
  local chunk = assert(load(answer.body, "=answer"))
  return chunk()
end

local function unwrap(ok, n, ...)
  if not ok then error((...), 0) end
  return table.unpack({ ... }, 1, n)
end

--- Returns a function that runs chunks in a server, in any worker.
-- @tparam table server
-- @param[opt] conn from `server:connection(pid)`, to select a worker
-- @treturn function
function nginx_cluster.inside(server, conn)
  return function(source)
    return unwrap(results((conn or server):post(PATH, source)))
  end
end

--- Sends a chunk without waiting for its results.
-- @treturn table pending: `results()`, and `request`, the result of `server:send`
function nginx_cluster.send_inside(server, source)
  local request = assert(server:send { path = PATH, method = "POST", body = source })
  return {
    request = request,
    results = function() return unwrap(results(request:read())) end,
  }
end

--- Waits until a chunk calls `gate()`, and holds it there while a function runs.
function nginx_cluster.at_gate(server, fn)
  local path = server.dir .. "/gate"
  eventually("a chunk is at the gate", function() return uv.fs_stat(path) end)
  fn()
  assert(os.remove(path))
end

--- For after_each.
function nginx_cluster.stop_all()
  nginx.stop_all()
  cluster.stop_all()
end

return nginx_cluster
