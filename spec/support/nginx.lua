--- Runs a real nginx with its Lua module for specs, in a temporary directory, on free ports of
-- 127.0.0.1, with the modules of this tree for LuaJIT.
--
--    local server = nginx.start { locations = { ["/pid"] = "ngx.say(ngx.worker.pid())" } }
--    local answer = assert(server:get "/pid")
--    server:stop()
--
-- It ends with this process at the latest. A spec should still have `after_each(nginx.stop_all)`.
-- Requests are those of spec/support/http.lua and go to the first port.
local eventually = require "spec.support.eventually"
local http = require "spec.support.http"
local leashed = require "spec.support.leashed"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local HOST = "127.0.0.1"
local BEGINNING = "^nginx: worker process" -- the beginning of a worker's title

local nginx = {}

local Server = {}
Server.__index = Server

local running = {}

-- Debian installs nginx in a directory that is not in the PATH of users.
local PROGRAM = 'PATH="$PATH:/usr/sbin" nginx'

-- ---- its processes ----

-- Returns the ids of a process's children, separated by blanks. The file is read until it stays
-- the same, because it may be incomplete while a child ends.
local function children_of(pid)
  local path = ("/proc/%d/task/%d/children"):format(pid, pid)
  local text
  local again = scratch.read(path)
  repeat
    text, again = again, scratch.read(path)
  until text == again
  return text
end

-- Returns the title of a process, or "" if it does not exist.
local function title_of(pid)
  return scratch.read(("/proc/%d/cmdline"):format(pid)):match "^[%w :]*"
end

