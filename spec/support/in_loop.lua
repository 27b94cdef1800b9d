--- Makes busted run the live specs on the loop that DQLITE_LOOP names: "blocking" (the default),
-- "luv", "host", "cqueues", or a module (spec/support/loops.lua).
--
-- On every loop except the blocking one, each body of a spec (it, before_each, after_each, setup,
-- teardown, finally) runs in its own coroutine, and each file gets a final test that nothing is
-- left open.
local finalizers = require "spec.support.finalizers"
local loops = require "spec.support.loops"
local selection = require "spec.support.selection"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local in_loop = {}

local DQLITE_LOOP = os.getenv "DQLITE_LOOP" or "blocking"
local LOOP = (loops[DQLITE_LOOP] or loops.adapter)(DQLITE_LOOP)

in_loop.name, in_loop.is_concurrent, in_loop.option = LOOP.name, LOOP.is_concurrent, LOOP.option
in_loop.module, in_loop.run = LOOP.module, LOOP.run

local function nothing() return {} end

in_loop.left = LOOP.left or nothing

-- ---- hooks ----

-- A stream that counts receives. It hides its socket, since the session would otherwise receive
-- from that directly.
local function hooked_stream(stream, before_recv)
  local received = 0
  local methods = {}
  function methods.recv(_, session, deadline)
    received = received + 1
    before_recv(received)
    return stream:recv(session, deadline)
  end
  return setmetatable(methods, { __index = function(_, name)
    local method = name ~= "core_socket" and stream[name]
    return method and function(_, ...) return method(stream, ...) end
  end })
end

--- Wraps the loop of the specs with hooks, which run while a call waits.
-- @tparam table hooks `sleep(seconds)` is called before each pause between two attempts, `recv(n)`
-- before the n-th receive of a connection, `connect()` before each connection attempt
-- @tparam[opt] table plain another loop to wrap
-- @treturn table for the option `loop`
function in_loop.hooked(hooks, plain)
  local loop = {}
  plain = plain or in_loop.module()
  for name, value in pairs(plain) do loop[name] = value end
  if hooks.sleep then
    function loop.sleep(seconds)
      hooks.sleep(seconds)
      return plain.sleep(seconds)
    end
  end
  function loop.connect(address, deadline)
    if hooks.connect then hooks.connect() end
    local stream, kind, reason = plain.connect(address, deadline)
    if not stream or not hooks.recv then return stream, kind, reason end
    return hooked_stream(stream, hooks.recv)
  end
  return loop
end

-- ---- leaks of a file ----

local descriptors -- when the file began

-- Runs outside of the loop, where this test itself would have an open handle.
local function leaves_nothing_open()
  local assert = require "luassert"
  local handles = require "spec.support.handles"
  for _ = 1, 2 do -- objects that are collected first may hold others
    finalizers.collect()
    if LOOP.run_out then LOOP.run_out(watchdog.SECONDS) end
  end
  assert.same({}, in_loop.left())
  assert.equal(descriptors, handles.descriptors())
end

-- ---- busted ----

local BODIES = {
  it = true,
  before_each = true,
  after_each = true,
  strict_setup = true,
  strict_teardown = true,
  lazy_setup = true,
  lazy_teardown = true,
}

local function live_path(file)
  return file and selection.live_path(file.name)
end

-- Do its bodies run in the loop?
local function is_inside(file)
  local path = live_path(file)
  return path ~= nil and not selection.is_alone(path)
end

-- A file defines its specs when it is run.
local function load_file(busted, file)
  local reason = selection.reason_against(file.name, LOOP.name)
  if reason then return print(("\nSKIP %s: %s"):format(file.name, reason)) end
  local looks = LOOP.name ~= "blocking" and live_path(file)
  if looks then descriptors = require "spec.support.handles".descriptors() end
  file.run()
  if looks then
    busted.executors.it(live_path(file) .. " leaves nothing open", leaves_nothing_open)
  end
end

-- Like busted.safe: everything runs inside it, for the tracebacks. An error is then raised again
-- by an empty body.
local function safe_in_loop(busted, safe, descriptor, run, element)
  local ok, status = pcall(LOOP.run, safe, descriptor, run, element)
  if ok then return status end
  if busted.context.get() == element then busted.context.pop() end
  return safe(descriptor, function() error(status, 0) end, element)
end

