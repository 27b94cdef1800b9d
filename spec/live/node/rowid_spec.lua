-- A node reports whether a statement has inserted a rowid, whatever its connection did before.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local lsqlite3 = require "dqlite.lsqlite3"
local paths = require "spec.support.paths"
local patient = require "spec.support.patient"

local SCHEMA = [[CREATE TABLE other (id INTEGER PRIMARY KEY);
  CREATE TABLE t (id INTEGER PRIMARY KEY, name UNIQUE);
  CREATE TABLE bare (id PRIMARY KEY) WITHOUT ROWID;
  CREATE VIRTUAL TABLE search USING fts5 (text);
  CREATE TRIGGER g AFTER UPDATE ON t BEGIN
    DELETE FROM other; INSERT INTO other VALUES (new.id);
  END]]
local CLEAR = "DELETE FROM t; DELETE FROM bare; DELETE FROM search"
local SAME_ID = "REPLACE INTO other VALUES (?)"
local UPSERT = "INSERT INTO t VALUES (?, 'a') ON CONFLICT DO UPDATE SET name = 'a'"

local STEPS = {
  { UPSERT, inserts = true },
  { UPSERT },
  { "INSERT OR IGNORE INTO t VALUES (?, 'b')" },
  { "REPLACE INTO t VALUES (?, 'a')", inserts = true },
  { "INSERT INTO bare VALUES (?)" },
  { "INSERT INTO search (rowid, text) VALUES (?, 'a')", inserts = true },
  { "UPDATE search SET text = 'b' WHERE rowid = ?" },
}

describe("last_insert_id #fts5", function()
  local conn

  local function start(guarded)
    local address = cluster.start({ nodes = 1, guarded = guarded }).nodes[1].address
    conn = assert(dqlite.connect(address, patient()))
    assert(conn:script(SCHEMA))
    return address
  end

  after_each(function()
    conn:close()
    cluster.stop_all()
  end)

  for _, method in ipairs { "execute", "pipeline", "atomic" } do
    it("is present if and only if a row was inserted, with " .. method, function()
      start(true)
      for _, id in ipairs { 1, 0, -1 } do
        assert(conn:script(CLEAR))
        for _, step in ipairs(STEPS) do
          assert(conn:execute(SAME_ID, id))
          local result = method == "execute" and assert(conn:execute(step[1], id))
            or assert(paths.call(conn, method, { { step[1], id } }))
          assert.equal(step.inserts and id, result.last_insert_id, step[1])
        end
      end
    end)
  end

  it("comes with returned rows, however many", function()
    start(true)
    assert.equal(7, conn:execute(UPSERT .. " RETURNING name", 7).last_insert_id)
    assert.is_nil(conn:execute(UPSERT .. " RETURNING name", 7).last_insert_id)
    assert.equal(7, conn:fetchval "SELECT last_insert_rowid()")
    local result = assert(conn:query [[WITH c (n) AS (SELECT 8 UNION SELECT n + 1 FROM c LIMIT 9000)
      INSERT INTO other SELECT n FROM c RETURNING id]])
    assert.same({ 9000, 9007, 8 }, { #result, result.last_insert_id, result[1][1] })
  end)

  it("is never an older one in the lsqlite3 API", function()
    lsqlite3.configure(start(false), patient())
    local db = lsqlite3.open "default"
    finally(function() db:close() end)
    assert.equal(lsqlite3.OK, db:exec "INSERT INTO other VALUES (5)")
    assert.equal(lsqlite3.CONSTRAINT, db:exec "INSERT INTO other VALUES (5)")
    assert.equal(lsqlite3.OK, db:exec((UPSERT:gsub("%?", "6"))))
    assert.error_matches(function() db:last_insert_rowid() end, "not known")
  end)
end)
