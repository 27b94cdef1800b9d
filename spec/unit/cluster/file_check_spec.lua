-- Tells damage from the effects of another version of SQLite, which an edited schema imitates.
-- Tags: #node
local file_check = require "dqlite.cluster.file_check"
local plain = require "spec.support.round_trip.plain"
local scratch = require "spec.support.scratch"
local source = require "dqlite.cluster.restore_source"

local TABLE = [[
CREATE TABLE t (a, b, v AS (a + 1000), s AS (b) STORED);
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300)
  INSERT INTO t SELECT i, 'key ' || i || '.' FROM n;]]
local INDEX = "CREATE INDEX i ON t (a + 1000);"

-- These change the bytes of a file.
local function replace(old, new)
  return function(bytes) return (bytes:gsub(old, new)) end
end
local function change_row(bytes) return (bytes:gsub("key 300%.key 300%.", "key 300!key 300!")) end
local function break_last_page(bytes) return bytes:sub(1, -4097) .. "\1" .. bytes:sub(-4095) end
local STALE, NEWER = replace("1000", "2000"), replace("ORDER BY", "SORTS BY")
local VIEW = "CREATE VIEW w AS SELECT a FROM t ORDER BY a;"

describe("the check of an SQLite file", function()
  local dir, path
  setup(function() dir = scratch.new() end)
  teardown(function() dir:close() end)

  local function classify(schema, ...)
    path = dir:fresh "file"
    scratch.write(path, "")
    local db = plain.open(path)
    for sql in (TABLE .. schema):gmatch "[^;]+" do assert(db:run(sql)) end
    db:close()
    for _, change in ipairs { ... } do scratch.write(path, change(scratch.read(path))) end
    local before = scratch.read(path)
    local verdict, err = source.classify(path)
    assert.is_true(before == scratch.read(path))
    return verdict, err
  end

  it("uses a connection without harmful functions and tables", function()
    local db = plain.open ":memory:"
    finally(function() db:close() end)
    for _ = 1, 2 do
      for sql, message in pairs {
        ["SELECT fts3_tokenizer('simple')"] = "no such function",
        ["SELECT optimize(1)"] = "no such function",
        ["SELECT * FROM sqlite_dbpage"] = "no such table",
        ["SELECT * FROM pragma_optimize"] = "cannot be used",
      } do assert.matches(message, tostring(select(2, db:run(sql)))) end
      db.file:drop_modules()
    end
  end)

  for kind, cases in pairs {
    intact = { ["an unchanged file"] = { INDEX .. VIEW, tostring } },
    stale = {
      ["an expression"] = { INDEX, STALE },
      ["a second index after 100 stale rows"] =
        { INDEX .. "CREATE INDEX j ON t (b) WHERE a * 4 < 1000", STALE },
      ["a file in WAL mode"] = { INDEX .. "PRAGMA journal_mode = WAL", STALE },
      ["large pages"] = { INDEX .. "PRAGMA page_size = 16384; VACUUM", STALE },
      ["a partial index"] = { "CREATE INDEX i ON t (b) WHERE a * 9 < 1000", STALE },
      ["a virtual column"] = { "CREATE INDEX i ON t (b, v)", STALE },
      ["a UNIQUE constraint"] = { "CREATE TABLE u (a PRIMARY KEY, v AS (a + 1000) UNIQUE)"
        .. " WITHOUT ROWID; INSERT INTO u VALUES (1)", STALE },
      ["awkward names"] = { 'CREATE INDEX nocase ON t (v); CREATE INDEX " index ""\n" ON t (v);'
        .. "CREATE TABLE pragma_index_list (a)", STALE },
    },
    damaged = {
      ["a plain index"] = { "CREATE INDEX j ON t (b)", change_row },
      ["a stored column"] = { "CREATE INDEX j ON t (s)", change_row },
      ["damage after 100 stale rows"] = { INDEX .. "CREATE INDEX j ON t (b)", STALE, change_row },
      ["a stale index with a broken page"] = { INDEX, STALE, break_last_page },
      ["a full index with another number of rows"] =
        { "CREATE INDEX i ON t (v) WHERE a > 1", replace("WHERE", "--ERE") },
      ["a stale index beside a NULL"] = { INDEX .. "CREATE TABLE u (a TON NULL);"
        .. "INSERT INTO u VALUES (NULL)", STALE, replace("TON", "NOT") },
      ["new syntax beside a broken page"] = { VIEW .. INDEX, NEWER, break_last_page },
      ["a schema that is not SQL"] = { VIEW, replace("CREATE VIEW", "xxxxxx VIEW") },
      ["a wrong root page"] = { "", replace("tablett.", "tablett\127") },
      ["an orphan index"] = { "CREATE TABLE u (a UNIQUE)", replace("UNIQUE", "UNIQUX") },
      ["an index without its table"] = { INDEX, replace("ON t", "ON u") },
      ["two tables of one name"] =
        { "CREATE TABLE u (a)", replace("tableuu(.CREATE TABLE) u", "tablett%1 t") },
      ["a broken header"] = { "", replace("^SQL", "XML") },
    },
    schema = {
      ["new syntax in a view"] = { VIEW, NEWER },
      ["new syntax in a table"] = { INDEX, replace("STORED", "CACHED") },
      ["a new function in an index"] = { "CREATE INDEX i ON t (abs(a))", replace("abs", "new") },
      ["a new function in a column"] = { "ALTER TABLE t ADD w AS (abs(a))", replace("abs", "new") },
    },
  } do
    for name, case in pairs(cases) do
      it(("says %q for %s"):format(kind, name), function()
        local verdict = assert(classify(case[1], case[2], case[3]))
        assert.equal(kind, verdict.kind, verdict.detail)
      end)
    end
  end

  -- SQLite 3.40 notices these itself, but 3.46 does not.
  for _, index in ipairs {
    "i ON t (b) WHERE a * 9 > 1000",
    '"where 1" ON t (a) /* where */ where(t.a * 9 > 1000) AND b <> \'where\' -- where',
    "i ON t (b) WHERE a * 9 BETWEEN 1000 AND 9999",
    "i ON t (a) WHERE a = 1 OR a * 9 > 1000",
    "i ON t (b) WHERE v < 1200",
    "i ON t (b) WHERE a * 10 IN (1000, 5) AND a < 150",
  } do
    it("finds the surplus entries of the index " .. index, function()
      assert.equal("intact", classify("CREATE INDEX " .. index).kind)
      assert.equal("stale", classify("CREATE INDEX " .. index, STALE).kind)
    end)
  end

  for _, index in ipairs {
    "i ON t (b) /* where %s -- */", "i ON t (b) -- WHERE %s\n", "i ON t (b || ' where %s')",
    '"where %s" ON t (b)', "[where %s] ON t (b)", "nowhere ON t (b) /* %s */",
  } do
    it("runs only the condition of the index " .. index:gsub("\n", ""), function()
      classify("CREATE INDEX " .. index:format "a > 0 AND 777" .. " Where a > 0")
      local file, conditions = assert(source.open(path)), {}
      finally(function() file:close() end)
      local query = file.query
      function file.query(_, sql)
        conditions[#conditions + 1] = sql:match 'INDEXED BY ".-" (.*)' or sql:match "INDEXED (.*)"
        return query(file, sql)
      end
      assert.equal("intact", file_check.classify(file).kind)
      assert.same({ "Where a > 0", "Where a > 0" }, conditions)
    end)
  end

  it("does not blame the version for a wrong root page", function()
    classify("", replace("tablett.", "tablett\127"))
    assert.matches("invalid rootpage$", select(2, source.open(path)).message)
  end)

  it("refuses to restore a schema with an unknown function", function()
    classify("CREATE INDEX i ON t (abs(a))", replace("abs", "new"))
    local file = assert(source.open(path))
    finally(function() file:close() end)
    assert.matches("newer version of SQLite", select(2, file:check(true)).message)
  end)

  it("reports a row that cannot be restored beside a stale index", function()
    local verdict = classify(INDEX .. "CREATE TABLE u (a ANY) STRICT; INSERT INTO u VALUES ('x')",
      STALE, replace("ANY", "INT"))
    assert.equal("stale", verdict.kind)
    assert.matches("STRICT table", verdict.violation)
  end)

  it("does not call an index stale if REINDEX finds duplicates", function()
    local verdict = classify("CREATE UNIQUE INDEX i ON t (a % 1000)", replace("1000", "0007"))
    assert.same({ "damaged", true }, { verdict.kind, verdict.has_duplicates })
  end)

  -- Replaces the scratch copy's REINDEX by other statements.
  local function classify_with(...)
    local file, statements = assert(source.open ":memory:"), { ... }
    local class, run = getmetatable(file), file.select
    file:close()
    stub(class, "select", function(self, text)
      if not text:find "^REINDEX" then return run(self, text) end
      run(self, statements[1])
      return run(self, statements[#statements])
    end)
    local verdict, err = classify(INDEX, STALE)
    class.select:revert()
    return verdict, err
  end

  it("does not call an index stale if REINDEX does not help", function()
    assert.equal("damaged", classify_with "SELECT 1".kind)
  end)

  it("gives no verdict without room for the scratch copy", function()
    local verdict, err = classify_with("PRAGMA max_page_count = 1", "CREATE TABLE u (a)")
    assert.is_nil(verdict)
    assert.matches("TMPDIR.*disk is full", err.message)
  end)
end)
