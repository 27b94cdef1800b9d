-- random_calls.lua SEED CALLS MODULE: calls everything that a script can reach from a module, its
-- objects and their metatables, with unexpected arguments. Errors are fine, but the process must
-- survive. Each call is printed before it is made, and depends only on the seed.
local seed, CALLS, ROOT = tonumber((...)), tonumber((select(2, ...))), (select(3, ...))

local bare = require "spec.support.bare"
local core = require "dqlite.core"
local finalizers = require "spec.support.finalizers"
local random = require "spec.support.random" (seed)
local unpack = table.unpack or rawget(_G, "unpack")
local jit = rawget(_G, "jit")

if jit then jit.off() end -- compiled code does not call hooks

-- ---- what must not happen ----

local tame = {}

-- No call may wait: the clock jumps instead. Name servers are not asked. An argument of `fn` may
-- be a time to wait, which is ignored.
local skipped, now = 0, core.now
local function hurried(fn, place)
  local function hurry(...)
    local arguments, n = { ... }, select("#", ...)
    local seconds = tonumber(arguments[place])
    if seconds then
      arguments[place] = 0
      if seconds > 0 and seconds < 1e9 then skipped = skipped + seconds end
    end
    return fn(unpack(arguments, 1, n))
  end
  tame[hurry] = true
  return hurry
end
core.now = function() return now() + skipped end
core.sleep, core.poll, core.poll_fds = hurried(core.sleep, 1), hurried(core.poll, 3),
  hurried(core.poll_fds, 4)
debug.getmetatable(core.socket()).__index.look_up = function()
  return nil, "connect", "there are no names here"
end
local socket_methods = debug.getmetatable(core.socket()).__index
for name, fn in pairs(socket_methods) do socket_methods[name] = hurried(fn, 3) end

local filters = ROOT == "dqlite.core" and require "dqlite.tls_core"

-- luv is hidden, because it ends the process itself if a callback is interrupted.
package.cpath = ""

local root = require(ROOT)
local fake = ROOT == "dqlite" and require "spec.support.fake"
local listens, peers = pcall(require, "oom.peer") -- in the host of `make test-oom`

-- ---- what can be reached from a value: fields, metatables and methods ----

local Reachable = {}
Reachable.__index = Reachable

local OBJECTS = 10 -- for each class

