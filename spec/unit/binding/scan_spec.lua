local core = require "dqlite.core"

local KINDS = {
  empty = { "", " -- nothing\n;" },
  unknown = { "SELEC 1", "?" },
  read = { "SELECT 1", "VALUES (1)", "WITH a AS (SELECT 1) SELECT * FROM a" },
  change = { "INSERT INTO t VALUES (1)", "REPLACE INTO t VALUES (1)", "UPDATE t SET a = 1",
    "DELETE FROM t" },
  define = { "CREATE TABLE t(a)", "ALTER TABLE t RENAME TO u", "DROP TABLE t", "REINDEX",
    "ANALYZE", "VACUUM" },
  pragma = { "PRAGMA user_version" },
  attach = { "ATTACH 'x' AS y" },
  detach = { "DETACH y" },
  begin = { "BEGIN" },
  commit = { "COMMIT", "END" },
  rollback = { "ROLLBACK" },
  rollback_to = { "ROLLBACK TO a" },
  savepoint = { "SAVEPOINT a" },
  release = { "RELEASE a" },
}

describe("scan", function()
  it("returns the kind of a statement", function()
    for kind, texts in pairs(KINDS) do
      for _, text in ipairs(texts) do assert.equal(kind, core.scan(text).kind, text) end
    end
  end)

  it("returns all fields of a plain statement", function()
    assert.same({
      kind = "read", verb = "SELECT", explain = false, fails = false, with = false,
      returning = false, wide = false,
      star = false, rollback = false, setter = false, temporary = false, more = false,
      misnumbered = false, temporary_object = false, reads_rowid = false, reads_changes = false,
      fills_table = false, takes_row = false,
      text = "SELECT 1", next = 9, params = 0, numbering = 0,
    }, core.scan "SELECT 1")
  end)

  it("has a flag for each of these properties", function()
    for flag, text in pairs {
      explain = "EXPLAIN SELECT 1",
      with = "WITH a AS (SELECT 1) SELECT 1",
      returning = "DELETE FROM t RETURNING a",
      star = "SELECT * FROM t",
      rollback = "INSERT OR ROLLBACK INTO t VALUES (1)",
      setter = "PRAGMA user_version = 1",
      temporary = "CREATE TABLE temp.t (a)",
      more = "SELECT 1; SELECT 2",
      misnumbered = "SELECT ?0",
    } do
      assert.is_true(core.scan(text)[flag], flag)
    end
  end)

  it("returns the operands of PRAGMA, BEGIN and DROP", function()
    for text, expected in pairs {
      ['PRAGMA "Main" . /* a */ [Foreign_Keys] = `ON`'] =
        { schema = "main", pragma = "foreign_keys", value = "on" },
      ["PRAGMA cache_size(- 20)"] = { pragma = "cache_size", value = "-20" },
      ["PRAGMA cache_size == +20"] = { pragma = "cache_size", value = "20" },
      ["PRAGMA user_version; -- = 1"] = { pragma = "user_version" },
      ["BEGIN /* deferred */ Immediate"] = { mode = "immediate" },
      ["BEGIN TRANSACTION exclusive"] = {},
      ['DROP/**/TABLE IF EXISTS main."A""b"'] = { drops = "table", schema = "main", name = 'A"b' },
      ["drop view[table]"] = { drops = "view", name = "table" },
      ["DROP;"] = {},
    } do
      local found = core.scan(text)
      assert.same(expected, { schema = found.schema, pragma = found.pragma, value = found.value,
        mode = found.mode, drops = found.drops, name = found.name }, text)
    end
  end)

  it("iterates over tokens, and optionally comments", function()
    local function tokens(...)
      local list = {}
      for kind, value, first, last in core.tokens(...) do
        list[#list + 1] = table.concat({ kind, value, first, last }, " ")
      end
      return list
    end
    assert.same({ "word in 1 2", "( ( 8 8", "param :A 9 10", ", , 11 11", "string B'b 12 17",
      "name c 18 20", ") ) 21 21", "other 'D 22 23" }, tokens "IN /**/(:A,'B''b'[C])'D")
    assert.same({ "comment -- A 2 5", "other 1 7 7" }, tokens(" -- A\n1 ", true))
    assert.same({}, tokens "")
  end)

  it("says why a statement must not be sent", function()
    assert.is_nil(core.scan("SELECT 1").refusal)
    assert.equal("string", type(core.scan("ATTACH 'x' AS y").refusal))
    assert.equal("string", type(core.scan("PRAGMA journal_mode = delete").refusal))
  end)

  it("removes surrounding blanks, comments and semicolons", function()
    local found = core.scan " ; /* a */ SELECT 1 -- b\n ; "
    assert.equal("SELECT 1", found.text)
    assert.equal(28, found.next)
    assert.is_false(found.more)
    assert.equal("", core.scan(" ; ").text)
  end)

  it("moves through a text from one statement to the next", function()
    local text, texts, at = "BEGIN; SELECT ';', :a;; COMMIT", {}, 1
    local found
    repeat
      found = core.scan(text, at)
      texts[#texts + 1], at = found.text, found.next
    until not found.more
    assert.same({ "BEGIN", "SELECT ';', :a", "COMMIT" }, texts)
    assert.equal(#text + 1, at)
    assert.equal("empty", core.scan(text, at).kind)
  end)

  it("finds the names in a statement that begins later in the text", function()
    local found = core.scan("SELECT :a; SELECT :b", 11)
    assert.equal("SELECT :b", found.text)
    assert.equal(0, core.check_params(found.numbering, found.text, { b = 1 }))
  end)

  it("counts parameters, and keeps their names after the text is gone", function()
    assert.equal(9, core.scan("SELECT ?, ?9").numbering)
    local found = core.scan("SELECT :" .. ("x"):rep(20) .. ", ?9")
    assert.equal(9, found.params)
    assert.equal("userdata", type(found.numbering))
    local numbering = found.numbering
    found = nil -- luacheck: ignore
    collectgarbage()
    collectgarbage()
    local _, _, reason = core.check_params(numbering, "", {})
    assert.matches("':" .. ("x"):rep(20) .. "'", reason)
  end)

  it("returns the name of each parameter", function()
    local numbering, names = core.scan("SELECT $b, ?4, :a, $b").numbering, {}
    for i = 0, 6 do names[#names + 1] = numbering:name(i) or "none" end
    assert.same({ "none", "$b", "none", "none", "none", ":a", "none" }, names)
  end)

  it("accepts a position within the text or directly after it", function()
    assert.equal("1", core.scan("SELECT 1", 8).text)
    assert.equal("empty", core.scan("SELECT 1", 9).kind)
    for _, init in ipairs { 0, -1, 10, 0 / 0, "x" } do
      assert.has_error(function() core.scan("SELECT 1", init) end)
    end
    assert.has_error(function() core.scan() end)
    assert.has_error(function() core.scan({}) end)
  end)

  it("accepts any bytes", function()
    for byte = 0, 255 do
      local found = core.scan(("%sSELECT 1"):format(string.char(byte)))
      assert.equal("string", type(found.kind))
      assert(found.next >= 1 and found.next <= 10)
    end
  end)
end)
