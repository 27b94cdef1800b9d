-- A run of many migrations does not read the history and the schema for each, but notices what
-- changes between two of them. Needs no DQLITE_SERVERS.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local exactly_once = require "dqlite.shared.exactly_once"
local histories = require "dqlite.shared.migration_history"
local migration_checks = require "dqlite.shared.migration_checks"
local patient = require "spec.support.patient"

describe("a run of migrations", function()
  local nodes, pool
  local databases, until_known = 0, exactly_once.until_known

  setup(function() nodes = cluster.start { nodes = 1, latency = cluster.NO_ELECTIONS } end)
  teardown(cluster.stop_all)
  before_each(function()
    databases = databases + 1
    pool = assert(dqlite.create_pool(nodes:addresses(), patient { database = databases .. "_run" }))
  end)
  after_each(function()
    exactly_once.until_known = until_known
    pool:close()
  end)

  -- Calls a function before the transaction of the third migration.
  local function interleave(fn)
    local steps = 0
    exactly_once.until_known = function(...)
      steps = steps + 1
      if steps == 4 then fn() end
      return until_known(...)
    end
  end

  local LIST = { "CREATE TABLE t (a)", "INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (3)",
    "INSERT INTO t VALUES (4)" }

  it("reads the history and the foreign keys only at first", function()
    local list, read = {}, spy.on(histories, "read")
    local count = spy.on(migration_checks, "count_dangling")
    finally(function()
      read:revert()
      count:revert()
    end)
    for i = 1, 30 do list[i] = ("CREATE TABLE t%d (a)"):format(i) end
    assert.equal(30, dqlite.migrate(pool, list))
    assert.spy(read).was_called(2)
    assert.spy(count).was_called(1)
  end)

  for _, last in ipairs {
    "CREATE TABLE u (a REFERENCES missing)",
    "ALTER TABLE t ADD b REFERENCES missing",
    "DROP TABLE t",
  } do
    it("refuses to end with " .. last, function()
      local _, err = dqlite.migrate(pool, { LIST[1], "CREATE TABLE c (a REFERENCES t)", last })
      assert.matches("would refer to the missing table", err.message)
    end)
  end

  it("skips a migration that another program has just applied", function()
    interleave(function() assert(dqlite.migrate(pool, { LIST[1], LIST[2], LIST[3] })) end)
    assert.equal(4, dqlite.migrate(pool, LIST))
    assert.same({ 2, 3, 4 }, pool:fetchcol "SELECT a FROM t")
  end)

  it("does not blame a migration for a reference that another program has just added", function()
    interleave(function() assert(pool:execute "CREATE TABLE u (a REFERENCES missing)") end)
    local list = { LIST[1], LIST[2], "CREATE TABLE v (a); DROP TABLE v" }
    local warnings = {}
    assert(require "dqlite.shared.migrate".update(pool,
      require "dqlite.shared.migration_list".convert(list), {},
      function(text) warnings[#warnings + 1] = text end))
    assert.matches("missing table", warnings[1])
  end)
end)
