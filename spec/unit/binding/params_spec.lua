-- Parameters: from the values of a program to those of a request.
local bare = require "spec.support.bare"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local sql = require "dqlite.client.statement_info"
local wire = require "dqlite.wire"

local null = dqlite.null
local jit = rawget(_G, "jit")
local unpack = table.unpack or rawget(_G, "unpack")
local wants = core.wants

local function assert_nothing(session)
  assert.equal(0, session:pending())
  assert.equal(0, session:outstanding())
end

-- Returns the parameters as they were sent, or the error, which check_params must return, too.
local function params(text, ...)
  local session = bare.open()
  local want, kind, reason = bare.put(session, "execute", text, ...)
  local checked = { core.check_params(sql.examine(text).numbering, text, ...) }
  if not want then
    assert.same({ "number" }, { type(checked[1]), checked[2] })
    local list = table.remove(bare.taken(session)).params
    list.types = nil
    return list
  end
  assert_nothing(session)
  -- options after a table are handled in Lua
  if want == wants.OPTIONS then return unpack(checked, 2, 3) end
  assert.same({ wants.REFUSAL, checked[2], checked[3] }, { want, kind, reason })
  return kind, reason
end

local function refused(kind, reason, text, ...)
  assert.same({ kind, reason }, { params(text, ...) })
end

local function not_named(name)
  return ("the statement has no parameter named '%s'; for options, end the call with"
    .. " dqlite.options { ... }")
    :format(name)
end

local USE_LIST = "; for IN, dqlite.list packs a list into one value"
local FOR_TABLES = "; use dqlite.list for IN (?), dqlite.row for the columns of an INSERT or"
  .. " UPDATE, or text from cjson.encode for a JSON column"
local USE_NULL = "; if the last value is nil, use dqlite.null instead"

describe("parameters one by one", function()
  it("must be as many as the statement has", function()
    assert.same({ 1, "x", null, true, n = 4 }, params("SELECT ?, ?, ?, ?", 1, "x", nil, true))
    assert.same({ null, null, n = 2 }, params("SELECT ?, ?", nil, nil))
    assert.same({ 1, 2, n = 2 }, params("SELECT :a, :b", 1, 2))
    assert.same({ n = 0 }, params("SELECT 1"))
    refused("value", "the statement has 3 parameters, 2 values were given",
      "SELECT ?, ?, ?", 1, 2)
    refused("value", "the statement has 1 parameter, 0 values were given", "SELECT ?")
    assert.same({ n = 0 }, params("SELECT 1", nil, nil))
    refused("value", "the statement has 0 parameters, 1 value was given", "SELECT 1", false)
    refused("value", "the statement has 1 parameter, 2 values were given", "SELECT ?", 1, nil)
    refused("value", "the statement has 2 parameters, 1 value was given", "SELECT :a, :b", 1)
  end)

  it("must be SQL values", function()
    refused("misuse", "parameter 2: a function is not an SQL value", "SELECT ?, ?", 1, print)
    refused("misuse", "parameter 1: a table is not an SQL value" .. FOR_TABLES,
      "SELECT ?, ?", {}, 1)
    local kind, reason = params("SELECT ?", "a\0b")
    assert.equal("value", kind)
    assert.matches("dqlite.blob", reason)
  end)
end)

