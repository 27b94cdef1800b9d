--- Shared by the specs of misuse: a server in this process, a list of all calls that wait, and
-- assertions on refused calls.
local assert = require "luassert"
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"
local paths = require "spec.support.paths"
local patient = require "spec.support.patient"
local raises = require "spec.support.raises"

local misused = {}

local ALL = "SELECT a FROM t"
misused.ALL = ALL -- returns 1 and 2 in two frames

--- For before_each: starts a server. `source` has its answers.
function misused.start()
  misused.source = fake.server()
  misused.server = fake_tcp.start(misused.source)
  misused.source:on(ALL, {
    fake.rows { columns = { "a" }, { 1 }, more = true },
    fake.rows { columns = { "a" }, { 2 } },
  })
end

--- Has every connection ended?
function misused.is_over()
  return misused.server.peers == 0
end

--- For after_each: stops the server and asserts that the client has left nothing open.
function misused.stop()
  misused.server:finish()
end

--- Opens a connection to it.
function misused.connect(opts)
  return assert(dqlite.connect(misused.server.address, patient(opts)))
end

local function use_of(conn, path, text)
  local target = path.prepared and assert(conn:prepare(text)) or conn
  return function() target[path.method](target, paths.arguments(path, text)) end
end

--- Returns all calls that wait, on an open connection and its statements. Each is a function of one
-- line, which an error must name.
function misused.uses_of(conn)
  local uses = {
    RETURNING = function() conn:fetch "DELETE FROM t RETURNING a" end,
    ["rows of RETURNING"] = function() conn:rows "DELETE FROM t RETURNING a" end,
    ["OR FAIL"] = function() conn:execute "INSERT OR FAIL INTO t VALUES (1)" end,
    prepare = function() conn:prepare(ALL) end,
    transaction = function() conn:transaction(print) end,
    begin = function() conn:begin() end,
    commit = function() conn:commit() end,
    rollback = function() conn:rollback() end,
    ping = function() conn:ping() end,
    features = function() conn:features() end,
  }
  paths.each(function(path)
    uses[path.name] = use_of(conn, path, path.rows and ALL or "DELETE FROM t")
  end)
  return uses
end

--- Asserts that each call raises an error with this pattern and sends nothing.
function misused.refused(uses, pattern)
  for name, use in pairs(uses) do
    local received = misused.server.received
    local ok, message = pcall(raises, pattern, use)
    assert(ok, ("%s: %s"):format(name, tostring(message)))
    assert(received == misused.server.received, name)
  end
end

--- Asserts that a connection still works, and has no open transaction.
function misused.works(conn)
  assert.is_true(conn:is_open())
  assert.is_false(conn:in_transaction())
  assert.equal(1, conn:fetchval(ALL))
  assert.equal(1, conn:execute("INSERT INTO t VALUES (1)").rows_affected)
end

return misused