--- Returns its child processes: workers, including those that are shutting down, and others.
-- @treturn table list of ids
function Server:processes()
  local list = {}
  for pid in children_of(self.pid):gmatch "%d+" do list[#list + 1] = tonumber(pid) end
  return list
end

--- Returns the workers that serve requests: they have run init_worker_by_lua and are not shutting
-- down.
-- @treturn table list of process ids
function Server:workers()
  local list = {}
  for _, pid in ipairs(self:processes()) do
    local title = title_of(pid)
    if title:find(BEGINNING) and not title:find "shutting down" then list[#list + 1] = pid end
  end
  return list
end

--- Does its master process exist?
function Server:is_running()
  return self.process ~= nil and self.process:is_running()
end

-- ---- what it logs ----

--- Returns the text of the error log, also after nginx has ended.
function Server:log()
  return self.last_log or scratch.read(self.dir .. "/error.log")
end

-- nginx logs this when a peer resets a connection.
local RESET = "() failed (104: Connection reset by peer)"

--- Returns the log entries of level error and above, each with all of its lines.
-- @tparam[opt] string expected leaves out the entries that contain this text
-- @treturn table list of texts
function Server:errors(expected)
  local list, is_one = {}, false
  for line in self:log():gmatch "[^\n]+" do
    local level = line:match "^%d+/%d+/%d+ [%d:]+ %[(%a+)%]"
    if level then
      is_one = level == "error" or level == "crit" or level == "alert" or level == "emerg"
      is_one = is_one and not line:find(RESET, 1, true)
        and not (expected and line:find(expected, 1, true))
      if is_one then list[#list + 1] = line end
    elseif is_one then
      list[#list] = list[#list] .. "\n" .. line
    end
  end
  return list
end

--- Waits until the log contains a text.
-- @tparam string text plain
function Server:await_log(text)
  return eventually("the log has: " .. text, function()
    return self:log():find(text, 1, true)
  end)
end

-- ---- its configuration ----

local MODULES = "/usr/lib/nginx/modules/"

-- The path at which the worker returns its process id.
local PID = "/-/pid"

--- Returns the path of the C modules for LuaJIT, which are next to those for the specs' own Lua.
function nginx.cpath()
  local build = package.cpath:match "([^;]+)/[^/;]+/%?%.so"
  return assert(build, "no build directory in package.cpath") .. "/luajit/?.so;;"
end

local function lines_of(list, template)
  local lines = {}
  for i, item in ipairs(list) do lines[i] = template:format(item) end
  return table.concat(lines, "\n")
end

local function locations_of(map)
  local paths, blocks = {}, {}
  for path in pairs(map) do paths[#paths + 1] = path end
  table.sort(paths)
  for i, path in ipairs(paths) do
    blocks[i] = ("location %s { content_by_lua_block {\n%s\n} }"):format(path, map[path])
  end
  return table.concat(blocks, "\n")
end

local function listens(opts, numbers)
  local lines = {}
  for i, port in ipairs(numbers) do
    lines[i] = ("listen %s:%d %s;"):format(HOST, port, opts.listen[i])
  end
  return table.concat(lines, "\n")
end

local MODULE_LINE = "load_module " .. MODULES .. "%s.so;"

-- OpenResty has its modules built in.
local function is_openresty()
  return subprocess.output_of(PROGRAM .. " -v 2>&1"):find("openresty/", 1, true) ~= nil
end

nginx.is_openresty = is_openresty

local function module_lines(names)
  return is_openresty() and "" or lines_of(names, MODULE_LINE)
end

--- True if `modules` can name "ngx_stream_module".
function nginx.has_stream_module()
  return is_openresty() or uv.fs_stat(MODULES .. "ngx_stream_module.so") ~= nil
end

local TEXT = [[
$user
daemon off;
worker_processes $workers;
pid $dir/nginx.pid;
lock_file $dir/nginx.lock;
error_log $dir/error.log $level;
$modules
env TEST_TIMEOUT_SCALE;
$env
$main
events { worker_connections 4096; }
http {
  access_log off;
  client_body_temp_path $dir/body;
  proxy_temp_path $dir/proxy;
  fastcgi_temp_path $dir/fastcgi;
  uwsgi_temp_path $dir/uwsgi;
  scgi_temp_path $dir/scgi;
  lua_package_path "$tree/lua/?.lua;$tree/lua/?/init.lua;$dir/lua/?.lua;$tree/?.lua;;$stand_ins";
  lua_package_cpath "$cpath";
  lua_socket_log_errors $socket_log_errors;
  $http
  server {
    $listens
    location = $pid { return 200 $pid_variable; }
    $locations
    $server
  }
}
]]

-- Returns the text of an nginx.conf that uses no files outside of `dir`. Lua modules are also
-- looked for in its lua/. `opts` must be complete; `numbers` has a port for each of `opts.listen`.
local function conf_text(opts, dir, numbers)
  local fields = {
    workers = opts.workers,
    user = uv.getuid() == 0 and ("user %s;"):format(opts.user) or "",
    dir = dir,
    level = opts.error_log_level,
    modules = module_lines(opts.modules),
    env = lines_of(opts.env, "env %s;"),
    main = opts.main,
    tree = uv.cwd(),
    stand_ins = uv.cwd() .. "/spec/support/stand_ins/?.lua", -- for what is not installed
    cpath = nginx.cpath(),
    socket_log_errors = opts.lua_socket_log_errors and "on" or "off",
    http = opts.http,
    listens = listens(opts, numbers),
    pid = PID,
    pid_variable = "$pid",
    locations = locations_of(opts.locations),
    server = opts.server,
  }
  return (TEXT:gsub("%$([%a_]+)", fields))
end

-- ---- starting ----

local function defaults(opts)
  local all = {
    workers = 2,
    user = "root",
    main = "",
    http = "",
    server = "",
    locations = {},
    lua = {},
    env = {},
    modules = {},
    listen = { "" },
    error_log_level = "notice",
    lua_socket_log_errors = true,
  }
  for name, value in pairs(opts or {}) do
    assert(all[name] ~= nil, "no such option of nginx: " .. name)
    all[name] = value
  end
  all.modules = { "ndk_http_module", "ngx_http_lua_module", (table.unpack or unpack)(all.modules) }
  return all
end

local function write_files(self)
  for name, source in pairs(self.opts.lua) do
    scratch.write(("%s/lua/%s.lua"):format(self.dir, name), source)
  end
  scratch.write(self.dir .. "/nginx.conf", conf_text(self.opts, self.dir, self.ports))
end

-- The Lua variables of the specs are meant for another Lua.
local COMMAND = "env -u LUA_PATH -u LUA_CPATH -u LUA_INIT "
  .. PROGRAM .. " -p %s -c %s/nginx.conf -e %s/error.log"

local function try_start(self)
  for i in ipairs(self.opts.listen) do self.ports[i] = ports.free(HOST) end
  self.port = self.ports[1]
  self.address = ("%s:%d"):format(HOST, self.port)
  write_files(self)
  local dir = subprocess.quote(self.dir)
  self.process = leashed.start(COMMAND:format(dir, dir, dir), self.scratch:fresh "leash")
  self.pid = self.process.pid
end

local function accepts(self)
  local conn = http.connect(self.address)
  if conn then conn:close() end
  return conn ~= nil
end

-- Another process may have taken the free port in the meantime: then try again.
local function await(self)
  local tries = 1
  eventually("nginx serves", function()
    if self:is_running() then
      return #self:workers() == self.opts.workers and accepts(self)
    end
    local _, message = self.process:output()
    self.process:kill()
    if tries == 5 or not message:find("bind()", 1, true) then
      error("nginx did not start: " .. message, 0)
    end
    tries = tries + 1
    os.remove(self.dir .. "/error.log") -- specs count its errors
    try_start(self)
  end)
end

--- Starts nginx, and waits until all of its workers serve requests.
-- @tparam[opt] table opts
--
-- - `locations`: map of what stands behind `location` ("/path", "= /path") to Lua source
-- - `workers` (2), `user` ("root"; ignored unless root runs the spec)
-- - `main`, `http`, `server`: more text for nginx.conf on those levels
-- - `lua`: map of module names to Lua source, for `require` there
-- - `env`: list of names, or of "NAME=value"
-- - `modules`: list of names of dynamic modules, "ngx_stream_module"
-- - `listen`: list of what stands behind each address, { "", "reuseport" } for two
-- - `error_log_level` ("notice"), `lua_socket_log_errors` (true)
-- @treturn table `port`, `ports`, `address`, `pid`, `dir`
function nginx.start(opts)
  local place = scratch.new()
  local self = setmetatable({
    opts = defaults(opts),
    scratch = place,
    dir = place.path,
    ports = {}, -- one for each of `listen`
    port = nil, -- the first of them
    address = nil,
    process = nil,
    pid = nil,
    last_log = nil, -- set when nginx is stopped
  }, Server)
  running[self] = true
  assert(uv.fs_mkdir(self.dir .. "/lua", 448)) -- 0700
  try_start(self)
  await(self)
  return self
end

--- Reloads the configuration, and waits until only new workers serve requests.
-- @tparam[opt] table changes of the options, except `listen`
function Server:reload(changes)
  local old, logged = {}, #self:log()
  for name, value in pairs(changes or {}) do self.opts[name] = value end
  write_files(self)
  for _, pid in ipairs(self:workers()) do old[pid] = true end
  assert(uv.kill(self.pid, "sighup"))
  eventually("new workers serve", function()
    local refusal = self:log():sub(logged + 1):match "%[emerg%][^\n]*"
    if refusal then error("nginx did not reload: " .. refusal, 0) end
    local workers = self:workers()
    for _, pid in ipairs(workers) do
      if old[pid] then return false end
    end
    return #workers == self.opts.workers
  end)
end

-- ---- ending ----

--- Tells nginx to end once all requests are answered, without waiting for that.
function Server:quit()
  assert(uv.kill(self.pid, "sigquit"))
end

--- Waits until nginx has ended.
function Server:await_end()
  eventually("nginx has ended", function() return not self:is_running() end)
end

--- Ends nginx at once, and waits for that. It may be called again.
function Server:stop()
  if not running[self] then return end
  running[self] = nil
  if self.process then self.process:stop "TERM" end
  self.last_log = self:log()
  self.scratch:close()
end

--- For after_each.
function nginx.stop_all()
  for each in pairs(running) do each:stop() end
end

-- ---- requests ----

--- Makes a request on a new connection.
-- @tparam table request `path`, `method`, `headers`, `body`, `timeout`
-- @return `status`, `headers` and `body`, or nil and the reason
function Server:request(request)
  return http.request(self.address, request)
end

function Server:get(path, opts)
  return http.get(self.address, path, opts)
end

function Server:post(path, body, opts)
  return http.post(self.address, path, body, opts)
end

--- Sends a request without waiting for the answer.
-- @return the connection: `read(timeout)`, `close()`
function Server:send(request)
  return http.send(self.address, request)
end

--- Opens a persistent connection, whose requests are all served by the same worker.
-- @tparam[opt] number pid of the worker; not possible with "reuseport"
-- @treturn table `request`, `get`, `post`, `send`, `read`, `close`
function Server:connection(pid)
  if not pid then return assert(http.connect(self.address)) end
  local others = {}
  for _, each in ipairs(self:processes()) do
    if each ~= pid then others[#others + 1] = each end
  end
  return leashed.without(others, function()
    local conn = assert(http.connect(self.address))
    local answer = assert(conn:get(PID))
    assert(tonumber(answer.body) == pid, "another worker has answered: " .. answer.body)
    return conn
  end)
end

return nginx