describe("parameters by position", function()
  it("may be given as a list", function()
    assert.same({ 1, "x", n = 2 }, params("SELECT ?, ?", { 1, "x" }))
    assert.same({ 1, null, n = 2 }, params("SELECT ?, ?", { 1, null }))
    assert.same({ 1, null, null, n = 3 }, params("SELECT ?, ?, ?", { 1, n = 3 }))
    assert.same({ null, 2, n = 2 }, params("SELECT ?, ?", { nil, 2, n = 2 }))
    assert.same({ n = 0 }, params("SELECT 1", {}))
    assert.same({ n = 0 }, params("SELECT 1", { n = 0 }))
  end)

  it("must be as many as the statement has", function()
    refused("value", "the statement has 2 parameters, 1 value was given",
      "SELECT ?, ?", { 1, n = 1 })
    refused("value", "the statement has 1 parameter, 2 values were given" .. USE_LIST,
      "SELECT ?", { 1, 2 })
    refused("value", "the statement has 1 parameter, 2147483647 values were given" .. USE_LIST,
      "SELECT ?", { n = 2147483647 })
    refused("value", "the statement has 5 parameters, 1 value was given" .. USE_NULL,
      "SELECT ?5", { 1 })
  end)

  it("get a hint if they may have ended in nil", function()
    refused("value", "the statement has 2 parameters, 1 value was given" .. USE_NULL,
      "SELECT ?, ?", { 1, nil })
    refused("value", "the statement has 1 parameter, 0 values were given" .. USE_NULL,
      "SELECT ?", { nil })
  end)

  it("must have no holes and no other keys", function()
    refused("misuse", "the table of parameters has a hole: use dqlite.null for NULL, or"
      .. " give its length as n",
      "SELECT ?, ?", { nil, 2 })
    refused("misuse", "a table of parameters has a value beyond its field n",
      "SELECT ?", { 1, 2, n = 1 })
    for _, n in ipairs { -1, 0.5, "2", 2 ^ 31, 0 / 0, true } do
      refused("misuse", "the field n of parameters must be a whole number",
        "SELECT ?", { 1, n = n })
    end
    for _, key in ipairs { 0, -1, 1.5, true, 2 ^ 40 } do
      refused("misuse", "the keys of a table of parameters must be the positions 1 to n, or names",
        "SELECT ?", { 1, [key] = 1 })
    end
    refused("value", not_named "timeout", "SELECT 1", { timeout = 1 })
  end)

  it("may be given to a statement with names", function()
    assert.same({ 1, 2, 3, n = 3 }, params("SELECT :a, ?, @b", { 1, 2, 3 }))
    refused("value", "the statement has 2 parameters, 1 value was given" .. USE_NULL,
      "SELECT :a, :b", { 1 })
    refused("value", "the statement has 2 parameters, 3 values were given" .. USE_LIST,
      "SELECT :a, :b", { 1, 2, 3 })
    refused("value", "the table of parameters has a hole: use dqlite.null for NULL",
      "SELECT :a, :b", { nil, 2 })
    refused("value", not_named "n", "SELECT :a, :b", { 1, 2, n = 2 })
  end)
end)

