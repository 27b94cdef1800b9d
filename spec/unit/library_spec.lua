-- Compares the doc comments of the public modules with the code: everything public must be in both,
-- under the same names. An error says where something is missing.
-- Tags: #node
local dqlite = require "dqlite"
local events = require "dqlite.config.events"
local fake = require "spec.support.fake"
local public = require "spec.support.public"

local modules, words, fields_of = public.modules, public.words, public.fields
local compare, none = public.compare, public.none

-- Modules that are loaded when a field of dqlite is first used.
local ON_DEMAND = public.upvalue(getmetatable(dqlite), "ON_DEMAND")

local function each_surface(visit)
  for _, module in ipairs(modules) do
    if module.own then visit(module.own) end
    for _, class in pairs(module.classes) do visit(class) end
  end
end

describe("a public module", function()
  it("has a page in the reference if nothing in the library requires it", function()
    local problems, known = {}, {}
    for _, module in ipairs(modules) do known[module.path] = true end
    for _, path in ipairs(public.entrances()) do
      if not known[path] then
        problems[#problems + 1] = path .. " is for programs (no file of lua/ requires it): name it"
          .. " in config.ld"
      end
    end
    none(problems)
  end)

  it("is one that the examples require, or a field of dqlite", function()
    local problems, known = {}, {}
    for _, module in ipairs(modules) do known[module.name] = module end
    local used = public.required_by "find examples -name '*.lua'"
    for name, value in pairs(dqlite) do
      if type(value) == "table" then used["dqlite." .. name] = "lua/dqlite/init.lua" end
    end
    for field, name in pairs(ON_DEMAND) do
      assert.equal(require(name), dqlite[field])
      used[name] = "lua/dqlite/init.lua"
    end
    for name, where in pairs(used) do
      if not known[name] then
        problems[#problems + 1] = ("%s is used by %s and not in config.ld"):format(name, where)
      end
    end
    none(problems)
  end)

  it("has LDoc comments for its public functions, and for no others", function()
    local problems = {}
    each_surface(function(surface)
      compare(problems, surface.functions, ("the code of %s (%s)"):format(surface.definition,
        surface.path), surface.documented, "its LDoc comments (mark what is internal @local)")
    end)
    for _, module in ipairs(modules) do
      for _, item in ipairs(module.strays) do
        problems[#problems + 1] = ("%s: %s is no method: mark it @local"):format(module.path,
          item.name)
      end
    end
    none(problems)
  end)
end)

-- ---- objects ----

local function objects(refusal)
  local conn = fake.open()
  local server = fake.scripted {}
  local cluster = assert(dqlite.cluster(server.address, { loop = server.loop }))
  local _, err = dqlite.connect "no address"
  local made, host = pcall(dqlite.host.new) -- not in Lua 5.1
  return {
    ["dqlite.Connection"] = conn,
    ["dqlite.Statement"] = assert(conn:prepare "SELECT a FROM t"),
    ["dqlite.Transaction"] = assert(conn:begin()),
    ["dqlite.Error"] = err,
    ["dqlite.Cluster"] = cluster,
    ["dqlite.View"] = cluster:node "10.0.0.1:9001",
    ["dqlite.Pool"] = assert(dqlite.create_pool(server.address,
      { loop = server.loop, min_size = 0 })),
    ["dqlite.store.Memory"] = dqlite.store.memory(),
    ["dqlite.store.Yaml"] = dqlite.store.yaml "cluster.yaml",
    ["dqlite.wire.Decoder"] = dqlite.wire.decoder "request",
    ["dqlite.session.Session"] = assert(dqlite.session.connect(server.address,
      { loop = server.loop })),
    ["dqlite.host.Host"] = made and host or nil,
    ["dqlite.node.Node"] = assert(dqlite.node.new { address = "127.0.0.1:1", dir = "node" }),
    ["dqlite.app.App"] = not refusal and assert(require "dqlite.app".new {
      address = "127.0.0.1:1", dir = "/dev/null" }) or nil,
    ["resty.dqlite"] = require "resty.dqlite".new(),
  }
end

describe("an object", function()
  local real
  local refusal = require "dqlite.node.library".refusal
  if refusal then pending "of dqlite.app: needs a tested libdqlite" end

  before_each(function() real = objects(refusal) end)

  it("has the methods that were compared, and the fields of its class", function()
    local problems = {}
    each_surface(function(surface)
      local object = real[surface.definition]
      if not object then return end
      assert.equal(surface.value, debug.getmetatable(object))
      for name, field in pairs(fields_of(surface.definition)) do
        if not field.opt and object[name] == nil then
          problems[#problems + 1] = ("%s has no '%s'"):format(surface.definition, name)
        end
      end
    end)
    none(problems)
  end)

  -- A script that is not trusted may have it, and others of its class must not notice.
  it("does not let scripts reach its class", function()
    real.value, real.socket = dqlite.blob "x", require "dqlite.core".socket()
    local lsqlite3 = require "dqlite.lsqlite3"
    lsqlite3.configure { "127.0.0.1:1" }
    real.lsqlite3 = lsqlite3.open "people.db"
    real.luasql = require "dqlite.luasql".dqlite()
    for name, object in pairs(real) do
      assert.is_string(getmetatable(object), name)
      assert.is_nil((debug.getmetatable(object).__index or {}).__index, name)
    end
  end)

  it("of a connection shows only texts and numbers", function()
    for _, name in ipairs { "Connection", "Statement", "Transaction" } do
      for field, value in pairs(real["dqlite." .. name]) do
        local is_plain = type(value) == "string" or type(value) == "number"
        assert.is_true(is_plain or field == "opaque", name .. "." .. field)
      end
      assert.same({}, debug.getmetatable(real["dqlite." .. name].opaque).__index)
    end
  end)

  it("with the state of a pool has the fields of its class", function()
    local problems, stats = {}, real["dqlite.Pool"]:stats()
    compare(problems, stats, "pool:stats()", fields_of("dqlite.PoolStats"),
      "dqlite.PoolStats")
    compare(problems, stats.latency, "its latency", fields_of("dqlite.PoolLatency"),
      "dqlite.PoolLatency")
    none(problems)
  end)

  it("that is an error has the fields of its class, and one of its kinds", function()
    local errors, problems, given = require "dqlite.error", {}, {}
    local fields = fields_of("dqlite.error")
    for name in pairs(fields) do given[name] = name == "kind" and "sql" or "text" end
    local err = errors.new(given)
    err.index, err.partial, err.results = 1, true, {} -- set by calls with several statements
    compare(problems, err, "an error", fields, "dqlite.Error")
    compare(problems, public.upvalue(errors, "KINDS"), "KINDS of lua/dqlite/error.lua",
      words "ErrorKind", "dqlite.ErrorKind")
    none(problems)
  end)
end)

describe("the definitions for editors", function()
  local text

  setup(function()
    local subprocess, dir = require "spec.support.subprocess", require "spec.support.scratch".new()
    text = subprocess.output_of(("%s && cat %s/*.lua"):format(
      subprocess.lua_command("library/generate.lua", dir.path), dir.path))
    dir:close()
  end)

  -- Returns the types in the tags of one kind that precede a method.
  local function types(method, tag)
    local at, list = assert(text:find("\nfunction " .. method .. "(", 1, true), method), {}
    local comment = text:sub(at - 3000, at):match ".*\n\n(.*)$"
    for each in comment:gmatch("@" .. tag .. " (%S+)") do list[#list + 1] = each end
    return table.concat(list, ", ")
  end

  it("give strict objects results that are nil only if the call does not raise", function()
    for method, results in pairs {
      ["Connection:strict"] = "dqlite.StrictConnection",
      ["Pool:strict"] = "dqlite.StrictPool",
      ["Pool:fetch"] = "dqlite.Row[]|nil, dqlite.Error",
      ["StrictPool:fetch"] = "dqlite.Row[]",
      ["StrictPool:fetchone"] = "dqlite.Row|nil",
      ["StrictPool:acquire"] = "dqlite.StrictConnection",
      ["StrictPool:dict"] = "dqlite.StrictDict",
      ["StrictPool:lock"] = 'dqlite.StrictLock|any, "timeout"',
      ["StrictConnection:begin"] = "dqlite.StrictTransaction",
      ["StrictConnection:prepare"] = "dqlite.StrictStatement",
      ["StrictConnection:pollfd"] = "integer|nil",
      ["StrictStatement:fetchone"] = "dqlite.Row|nil",
      ["StrictTransaction:commit"] = "true",
      ["StrictLock:renew"] = "true",
      ["StrictDict:incr"] = "number|nil, string",
      ["StrictDict:get_keys"] = "string[]",
    } do
      assert.equal(results, types(method, "return"), method)
    end
  end)

  it("pass strict objects to the functions of strict objects", function()
    assert.matches("conn:dqlite.StrictConnection", types("StrictLock:transaction", "param fn"))
    assert.matches("lock:dqlite.StrictLock", types("StrictPool:lock", "param fn%?"))
  end)
end)

-- ---- other names ----

describe("events", function()
  -- Returns all events that an observer reports, with every possible field.
  local function told()
    local list = {}
    local observer = events.new(function(event) list[#list + 1] = event end, 0)
    local channel = { address = "a", cause = "b", loop = { now = function() return 2 end } }
    local arguments = {
      connected = { channel, 1 }, closed = { channel }, leader_changed = { "a", "b" },
      retried = { "err", 1 }, waited = { 1, true }, started = { "a", "SELECT 1" },
      leaked = { "text" }, conflicted = { "SELECT 1", 1 },
    }
    for name, method in pairs(getmetatable(observer)) do
      local given = arguments[name]
      if given then method(observer, given[1], given[2]) end
    end
    observer:ended("a", "SELECT 1", "err", 1)
    return list
  end

  it("have the names and the fields of their class", function()
    local problems, names, fields = {}, {}, {}
    local stderr = io.stderr
    rawset(io, "stderr", { write = function() end }) -- a leak is also reported there
    local list = told()
    rawset(io, "stderr", stderr)
    for _, event in ipairs(list) do
      names[event.name] = true
      for field in pairs(event) do fields[field] = true end
    end
    compare(problems, names, "lua/dqlite/config/events.lua", words "EventName",
      "dqlite.EventName")
    compare(problems, fields, "lua/dqlite/config/events.lua", fields_of("dqlite.Event"),
      "dqlite.Event")
    none(problems)
  end)
end)

describe("a type of a column", function()
  it("is one that the codec knows", function()
    local values = { TEXT = "a", ISO8601 = "a", BLOB = "a", BOOLEAN = true, FLOAT = 0.5,
      INTEGER = 1, UNIXTIME = 1, NULL = dqlite.null }
    local problems = {}
    for name, value in pairs(values) do
      local fields = { sql = "?", params = { value, types = { name } } }
      assert.is_string(dqlite.wire.encode("QUERY_SQL", fields))
    end
    compare(problems, values, "the codec", words "ColumnType", "dqlite.ColumnType")
    none(problems)
  end)
end)