-- Servers from 1.15 to 1.18.1 do not have RETURNING (docs/existing-clusters.md). Specs with
-- real servers that need it name it in their title, or in that of a block around them.
local function lacks_returning(busted, element)
  if not busted.getFile(element).name:find "spec/[ln]%l+/" then return false end -- live or nginx
  local can = require "spec.support.server_features"
  if not can.block_size or can.snapshot_strategy then return false end
  while element and not (element.name or ""):find "RETURNING" do
    element = busted.context.parent(element)
  end
  return element ~= nil
end

-- The tags for specs that need a compile option of SQLite
local SQLITE_OPTIONS = { fts4 = "ENABLE_FTS3", fts5 = "ENABLE_FTS5", rtree = "ENABLE_RTREE",
  dbstat = "ENABLE_DBSTAT_VTAB", secure_delete = "SECURE_DELETE" }

-- The tags for specs that need more than `make test` installs, each with a command that tries it
local TOOLS = {
  chromium = "chromedriver --version",
  namespaces = "spec/support/with_network.sh true",
  prometheus = "promtool --version",
  strace = "strace -o /dev/null true",
  valgrind = "valgrind --tool=none true",
}

local function missing_tool(tag)
  if not TOOLS[tag] then return nil end
  local output = subprocess.output_of(TOOLS[tag] .. " 2>&1 && echo works")
  return not output:find "works\n$" and ("it needs %s (%s)"):format(tag, output:match "[^\n]*")
end

-- Returns why a spec or a block cannot run on this system, or nil.
local function reason_to_skip(busted, descriptor, element)
  if descriptor == "it" and lacks_returning(busted, element) then
    return "this libdqlite has no RETURNING"
  end
  for tag in element.name:gmatch "#([%w_]+)" do
    local missing = selection.missing_rock(tag) or missing_tool(tag)
    if missing then return missing end
    if tag == "quota" and not require "dqlite.node.library".has_quota then
      return "this libdqlite has no quota"
    end
    local option = SQLITE_OPTIONS[tag]
    if option and not require "spec.support.round_trip.plain".has_option(option) then
      return "this SQLite was compiled without " .. option
    end
  end
end

-- busted keeps the bodies of finished specs, and through them each file's own copy of the library.
-- Every full collection in a later file would have to traverse all that.
local function release(busted, element)
  for _, child in ipairs(busted.context.children(element)) do
    release(busted, child)
    child.run, child.env = nil, nil
  end
end

-- What a file has left is collected before the next one begins to count descriptors.
local function release_unit_files(busted)
  busted.subscribe({ "file", "start" }, function(file)
    if file.name:find "spec/unit/" then finalizers.collect() end
    return nil, true
  end)
  busted.subscribe({ "file", "end" }, function(file)
    if file.name:find "spec/unit/" then release(busted, file) end
    return nil, true
  end)
end

local function wrap(busted)
  release_unit_files(busted)
  local safe = busted.safe
  function busted.safe(descriptor, run, element)
    if descriptor == "file" and run == element.run then
      return safe(descriptor, function() load_file(busted, element) end, element)
    end
    local reason = (descriptor == "it" or descriptor == "describe") and run == element.run
      and reason_to_skip(busted, descriptor, element)
    if reason then
      local pending = descriptor == "it" and busted.pending or busted.executors.pending
      return safe(descriptor, function() pending(reason) end, element)
    end
    local is_body = run == element.run and BODIES[descriptor] or descriptor == "finally"
    if is_body and run ~= leaves_nothing_open and is_inside(busted.getFile(element)) then
      return safe_in_loop(busted, safe, descriptor, run, element)
    end
    return safe(descriptor, run, element)
  end
  return busted
end

-- Each file loads luv again. The loop is freed with the module that was loaded first (seen in
-- LuaJIT and Lua 5.1 with luv 1.44.2), so that module is kept here.
local first_luv

-- Modules that are loaded here stay loaded for all files, together with their loop.
local function load_loop()
  require "dqlite"
  local uv = require "luv"
  uv.new_tcp():close() -- the first one opens /dev/null permanently
  uv.run "nowait"
end

--- Installs all this in busted. Call it before busted is loaded.
function in_loop.install()
  first_luv = require "luv"
  local stays = LOOP.name ~= "blocking"
  package.loaded.luv = stays and first_luv or nil
  if stays then load_loop() end
  local new_busted = require "busted.core"
  package.loaded["busted.core"] = function() return wrap(new_busted()) end
end

return in_loop