describe("parameters by name", function()
  it("may be given with or without the prefix of the name", function()
    assert.same({ 1, 2, n = 2 }, params("SELECT :a, :b", { a = 1, b = 2 }))
    assert.same({ 1, 2, n = 2 }, params("SELECT :a, :b", { [":a"] = 1, b = 2 }))
    assert.same({ 1, 1, 1, n = 3 }, params("SELECT :a, @a, $a, :a", { a = 1 }))
    assert.same({ 1, 2, 1, n = 3 }, params("SELECT :a, @a, $a", { a = 1, ["@a"] = 2 }))
    assert.same({ false, null, n = 2 }, params("SELECT :a, :b", { a = false, b = null }))
  end)

  it("may have any name that SQLite accepts", function()
    assert.same({ 1, 2, n = 2 }, params("SELECT $a::b(c), :2", { ["a::b(c)"] = 1, ["2"] = 2 }))
    assert.same({ 1, n = 1 }, params("SELECT :\195\164", { ["\195\164"] = 1 }))
    assert.same({ 7, n = 1 }, params("SELECT :n", { n = 7 }))
    assert.same({ 8, n = 1 }, params("SELECT :n", { 8 }))
    assert.same({ 1, 2, n = 2 }, params("SELECT $$a, $a", { ["$$a"] = 1, ["$a"] = 2 }))
    assert.same({ 2, 2, n = 2 }, params("SELECT $$a, $a", { ["$a"] = 2 }))
  end)

  it("may be mixed with positions for those without a name", function()
    assert.same({ 1, 2, 3, n = 3 }, params("SELECT ?, :a, ?", { 1, a = 2, [3] = 3 }))
    assert.same({ "x", 2, 3, 4, 5, 6, n = 6 },
      params("SELECT ?5, :a, ?1", { "x", 2, 3, 4, 5, a = 6 }))
  end)

  it("must be complete", function()
    refused("value", "no value for ':a' (dqlite.null stands for NULL)", "SELECT :a", {})
    refused("value", "no value for '@b' (dqlite.null stands for NULL)",
      "SELECT :a, @b", { a = 1 })
    refused("value", "no value for parameter 1 (dqlite.null stands for NULL)",
      "SELECT ?, :a", { a = 1 })
    refused("value", "no value for parameter 2 (dqlite.null stands for NULL)",
      "SELECT ?1, ?3, :a", { 1, [3] = 3, a = 4 })
    refused("value", "no value for ':a' (dqlite.null stands for NULL)",
      "SELECT :a, @a", { ["@a"] = 1 })
  end)

  it("must not contain unknown names", function()
    refused("value", not_named "b", "SELECT :a", { a = 1, b = 2 })
    refused("value", not_named "@a", "SELECT :a", { a = 1, ["@a"] = 2 })
    refused("value", not_named "timeout", "SELECT :a", { timeout = 1 })
    refused("value", "the statement has 2 parameters, but a value was given for parameter 3",
      "SELECT ?, :a", { 1, a = 2, [3] = 3 })
    refused("value", "parameter 2 must be given by its name, ':a'",
      "SELECT ?, :a", { 1, 2, a = 2 })
    refused("misuse", "the keys of a table of parameters must be the positions 1 to n, or names",
      "SELECT :a", { a = 1, [true] = 2 })
  end)

  it("must be SQL values", function()
    refused("misuse", "':a': a function is not an SQL value", "SELECT :a", { a = print })
    refused("misuse", "':a': a table is not an SQL value" .. FOR_TABLES, "SELECT :a", { a = {} })
    local kind, reason = params("SELECT :a", { a = "a\0b" })
    assert.equal("value", kind)
    assert.matches("^':a': .*dqlite.blob", reason)
  end)

  it("are shown in errors with the beginning of their names", function()
    local long = ("x"):rep(100)
    refused("value", ("no value for ':%s' (dqlite.null stands for NULL)"):format(("x"):rep(59)),
      "SELECT :" .. long, {})
    refused("value", not_named(("y"):rep(60)), "SELECT :a", { a = 1, [("y"):rep(100)] = 1 })
  end)

  it("are read from the table itself, not through its metatable", function()
    local made = setmetatable({}, {
      __index = function() error "asked" end,
      __len = function() error "asked" end,
      __pairs = function() error "asked" end,
    })
    refused("value", "no value for ':a' (dqlite.null stands for NULL)", "SELECT :a", made)
    refused("value", "the statement has 1 parameter, 0 values were given" .. USE_NULL,
      "SELECT ?", made)
  end)

  it("may be as many as a statement can have", function()
    local names, wanted, given = {}, { n = 32766 }, {}
    for i = 1, 32766 do
      names[i], wanted[i], given["p" .. i] = ":p" .. i, i, i
    end
    local text = "SELECT " .. table.concat(names, ",")
    assert.same(wanted, params(text, given))
    given.p20000 = nil
    refused("value", "no value for ':p20000' (dqlite.null stands for NULL)", text, given)
  end)
end)

describe("many parameters", function()
  local function sent(count)
    local list = {}
    for i = 1, count do list[i] = i end
    local session = bare.open()
    assert.is_nil(bare.put(session, "fetch", "SELECT ?" .. (", ?"):rep(count - 1), list))
    return table.remove(bare.taken(session))
  end

  it("have a 32-bit count if a byte is too small", function()
    assert.equal(0, sent(255).schema)
    for _, count in ipairs { 256, 300, 512, 32766 } do
      local message = sent(count)
      assert.same({ 1, count }, { message.schema, message.params.n })
      assert.equal(count, message.params[count])
    end
  end)

  it("are refused if no statement could take them", function()
    assert.same({ nil, "value", "32767 values were given, but a statement accepts at most 32766" },
      { core.check_params(32767, "", { n = 32767 }) })
  end)
end)

