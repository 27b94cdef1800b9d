-- docs/internals/server-hazards.md, "Requests that kill or wedge a server": no path may send them,
-- and refusing them costs neither a byte nor the connection. Other specs cover RETURNING
-- (returning_spec), ids (cache_spec, prepare_spec), abandoned rows (rows_left_spec), texts of
-- several statements (script_spec) and raw messages (session_spec).
local dqlite = require "dqlite"
local fake = require "spec.support.fake"
local paths = require "spec.support.paths"

local VERSIONS = { "1.11.1", "1.14", "1.18.6" }

local function each_version(fn)
  for _, version in ipairs(VERSIONS) do fn(version) end
end

local READ, WRITE = "SELECT a FROM t WHERE b = 1", "DELETE FROM t WHERE b = 1"

-- Texts that were sent three times are sent by their id.
local function warm(conn)
  for _ = 1, 3 do
    assert(conn:fetch(READ))
    assert(conn:execute(WRITE))
  end
end

local function refused(conn, server, path, text, kind)
  local before = server.bytes()
  local answer, err = path.run(conn, text)
  local where = path.name .. ": " .. text
  assert.is_nil(answer, where)
  assert.equal(kind, err.kind, where)
  assert.same({ false, false, false }, { err.fatal, err.retryable, err.ambiguous })
  assert.equal(before, server.bytes(), where)
  assert.equal(1, conn:fetchval(READ), where)
end

local function refused_everywhere(text, kind)
  each_version(function(version)
    local conn, server = fake.open(version)
    paths.each(function(path) refused(conn, server, path, text, kind) end)
    warm(conn)
    paths.each(function(path) refused(conn, server, path, text, kind) end)
  end)
end

describe("OPEN with a name that would crash the node", function()
  it("is refused before dialling", function()
    for _, name in ipairs { "", ":memory:", "file:x", ("x"):rep(505), "a\0b" } do
      local server = fake.scripted()
      local conn, err = dqlite.connect(server.address, { loop = server.loop, database = name })
      assert.is_nil(conn)
      assert.equal("value", err.kind)
      assert.equal(0, server.connects)
    end
  end)
end)

describe("a PRAGMA that would crash the node", function()
  after_each(fake.verify)

  it("is refused in all its spellings, on every path", function()
    for _, text in ipairs {
      "PRAGMA journal_mode=delete", "PRAGMA journal_mode = 'delete'",
      "pragma main.journal_mode(x)", "PRAGMA/**/main . journal_mode--\n=off",
      "PRAGMA \"journal_mode\"=delete", "PRAGMA [main].'journal_mode'(delete)",
      "PRAGMA `page_size` = 1024", "PRAGMA Synchronous=FULL",
      "PRAGMA wal_autocheckpoint(1)", "PRAGMA wal_checkpoint",
      "PRAGMA main.wal_checkpoint(truncate)", "PRAGMA busy_timeout",
      "PRAGMA read_uncommitted=1", "PRAGMA locking_mode=exclusive",
      "EXPLAIN PRAGMA journal_mode=delete",
      "explain query plan pragma temp.journal_mode=delete",
      -- these write while they return rows, outside of a transaction
      "PRAGMA optimize", "PRAGMA main.optimize", "pragma \"Optimize\"(0x10002)",
      "EXPLAIN PRAGMA optimize=1", "PRAGMA incremental_vacuum", "PRAGMA main.incremental_vacuum(3)",
      "SELECT * FROM pragma_optimize", "SELECT * FROM main.\"pragma_optimize\"(3)",
      "SELECT * FROM t, 'pragma_optimize'", "CREATE VIEW v AS SELECT * FROM ('pragma_optimize')",
      "PRAGMA count_changes = 1",
      -- these affect the whole server process
      "PRAGMA hard_heap_limit = 1", "pragma main . [soft_heap_limit] (1)",
      "SELECT * FROM pragma_hard_heap_limit(1)", "PRAGMA temp_store_directory = '/'",
    } do
      refused_everywhere(text, "unsupported")
    end
  end)

  it("after other statements is refused before the first one runs", function()
    local conn, server = fake.open "1.11.1"
    local count, err = conn:script "DELETE FROM t; PRAGMA journal_mode=delete; DELETE FROM u"
    assert.is_nil(count)
    assert.same({ "unsupported", 2 }, { err.kind, err.index })
    local results, wrong = conn:pipeline { { WRITE }, { "PRAGMA journal_mode=delete" } }
    assert.is_nil(results)
    assert.same({ "unsupported", 2 }, { wrong.kind, wrong.index })
    assert.equal(0, server.bytes())
    assert.equal(1, conn:fetchval(READ))
  end)

  it("is not confused with a harmless one", function()
    each_version(function(version)
      local conn, server = fake.open(version)
      assert.equal(1, conn:fetchval "PRAGMA journal_mode")
      assert.equal(1, conn:fetchval "PRAGMA table_info(journal_mode)")
      assert(conn:execute "PRAGMA user_version = 5")
      assert.same({ "QUERY_SQL PRAGMA journal_mode",
        "QUERY_SQL PRAGMA table_info(journal_mode)",
        "EXEC_SQL PRAGMA user_version = 5" }, server:log())
    end)
  end)
end)