local function sorted_keys(t)
  local keys = {}
  for key in next, t do
    if type(key) == "string" or type(key) == "number" then keys[#keys + 1] = key end
  end
  table.sort(keys, function(a, b) return tostring(a) < tostring(b) end)
  return keys
end

local function add_object(self, path, object, meta)
  local class = self.classes[meta]
  if not class then
    class = { name = rawget(meta, "__name"), methods = {}, objects = {}, make = self.make }
    self.classes[meta], self.classes[#self.classes + 1] = class, class
    self:add(path .. "<meta>", meta.__metatable and meta.__index or meta, class, 1)
  end
  local objects = class.objects
  objects[#objects < OBJECTS and #objects + 1 or random:upto(OBJECTS)] = object
end

local function add_function(self, path, fn, class)
  if not tame[fn] and debug.getinfo(fn, "S").source:find("spec/", 1, true) then return end
  local entry = self.seen[fn] or { path = path, fn = fn, class = nil }
  if not self.seen[fn] then self.functions[#self.functions + 1] = entry end
  self.seen[fn] = entry
  if class and not entry.class then
    entry.class, class.methods[#class.methods + 1] = class, entry
  end
end

--- Adds everything that can be reached from a value.
-- @tparam string path the way to it, for messages
-- @param value
-- @tparam[opt] table class the class whose methods the functions are
-- @tparam[opt=1] int depth
function Reachable:add(path, value, class, depth)
  depth = depth or 1
  local kind = type(value)
  if value == nil or value == core.null or self.foreign[value] then return end
  if kind == "function" then return add_function(self, path, value, class) end
  if kind ~= "table" and kind ~= "userdata" or self.seen[value] and not class then return end
  self.seen[value] = true
  local meta = debug.getmetatable(value)
  if type(meta) == "table" and not self.foreign[meta] then add_object(self, path, value, meta) end
  if kind == "userdata" or depth > 5 then return end
  for _, key in ipairs(sorted_keys(value)) do
    self:add(path .. "." .. key, rawget(value, key), depth < 3 and class or nil, depth + 1)
  end
end

-- Foreign functions may end the process or write files.
local function foreigners()
  local foreign = { [require] = true }
  for name, module in pairs(package.loaded) do
    if type(module) == "table" and not tostring(name):find "^dqlite" then
      foreign[module] = true
      for _, value in pairs(module) do foreign[value] = true end
    end
  end
  return foreign
end

local reached = setmetatable({
  functions = {}, -- { path =, fn =, class = whose method it is }
  classes = {}, -- { name =, methods =, objects =, make = }, also by their metatables
  seen = {},
  make = nil, -- the call whose results are being added
  foreign = foreigners(), -- values that are left out
}, Reachable)
local functions, classes = reached.functions, reached.classes

local write = io.write
io.stdout:setvbuf "line"
_G.io, _G.os = nil, nil -- luacheck: ignore

-- ---- arguments ----

local NUMBERS = { 0, -0.0, 1, 1, 2, 3, 5, 8, 64, 255, 256, 1000, 1000, 32766, 32767, 65536,
  2 ^ 20, 2 ^ 30, 2 ^ 31 - 1, 2 ^ 31, 2 ^ 32, 2 ^ 53, 2 ^ 63, 2 ^ 64, 1e300, math.huge,
  -math.huge, 0 / 0, -1, -2 ^ 31, -2 ^ 63, 0.5, 1e-300, math.maxinteger or 7, math.mininteger or 9 }

local STRINGS = { "", "\0", "a\0b", "n", "r", "rw", "string", "number", "request", "response",
  "default", "127.0.0.1:1", "@dqlite-nobody", "/", "-", "9223372036854775807", "\255\254",
  "SELECT ?, :a, ?3", "INSERT INTO t VALUES (:a, @b)", "BEGIN", "SELECT 1", "x;y",
  ("x"):rep(100), ("long "):rep(20000) }

-- Messages as both sides send them, and the tables from which they are made.
local NAMES, FRAMES, MESSAGES = {}, {}, {}
local FIELDS = { "n", "types", "sock", "wanted", "columns", "more", "id", "address", "role" }
local FILLED = {
  ROWS = { rows = { columns = { "a", "b" }, { 1, "x" }, { 0.5, core.null } } },
  STMT = { stmt = 1, params = 2 },
  SERVER = { id = 1, address = "a:1" },
  FAILURE = { code = 1, message = "no such table: t" },
  SERVERS = { servers = { { id = 1, address = "a:1", role = 0 } } },
  FILES = { files = { { name = "a", content = "12345678" } } },
  EXEC_SQL = { sql = "INSERT INTO t VALUES (?, ?)", params = { 1, "x" } },
}

local function add_messages(layouts, to_server)
  local names = {}
  for name in pairs(layouts) do names[#names + 1] = name end
  table.sort(names)
  for _, name in ipairs(names) do
    NAMES[#NAMES + 1] = name
    for _, field in ipairs(layouts[name][0] or {}) do FIELDS[#FIELDS + 1] = field end
    local ok, bytes = pcall(core.encode, name, FILLED[name] or {})
    if ok and bytes then
      local decoder = core.decoder(to_server, false, 1000)
      decoder:feed(bytes)
      FRAMES[name], FRAMES[#FRAMES + 1] = bytes, bytes
      MESSAGES[#MESSAGES + 1] = decoder:next()
    end
  end
end
add_messages(core.requests, true)
add_messages(core.responses, false)

local peer, address
if listens then peer, address = peers.listen() end

local any
local unlimited = false -- set in a finalizer, where Lua calls no hook

local function call_back()
  local fn = random:pick(functions).fn
  if unlimited and debug.getinfo(fn, "S").what ~= "C" then return nil end
  return pcall(fn, any(2), any(2))
end

local function with_metamethods(made)
  if random:chance(0.9) then return made end
  return setmetatable(made, { __index = random:chance(0.5) and call_back or error,
    __newindex = error, __len = call_back, __tostring = call_back, __eq = call_back,
    __call = call_back })
end

-- Returns the fields of a message, one of which may be wrong.
local function some_message()
  local message, wrong = {}, random:pick(FIELDS)
  for key, value in pairs(random:pick(MESSAGES)) do message[key] = value end
  if message[wrong] ~= nil then message[wrong] = any(2) end
  return message
end

local function some_table(depth)
  if depth > 3 then return {} end
  local made = random:chance(0.3) and some_message() or {}
  for i = 1, random:upto(5) - 1 do made[i] = any(depth + 1) end
  for _ = 1, random:upto(3) - 1 do made[random:pick(FIELDS)] = any(depth + 1) end
  return with_metamethods(made)
end

local function some_string()
  local kind = random:upto(4)
  if kind == 1 then return random:pick(NAMES) end
  if kind == 2 then return random:pick(FRAMES) end
  if kind == 3 then return random:pick(STRINGS) end
  local bytes = random:pick(FRAMES) .. random:pick(FRAMES)
  return bytes:sub(random:upto(3) * 8 - 7, random:upto(#bytes))
end

local function some_object(_, name)
  if not classes[1] then return nil end
  local class = random:pick(classes)
  for _, other in ipairs(classes) do
    if other.name and other.name == name then class = other end
  end
  return random:pick(class.objects)
end

local MAKERS = {
  number = function() return random:pick(NUMBERS) end,
  string = some_string,
  table = some_table,
  boolean = function() return random:chance(0.5) end,
  ["nil"] = function() return nil end,
  null = function() return core.null end,
  thread = function() return coroutine.create(call_back) end,
  ["function"] = function()
    return random:chance(0.5) and call_back or random:pick(functions).fn
  end,
  object = some_object,
}
local KINDS = { "number", "number", "string", "string", "table", "table", "boolean", "nil", "null",
  "thread", "function", "object", "object" }

function any(depth)
  return MAKERS[random:pick(KINDS)](depth)
end

-- ---- calls ----

local function show(value)
  if type(value) == "string" then return (("%q"):format(value:sub(1, 20)):gsub("\\?\n", "\\n")) end
  if type(value) == "number" or type(value) == "boolean" then return tostring(value) end
  return type(value)
end

-- Ends a call after so many instructions, even if errors are caught in it.
local limited
local function end_call()
  debug.sethook(end_call, "", 100)
  if debug.getinfo(2, "f").func ~= limited then error("it takes too long", 0) end
end

function limited(instructions, fn, ...)
  debug.sethook(end_call, "", instructions)
  local results = { pcall(fn, ...) }
  debug.sethook()
  return results
end

-- A finalizer that uses the same object in the middle of a call.
local function meddle(entry, object)
  local methods, left = entry.class and entry.class.methods or functions, 20
  return function()
    local fn = random:pick(methods).fn
    left, unlimited = left - 1, true
    if left >= 0 and debug.getinfo(fn, "S").what == "C" then pcall(fn, object, any(2), any(2)) end
    unlimited = false
  end
end

local function call(number, entry, arguments, n)
  local shown = {}
  for i = 1, n do shown[i] = show(arguments[i]) end
  write(("%d %s(%s)\n"):format(number, entry.path, table.concat(shown, ", ")))
  if random:chance(0.05) then
    return finalizers.beside(meddle(entry, arguments[1]), limited, 10000, entry.fn,
      unpack(arguments, 1, n))
  end
  return limited(300000, entry.fn, unpack(arguments, 1, n))
end

-- Returns the position and type of an argument if the error was about that.
local function expected(ok, reason)
  if ok or type(reason) ~= "string" then return nil end
  local place, kind = reason:match "bad argument #(%d+) to .- %(([%w_.]+) expected"
  return tonumber(place), kind
end

-- Tries again with better arguments while the errors tell which.
local function call_until_it_works(number, entry, object)
  local arguments, n = {}, random:upto(6) - 1
  for i = 1, n do arguments[i] = any(1) end
  if object then arguments[1], n = object, math.max(n, 1) end
  if random:chance(0.2) then
    local message, place = some_message(), object and 2 or 1
    arguments[place], arguments[place + 1], n = message.name, message, math.max(n, place + 1)
  end
  for _ = 1, 6 do
    local results = call(number, entry, arguments, n)
    local place, kind = expected(unpack(results, 1, 2))
    if not place or place > 10 or random:chance(0.1) then return results, arguments end
    arguments[place], n = (MAKERS[kind] or some_object)(1, kind), math.max(n, place)
  end
  return {}, arguments
end

-- Feeds an object: a session with a request and all answers, a decoder with a message, a socket
-- with a connection.
local SHAPES, METHODS = sorted_keys(core.run), sorted_keys(core.session_methods)
local UNFINISHED = core.encode("ROWS",
  { rows = { columns = { "a", "b" }, { 1, "x" }, more = true } })
local ANSWERS = { OPEN = "DB", PREPARE = "STMT", EXEC = "RESULT", EXEC_SQL = "RESULT",
  QUERY = "ROWS", QUERY_SQL = "ROWS", LEADER = "SERVER", CLIENT = "WELCOME", CLUSTER = "SERVERS",
  DUMP = "FILES" }

local function answer_all(session)
  local decoder, bytes = core.decoder(true, false, 2 ^ 20), session:take()
  local greets = bytes:find "^\1%z%z%z%z%z%z%z[^%z]" -- the version word, and a frame
  decoder:feed(greets and bytes:sub(9) or bytes)
  for request in decoder.next, decoder do
    local name = ANSWERS[request.name] or "EMPTY"
    for _ = 2, name == "ROWS" and random:upto(4) or 1 do session:feed(UNFINISHED) end
    session:feed(FRAMES[name])
  end
end

local function answer(session)
  if session.connect then return session:connect(address) end
  if not session.take then return session:feed(random:pick(FRAMES)) end
  local message = random:pick(MESSAGES)
  pcall(session.send, session, message.name, message)
  answer_all(session)
  session:next()
end

-- The steps of a statement's call, which a script may take in any order.
local STATEMENTS = { "SELECT a", "SELECT a, b WHERE a = ?", "INSERT INTO t VALUES (?)" }
local STEPS = {
  run = function(session, shape) bare.run(session, shape, random:pick(STATEMENTS), 7) end,
  put = function(session, shape) bare.put(session, shape, random:pick(STATEMENTS), 7) end,
  call = function(session, shape) core.call[shape](session, random:pick(STATEMENTS), 7) end,
  proceed = function(session) core.resume(session) end,
  answer = function(session) core.next_result(session) end,
  salvage = function(session) core.completed_result(session) end,
  arrive = answer_all,
  feed = function(session) session:feed "" end,
  enter = function(session) bare.enter(session) end,
  ahead = function(session) session:set_pipelined(random:chance(0.5)) end,
  next_row = function(session) session:next_row(session:cursor_id(), core.null) end,
  any = function(session) session[random:pick(METHODS)](session, any(2), any(2)) end,
}
local NAMED = sorted_keys(STEPS)

local function call_statements()
  local session = bare.open { statement_cache = random:upto(3) - 1 }
  for i = 1, 40 do
    local name = random:pick(NAMED)
    write(name, i < 40 and " " or "\n")
    pcall(STEPS[name], session, random:pick(SHAPES))
  end
end

local object, class, left = nil, nil, 0 -- an object that is used for several calls

local function choose()
  left = left - 1
  if left > 0 then return end
  left, class = random:upto(40), random:pick(functions).class or random:pick(classes)
  object = random:pick(class.objects)
  for _, made in ipairs(class.make and random:chance(0.8) and limited(300000, class.make) or {}) do
    if debug.getmetatable(made) == debug.getmetatable(object) then object = made end
  end
end

local function call_any(number)
  if classes[1] then choose() end
  local own = object and class.methods[1] and random:chance(0.8)
  local entry = random:pick(own and class.methods or functions)
  local results, arguments = call_until_it_works(number, entry, own and object)
  if own and random:chance(0.5) then pcall(answer, object) end
  if peer and random:chance(0.1) then
    peer:accept()
    pcall(peer.write, peer, random:pick(FRAMES))
  end
  reached.make = function() return entry.fn(unpack(arguments, 1, 10)) end
  for i = 2, 5 do
    if results[1] and #functions < 2000 then reached:add(entry.path .. "()", results[i], nil, 3) end
  end
end

-- Returns a wrong answer in place of the right one.
local function wrong_answer(frames)
  local other, right = random:pick(FRAMES), frames[1] or ""
  local place = random:upto(#right + 1)
  return random:pick {
    { other }, { right, other }, { right, right }, { "close" }, {},
    { other:sub(1, random:upto(#other)) },
    { right:sub(1, place - 1) .. string.char(random:upto(256) - 1) .. right:sub(place + 1) },
  }
end

-- Opens what a program opens, on a server that misbehaves from then on.
local function open()
  local server, misbehaves = fake.server(random:pick { "1.11.1", "1.14", "1.18.6" }), false
  for name, given in pairs(server.answers) do
    server.answers[name] = function(request, stream)
      local frames = type(given) == "function" and given(request, stream) or given
      return misbehaves and random:chance(0.1) and wrong_answer(frames) or frames
    end
  end
  local opts = { loop = server.loop, timeout = 5 }
  local conn, pool = root.connect(server.address, opts), root.create_pool(server.address, opts)
  misbehaves = true
  return conn, pool, root.cluster(server.address, opts)
end

reached:add(ROOT, root)
if filters then reached:add("dqlite.tls_core", filters) end
for number = 1, CALLS do
  if fake and number % 500 == 1 then
    reached.make = open
    for i, name in ipairs { "connection", "pool", "cluster" } do
      reached:add(name, (select(i, open())))
    end
  end
  call_any(number)
  if filters and number % 10 == 0 then call_statements() end
end
write(("%d functions, %d classes\n"):format(#functions, #classes))
return 1, 0