describe("requests about statements", function()
  it("name a prepared statement by its id", function()
    local session = bare.open()
    local write = bare.prepared(session, "DELETE FROM t WHERE a = ?", 7)
    local read = bare.prepared(session, "SELECT :a", 4294967295)
    local plain = bare.prepared(session, "SELECT 1", 0)
    assert.is_nil(core.enqueue.execute(session, write, "x"))
    assert.is_nil(core.enqueue.fetch(session, read, { a = 1 }))
    assert.is_nil(core.enqueue.fetch(session, plain))
    session:close_statement(write)
    assert.is_nil(core.enqueue.fetch(session, plain))
    assert.equal(5, session:outstanding())
    local list = bare.taken(session)
    assert.same({ "EXEC", 7, 0, "x" },
      { list[1].name, list[1].stmt, list[1].db, list[1].params[1] })
    assert.same({ "QUERY", 4294967295, 1 }, { list[2].name, list[2].stmt, list[2].params[1] })
    assert.same({ "QUERY", 0, 0 }, { list[3].name, list[3].stmt, list[3].params.n })
    assert.same({ "FINALIZE", 7, 0 }, { list[5].name, list[5].stmt, list[5].db })
  end)

  it("use schema 1 for many parameters", function()
    local session = bare.open()
    local many, marks = {}, "?" .. (", ?"):rep(255)
    for i = 1, 256 do many[i] = i end
    local write, read = "DELETE FROM t WHERE a IN (" .. marks .. ")", "SELECT " .. marks
    for _, what in ipairs { write, bare.prepared(session, write, 1), read,
      bare.prepared(session, read, 2) } do
      assert.is_nil(bare.put(session, "execute", what, many))
    end
    local names = {}
    for i, message in ipairs(bare.taken(session)) do
      names[i] = message.name
      assert.same({ 1, 256 }, { message.schema, message.params.n })
    end
    assert.same({ "EXEC_SQL", "EXEC", "QUERY_SQL", "QUERY" }, names)
  end)

  it("prepare in both schemas", function()
    local session = bare.open()
    for _, schema in ipairs { 1, 0 } do
      local text = "SELECT " .. schema
      if schema == 0 then assert.is_true(session:use_old_schema()) end
      assert.is_nil(core.enqueue.prepare(session, session:new_statement(sql.examine(text))))
      local request = bare.taken(session)[1]
      assert.same({ "PREPARE", schema, text }, { request.name, request.schema, request.sql })
    end
    assert.is_false(session:use_old_schema()) -- there is no third schema
  end)

  it("must not contain a NUL", function()
    local session = bare.open()
    session:cache_statement("a\0b", { text = "a\0b", numbering = 0, plain = true })
    for _, name in ipairs { "execute", "fetch", "prepare" } do
      assert.same({ wants.REFUSAL, "value", "the statement cannot be sent" },
        { core.enqueue[name](session, "a\0b") })
      assert_nothing(session)
    end
  end)

  it("send nothing if they fail", function()
    local session = bare.open { max_message_size = 64 }
    local large = { wants.REFUSAL, "value", "the request is larger than max_message_size" }
    assert.same(large, { bare.put(session, "execute", "SELECT ?", ("x"):rep(100)) })
    assert_nothing(session)
    -- nor the requests that accompany it
    assert.same(large, { bare.put(session, "fetch", "SELECT *, ? FROM t", ("x"):rep(100)) })
    assert_nothing(session)
    assert.is_nil(core.enqueue.execute(session, "SELECT ?", 1))
    assert.equal("QUERY_SQL", bare.taken(session)[1].name)
    session:close()
    for _, name in ipairs { "execute", "fetch", "stream", "prepare" } do
      assert.same({ wants.LOST, "closed", "the connection was closed" },
        { bare.put(session, name, "SELECT 1") })
    end
  end)

  it("raise for misuse by the Lua layer", function()
    local session = bare.open()
    local info = sql.examine "SELECT 1"
    for _, case in ipairs { { "new_statement" }, { "new_statement", "x" }, { "new_statement",
      {} }, { "close_statement", "x" },
      { "cache_statement", "x" }, { "cache_statement", 1, info }, { "cache_statement", "x",
        { text = "x", numbering = "y" } },
      { "cache_statement", "x", { text = "x", numbering = session } }, { "set_cache_size", -1 },
      { "set_cache_size", "x" } } do
      assert.has_error(function() session[case[1]](session, case[2], case[3]) end)
    end
    session:leave(false)
    assert.has_error(function() core.enqueue.execute(session, "SELECT 1") end, "no call has begun")
    assert.has_error(function() core.run.execute(session, "SELECT 1") end, "no call has begun")
    assert.has_error(function() core.enqueue.execute(1, "SELECT 1") end)
    assert_nothing(session)
  end)
end)