describe("ATTACH", function()
  after_each(fake.verify)

  it("is refused in all its spellings, on every path", function()
    for _, text in ipairs { "ATTACH 'file' AS f", "attach database ?1 as f",
      "/* x */ ATTACH ':memory:' AS f", "EXPLAIN ATTACH 'file' AS f" } do
      refused_everywhere(text, "unsupported")
    end
  end)

  it("is refused as VACUUM INTO, too", function()
    refused_everywhere("VACUUM INTO 'file'", "unsupported")
    refused_everywhere("vacuum main into 'file'", "unsupported")
  end)
end)

describe("fts3_tokenizer", function()
  after_each(fake.verify)

  it("is refused in all its spellings, on every path", function()
    for _, text in ipairs { "SELECT fts3_tokenizer('simple', x'4647484950515253')",
      "SELECT \"FTS3_tokenizer\" ('simple', a) FROM t",
      "CREATE VIEW v AS SELECT [fts3_tokenizer](a, b) FROM t" } do
      refused_everywhere(text, "unsupported")
    end
  end)
end)

describe("a write that may fail and keep rows", function()
  after_each(fake.verify)

  it("fails with its own reason and keeps the rows", function()
    local text = "INSERT OR FAIL INTO t SELECT a FROM u"
    each_version(function(version)
      for _, begin in ipairs { false, { on_error = "commit" } } do
        local conn, server = fake.open(version)
        if begin then assert(conn:begin(begin)) end
        server:on(text, function()
          server:apply(text)
          return { fake.failure(1555, "UNIQUE constraint failed: t.a") }
        end)
        local result, err = conn:execute(text)
        assert.is_nil(result)
        assert.same({ 1555, false, false }, { err.code, err.retryable, err.ambiguous })
        assert.equal(begin ~= false, server.in_transaction)
        if begin then assert(conn:execute "COMMIT") end
        assert.same({ text }, server.applied)
      end
    end)
  end)

  it("keeps no rows if its error says that it may be retried", function()
    local text = "INSERT OR FAIL INTO t SELECT a FROM u"
    local conn, server = fake.open(nil, { busy_timeout = 0 })
    server:on(text, function()
      server:apply(text)
      return { fake.failure(6, "database table is locked") }
    end)
    assert.is_true(select(2, conn:execute(text)).retryable)
    assert.same({}, server.applied)
  end)

  it("is made possible only on guarded nodes", function()
    each_version(function(version)
      local conn, server = fake.open(version)
      for _, text in ipairs { "CREATE TABLE t (a UNIQUE ON CONFLICT FAIL)",
        "CREATE TRIGGER g INSERT ON t BEGIN INSERT OR/**/fail INTO u SELECT 1; END",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT raise(Fail, 'no'); END" } do
        for _, err in ipairs { select(2, conn:execute(text)), select(2, conn:script(text)),
          select(2, conn:pipeline { { text } }) } do assert.equal("unsupported", err.kind) end
      end
      assert.equal(0, server.bytes())
    end)
  end)

  it("is sent in a transaction on every path, or refused", function()
    for _, text in ipairs { "INSERT OR FAIL INTO t SELECT a FROM u", "update or fail t set a = 1",
      "WITH n AS (SELECT 1) INSERT OR /**/ FAIL INTO t SELECT 1 FROM n" } do
      each_version(function(version)
        paths.each(function(path)
          local conn, server = fake.open(version)
          if path.rows then return end
          for n = 1, 4 do
            local answer, err = path.run(conn, text)
            if answer then
              assert.equal(n, #server.applied, path.name)
            else
              assert.equal("unsupported", err.kind, path.name)
              assert.equal(0, #server.applied, path.name)
            end
          end
          assert.is_false(server.in_transaction)
        end)
      end)
    end
  end)

  it("is not confused with columns named fail", function()
    for _, text in ipairs { "CREATE VIEW v AS SELECT a FROM t WHERE pass OR fail",
      "UPDATE t SET a = pass OR fail", "CREATE TABLE raise (fail)" } do
      local conn, server = fake.open "1.18.6"
      assert(conn:execute(text))
      assert.same({ "EXEC_SQL " .. text }, server:log())
    end
  end)
end)

describe("VACUUM on an unguarded node", function()
  after_each(fake.verify)

  it("is refused on every path", function()
    each_version(function(version)
      local conn, server = fake.open(version)
      paths.each(function(path)
        if path.rows or path.many or path.prepared then return end -- these accept no VACUUM at all
        for _, text in ipairs { "VACUUM", '/**/ vacuum"main";', "; VACUUM temp" } do
          refused(conn, server, path, text, "unsupported")
        end
      end)
    end)
  end)

  it("is refused with the whole pipeline, after another statement that is checked", function()
    each_version(function(version)
      local conn, server = fake.open(version)
      local _, err = conn:pipeline { { "CREATE TEMP TABLE u (a)" }, { WRITE }, { "VACUUM" } }
      assert.matches("unsupported: VACUUM needs guarded nodes", tostring(err))
      assert.equal(0, #server.applied)
    end)
  end)

  it("ends a script, whose earlier statements stay applied", function()
    local conn, server = fake.open "1.18.6"
    assert.equal("unsupported", select(2, conn:script(WRITE .. "; VACUUM; " .. WRITE)).kind)
    assert.equal(1, #server.applied)
  end)
end)

describe("a statement that needs temporary files", function()
  after_each(fake.verify)

  local texts = { "CREATE TEMP TABLE u (a)", "CREATE TABLE temp.u AS SELECT a FROM t" }

  it("uses memory for them, on every path", function()
    for _, text in ipairs(texts) do
      each_version(function(version)
        paths.each(function(path)
          local conn, server = fake.open(version)
          if path.rows or path.many or path.prepared then return end
          for n = 1, 3 do
            assert(path.run(conn, text))
            assert.equal(n, #server.applied, path.name)
          end
          assert.equal("MEMORY", server.temp_store)
        end)
      end)
    end
  end)

  it("is refused if temp_store is FILE and the files could crash the server", function()
    for _, text in ipairs(texts) do
      each_version(function(version)
        local conn, server = fake.open(version)
        assert(conn:execute "PRAGMA temp_store = FILE")
        local done, err = conn:execute(text)
        assert.equal(version == "1.18.6", done ~= nil)
        if not done then assert.equal("unsupported", err.kind) end
        assert.equal(done and 1 or 0, #server.applied)
        assert.equal("FILE", server.temp_store)
      end)
    end
  end)

  it("is not confused with texts that only mention them", function()
    for _, text in ipairs { "EXPLAIN VACUUM",
      "CREATE TABLE vacuum (temp)", "SELECT a FROM temp.t" } do
      local conn, server = fake.open "1.18.6"
      assert(conn:query(text))
      assert.equal(1, #server:log(), text)
    end
  end)
end)
