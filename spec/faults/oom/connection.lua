-- Connecting, and what the catalogue does not have: lost connections, mistakes, and tostring.
local calls = require "spec.faults.oom.calls"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local outcomes = require "spec.support.outcomes"
local quiet = require "spec.faults.oom.quiet"

local scenario, fails = calls.scenario, calls.fails

local function failing(...)
  return { ["DELETE FROM t"] = { ... } }
end

local function delete(conn)
  return conn:execute "DELETE FROM t"
end

-- ---- connect ----

local function connect(server)
  local conn, err = dqlite.connect(server.address, { loop = server.loop, timeout = 0.05 })
  if not conn then return nil, err end
  server.conn = conn
  return conn:is_open()
end

local function after_connect(_, server)
  if server.conn then return calls.after(nil, server.conn, server) end
end

local function connects(name, answers, want)
  return scenario(name, function()
    return quiet.server(fake.scripted(answers))
  end, connect, want, function() end)
end

-- Returns a function that opens a connection and makes an object with one of its methods.
local function with_object(method, argument)
  local open = calls.opener {}
  return function()
    local conn, server = open()
    return conn, server, assert(conn[method](conn, argument))
  end
end

local function shows(method, argument, text)
  return calls.with("free", scenario("tostring after " .. method, with_object(method, argument),
    function(_, _, object) return tostring(object) end, { text }))
end

-- An atomic list on a guarded node, which may refuse it with this code.
local function atomic(name, refusal)
  local function open()
    local server = guarded(calls.server())
    server.refusal = refusal
    return assert(dqlite.connect(server.address, { loop = server.loop })), server
  end
  local writes, changed = { "DELETE FROM t", "DELETE FROM u" }, { rows_affected = 1 }
  return scenario(name, open, function(conn)
    return conn:atomic { { writes[1] }, { "SELECT ?", ("x"):rep(999) }, { writes[2] } }
  end, { { changed, { { a = 1 } }, changed } }, calls.all_or_nothing(writes))
end

-- A script whose writes are pipelined.
local function pipelined_script()
  local writes = {}
  for i = 1, 6 do writes[i] = "DELETE FROM t" .. i end
  local text = "BEGIN IMMEDIATE;" .. table.concat(writes, ";") .. "; COMMIT"
  return scenario("script: pipelined", function()
    local server = guarded(calls.server())
    return assert(dqlite.connect(server.address, { loop = server.loop })), server
  end, function(conn) return conn:script(text) end, { 8 }, calls.all_or_nothing(writes))
end

return {
  scenario("connect", function() return calls.server() end, connect, { true }, after_connect),
  connects("connect: no leader",
    { LEADER = { fake.frame("SERVER", { id = "0", address = "" }) } }, fails "no_leader"),
  connects("connect: another leader",
    { LEADER = { fake.frame("SERVER", { id = "2", address = "b:1" }) } }, { true }),
  connects("connect: refused", { OPEN = { fake.failure(1, "no") } }, fails "sql"),
  connects("connect: closed", { LEADER = { "close" } }, fails "closed"),
  scenario("connect: a malformed address", function() end, function()
    return dqlite.connect("127.0.0.1:0")
  end, fails "value", function() end),

  scenario("an error that ends the connection", failing(fake.failure(10250, "not leader")),
    delete, fails("not_leader", { retryable = true, fatal = true })),
  scenario("no answer", calls.opener(failing(), { timeout = 1 }), delete,
    fails("timeout", { ambiguous = true })),
  scenario("the end of the connection", failing "close", delete,
    fails("closed", { ambiguous = true })),
  scenario("an answer that cannot be read", failing "\1\0\0\0\6\0\0\0\0\0\0\0\0\0\0\0", delete,
    fails "protocol"),
  scenario("a refused statement", {}, function(conn) return conn:execute "SELECT 1; SELECT 2" end,
    fails "value"),

  scenario("prepare: refused", {}, function(conn) return conn:prepare "CREATE TABLE t (a)" end,
    fails "value"),
  scenario("pipeline: refused", {}, function(conn)
    return conn:pipeline { { "SELECT 1" }, { "COMMIT" } }
  end, fails("value", { index = 2 })),
  scenario("pipeline: cut off", failing "close", function(conn)
    local results, err =
      outcomes(conn:pipeline { { "SELECT 1" }, { "DELETE FROM t" }, { "SELECT 1" } })
    if not results then return nil, err end
    return results[1], results[2].error.kind, results[3].error.kind
  end, { { { a = 1 } }, "closed", "closed" }),
  atomic "atomic: in a group",
  atomic("atomic: refused by the node", 1100),
  pipelined_script(),
  scenario("rows: a step after their end", {}, function(conn)
    local step = conn:rows "SELECT a FROM t"
    assert(conn:ping())
    return nil, select(2, pcall(step))
  end, fails "closed"),
  scenario("a transaction that is closed", with_object "begin",
    function(_, _, tx) tx:__close() end, {}),

  shows("begin", "deferred", "dqlite transaction (open)"),
  shows("prepare", "SELECT 1", "dqlite statement (open)"),
  calls.with("free", scenario("tostring", {}, tostring,
    { "dqlite connection to 127.0.0.1:9001 (open)" })),
  calls.with("free", scenario("tostring of an error", function()
    local conn, server = fake.open()
    server:on("DELETE FROM t", { fake.failure(1, "no") })
    local _, err = conn:execute "DELETE FROM t"
    conn:close()
    return err
  end, function(err) return "error: " .. err end,
    { "error: sql: no (SQLITE_ERROR, 1) at 127.0.0.1:9001" }, function() end)),
}