describe("the answer to a PREPARE", function()
  local function prepare(session, text, ...)
    local what = session:new_statement(sql.examine(text))
    core.run.prepare(session, what)
    session:take()
    session:feed(wire.encode("STMT", ...))
    return what, core.resume(session)
  end

  it("contains the id of the statement", function()
    local session = bare.open()
    assert.is_nil(session:server_capabilities())
    local what, want, answer = prepare(session, "SELECT ?",
      { schema = 1, stmt = 3, params = 1, tail = 8 })
    assert.is_nil(want)
    assert.equal(what, answer)
    assert.same({ true, true }, { session:server_capabilities() })
    assert.is_nil(core.enqueue.fetch(session, what, "x"))
    assert.equal(3, bare.taken(session)[1].stmt)
    assert.equal(2, select("#", session:server_capabilities()))
  end)

  it("is useless if the number of parameters differs", function()
    local session = bare.open()
    assert.same({ wants.REFUSAL, "unsupported",
      "the server counts 2 parameters in the statement, but the client counts a different number" },
      { select(2, prepare(session, "SELECT ?", { stmt = 4, params = 2 })) })
    assert.same({ false, false }, { session:server_capabilities() }) -- it has not read the schema
    bare.put(session, "execute", "SELECT 1")
    local finalize = bare.taken(session)[2]
    assert.same({ "FINALIZE", 4 }, { finalize.name, finalize.stmt })
  end)

  it("contains no columns, and is replaced by the next answer", function()
    local session = bare.open()
    prepare(session, "SELECT ?", { schema = 1, stmt = 3, params = 1, tail = 8 })
    assert.equal("STMT", session:message().name)
    assert.has_error(function() session:columns() end)
    assert.is_false((session:next()))
    assert.has_error(function() session:message() end)
  end)
end)

if jit then
  describe("parameters that are cdata", function()
    local ffi = require "ffi"

    it("are 64-bit integers, in every form", function()
      local big = ffi.new("int64_t", 5)
      assert.same({ 5, "x", n = 2 }, params("SELECT ?, ?", big, "x"))
      assert.same({ 5, "x", n = 2 }, params("SELECT ?, ?", { big, "x" }))
      assert.same({ "x", 5, n = 2 }, params("SELECT :a, :b", { a = "x", b = big }))
      local kind, reason = params("SELECT :a", { a = ffi.new "int[1]" })
      assert.equal("misuse", kind)
      assert.matches("^':a': .*cdata that is neither int64_t nor uint64_t", reason)
      kind, reason = params("SELECT ?", { ffi.new("uint64_t", 2 ^ 63) })
      assert.equal("value", kind)
      assert.matches("^parameter 1: .*fit in 64 signed bits", reason)
    end)
  end)
end
