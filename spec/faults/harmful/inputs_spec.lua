-- Values and parameters on which SQLite overflows its stack, or works for minutes
-- (src/node/sql/inputs.h).
local dqlite = require "dqlite"
local plain = require "spec.faults.harmful.plain"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local sqlite = require "spec.support.round_trip.plain"

local TOOBIG = 18
local PATH, JSONB = "path can have at most 1000 levels", "JSONB .* 1000 levels"
local PATCH = "smaller parts"
local SEARCH, NAMES = "1024 words and 16384 bytes", "10000 named or numbered"

local has_jsonb = (function()
  local file = sqlite.open ":memory:"
  local rows = file:run "SELECT jsonb(1)"
  file:close()
  return rows ~= nil
end)()

local function path(levels, step)
  return "$" .. (step or ".a"):rep(levels)
end

local function numbered(format, count, separator)
  local list = {}
  for i = 1, count do list[i] = format:format(i) end
  return table.concat(list, separator or ",")
end

local function object(members)
  return "{" .. numbered('"k%d":1', members) .. "}"
end

-- The header of a JSONB array, with a size of four or eight bytes
local function array_header(size, is_wide)
  return (is_wide and "\251\0\0\0\0\0" or "\235\0")
    .. string.char(math.floor(size / 65536), math.floor(size / 256) % 256, size % 256)
end

local function nested(levels)
  local headers = {}
  for i = 1, levels do headers[i] = array_header(5 * (levels - i)) end
  return table.concat(headers)
end

local function refused(limit, result, err)
  assert.is_nil(result)
  assert.matches(limit, err.message)
  assert.equal(TOOBIG, err.code)
end

describe("a guarded node", function()
  local server, conn

  plain.around(function(started)
    server = started
    conn = server:connect { database = "test" }
  end)
  after_each(function() conn:close() end)

  local function length(call, params)
    return conn:fetchval(("SELECT length(%s)"):format(call), params)
  end

  describe("limits a JSON path", function()
    it("in every function that adds to a document", function()
      for name in ("json_set json_insert json_replace"):gmatch "%S+" do
        for _, each in ipairs { name, has_jsonb and name:gsub("json", "jsonb") or name } do
          local call = each .. "('{}', '$.b', 1, ?, 2)"
          assert(length(call, path(1000)))
          refused(PATH, length(call, path(1001)))
          refused(PATH, length(call, path(200000)))
          refused(PATH, length(call, "$.a" .. ("[0]"):rep(200000)))
          refused(PATH, length(call, dqlite.blob(path(200000))))
        end
      end
    end)

    it("whatever quotes it has", function()
      local call = "json_set('{}', ?, 1)"
      assert.equal(5006, length(call, '$."' .. ("."):rep(5000) .. '"'))
      for _, start in ipairs { '$.a"', '$."a"', '$."."', '$."\\"."' } do
        refused(PATH, length(call, start .. (".a"):rep(200000) .. '"'))
      end
    end)

    it("of json_tree, even within one key", function()
      local function tree(key)
        return conn:fetchval("SELECT count(path) FROM json_tree(?, ?)",
          { '{"' .. key .. '":1}', '$."' .. key .. '"' })
      end
      assert.equal(1, tree(("."):rep(999)))
      refused(PATH, tree(("."):rep(1000)))
    end)

    it("wherever it comes from", function()
      assert(conn:script [[
        CREATE TABLE paths (p);
        CREATE VIEW viewed AS SELECT json_set('{}', p, 1) FROM paths;
        CREATE TABLE generated (p, doc AS (json_set('{}', p, 1)) STORED);
        CREATE TABLE indexed (p);
        CREATE INDEX docs ON indexed (json_insert('{}', p, 1));
        CREATE TABLE checked (p CHECK (json_set('{}', p, 1) NOTNULL));
        CREATE TABLE triggered (p);
        CREATE TRIGGER copy AFTER INSERT ON triggered BEGIN SELECT json_set('{}', new.p, 1); END]])
      for name in ("generated indexed checked triggered"):gmatch "%S+" do
        local insert = ("INSERT INTO %s (p) VALUES (?)"):format(name)
        assert(conn:execute(insert, path(2)))
        refused(PATH, conn:execute(insert, path(200000)))
        refused(PATH, conn:atomic { { insert, { path(2) } }, { insert, { path(1001) } } })
        assert.equal(1, conn:fetchval("SELECT count(*) FROM " .. name))
      end
      assert(conn:execute("INSERT INTO paths VALUES (?)", path(200000)))
      refused(PATH, conn:fetch "SELECT * FROM viewed")
    end)

    it("and leaves a transaction open, without the statement's changes", function()
      assert(conn:script "CREATE TABLE t (p, doc)")
      assert(conn:begin { on_error = "commit" })
      assert(conn:execute("INSERT INTO t (p) VALUES (?), (?)", { path(1), path(1001) }))
      refused(PATH, conn:execute "UPDATE t SET doc = json_set('{}', p, 1)")
      assert(conn:execute "COMMIT")
      assert.equal("2 0", conn:fetchval "SELECT count(*) || ' ' || count(doc) FROM t")
    end)

    it("only where it could do harm", function()
      assert.equal(1, conn:fetchval("SELECT json_extract('{}', ?) ISNULL", path(200000)))
      assert.equal(400009, length("json_set('{}', '$.a', ?)", path(200000)))
    end)
  end)

  describe("limits JSONB", function()
    if not has_jsonb then return pending "needs SQLite 3.45" end

    it("in every function, also if a row holds it", function()
      assert(conn:execute "CREATE TABLE t (doc, p)")
      assert(conn:execute("INSERT INTO t VALUES (?, ?)",
        { dqlite.blob(nested(180000)), path(179000, "[0]") }))
      local calls = assert(conn:fetchcol [[
        SELECT name || iif(abs(narg) = 1, '(doc)', '(doc, p)') FROM pragma_function_list
        WHERE name GLOB 'json*' AND name NOT IN ('json_valid', 'json_error_position')
          AND NOT (name IN ('json_type', 'json_array_length') AND narg = 1)]])
      assert.is_true(#calls > 25)
      for _, call in ipairs { "doc -> 0", "doc ->> 0", "json_patch('{}', doc)",
        "json_set('{}', '$.a', doc)", "json_object('a', doc)", "json(unhex(hex(doc)))",
        "(SELECT value FROM json_each(doc))", "(SELECT value FROM json_tree(doc))",
        "json_extract(doc, '$[0]')", "json_extract(doc, '$[1]', '$[0]')",
        "jsonb_extract(doc, '$[0]', '$[1]')", "(SELECT value FROM json_each(doc, '$[0]'))",
        "(SELECT 1 FROM json_each(doc, p))", "json_group_array(doc) OVER ()" } do
        calls[#calls + 1] = call
      end
      for _, call in ipairs(calls) do
        refused(JSONB, conn:fetchval(("SELECT %s FROM t"):format(call)))
      end
      assert.equal(0, conn:fetchval "SELECT json_valid(doc, 8) FROM t")
      assert.is_true(conn:fetchval "SELECT json_error_position(doc) FROM t" > 0)
    end)

    it("but not in the parts that a lookup passes by", function()
      local doc = dqlite.blob(array_header(900005) .. nested(180000) .. "\0197\43\0198")
      for call, expected in pairs { ["? ->> 1"] = 7, ["? -> 1"] = "7", ["? ->> 2"] = "[8]",
        ["json_extract(?, '$[1]')"] = 7, ["json_type(?, '$[0]')"] = "array",
        ["json_array_length(?)"] = 3, ["json_extract(?, '$[1]', '$[9]')"] = "[7,null]",
        ["value FROM json_each(?, '$[2]')"] = 8, ["json_extract(?, '$[1]', NULL) ISNULL"] = 1 } do
        assert.equal(expected, conn:fetchval("SELECT " .. call, doc), call)
      end
    end)

    it("and shows a number that has no SQL value", function()
      local doc = ("[0x%s, '%s']"):format(("F"):rep(20), ("x"):rep(3000))
      assert.equal(conn:fetchval("SELECT ? -> 0", doc),
        assert(conn:fetchval("SELECT jsonb(?) -> 0", doc)))
    end)

    it("that hides behind a small element", function()
      local deep = nested(180000)
      local function read(call, start)
        local doc = dqlite.blob(array_header(#start + #deep) .. start .. deep)
        local result, err = conn:fetchval("SELECT " .. call, doc)
        assert.is_nil(result)
        assert.matches("malformed JSON", err.message)
      end
      read("value FROM json_each(?, '$[0]')", "\44\23a") -- a key without a value
      local overlapping = "\91" .. array_header(#deep)
      read("value FROM json_each(?, '$[0]')", overlapping)
      read("max(value) FROM json_tree(?, '$[0]')", overlapping)
      read("? -> 0", "\203\5" .. array_header(#deep))
    end)

    it("to exactly 1000 levels", function()
      local deepest = ("["):rep(1000) .. ("]"):rep(1000)
      assert.equal(deepest, conn:fetchval("SELECT json(?)", dqlite.blob(nested(1000))))
      refused(JSONB, length("json(jsonb_set(?, ?, jsonb('[]')))", { deepest, path(1000, "[0]") }))
    end)

    it("whose elements overlap", function()
      local overlapping = dqlite.blob(array_header(900000) .. ("\27"):rep(900000))
      assert.matches("malformed JSON", select(2, length("json(?)", overlapping)).message)
      for tail = 1, 4 do
        local cut = array_header(3000 + tail) .. ("\0"):rep(3000) .. ("\235\0\0\0"):sub(1, tail)
        assert.matches("malformed JSON", select(2, length("json(?)", dqlite.blob(cut))).message)
      end
    end)

    it("whose header an edit would garble", function()
      local wide = dqlite.blob(array_header(3000, true) .. ("\0"):rep(3000))
      assert.equal(3000, conn:fetchval("SELECT json_array_length(?)", wide))
      for _, call in ipairs { "jsonb_set(?, '$[#]', 1)", "jsonb_remove(?, '$[0]')" } do
        local result, err = length(call, wide)
        assert.is_nil(result)
        assert.matches("malformed JSON", err.message)
      end
    end)

    it("in a patch", function()
      refused(PATCH, length("jsonb_patch('{}', jsonb(?))", object(20000)))
      assert(length("jsonb_patch('{}', jsonb(?))", '{"a":[[],' .. object(20000) .. "]}"))
      refused(PATCH, length("jsonb_patch('{}', jsonb(?))", '{"a":[[]],' .. object(20000):sub(2)))
    end)
  end)

  describe("limits a JSON patch", function()
    local call, wide = "json_patch(?, ?)", object(20000)

    it("by its members and the size of both sides", function()
      assert.equal(#object(5000), length(call, { object(5000), object(5000) }))
      refused(PATCH, length(call, { "{}", wide }))
      refused(PATCH, length(call, { "{}", dqlite.blob(wide) }))
      refused(PATCH, length(call, { "{}", '{"a":' .. wide .. "}" }))
      refused(PATCH, length(call, { wide, object(10000) }))
    end)

    local function catalog(count, price, key)
      local record = '{"name":"item","price":%d,"left":3,"a":1,"b":2,"c":3,"d":4,"e":5,"f":6,"g":7}'
      return "{" .. numbered((key or '"id%d":') .. record:format(price), count) .. "}"
    end

    for kind, each in pairs { text = call, JSONB = has_jsonb and "json_patch(jsonb(?), jsonb(?))"
      or nil } do
      it("but merges thousands of records or long values, as " .. kind, function()
        local long = "{" .. numbered('"k%d":"' .. ("x"):rep(300) .. '"', 5000) .. "}"
        for _, docs in ipairs { { catalog(2000, 1), catalog(2000, 100) }, { long, long },
          { "{}", catalog(4000, 1) }, { catalog(2000, 1), catalog(2000, 1, '"id%d" : ') } } do
          assert.equal(#docs[2]:gsub(" : ", ":"), length(each, docs))
        end
        assert(length(each, { catalog(30000, 1), catalog(100, 2) }))
        for _, key in ipairs { '"users\\/%d":', '"caf\\u00e9%d":' } do -- as encoders write
          assert(length(each, { catalog(2000, 1, key), catalog(2000, 100, key) }))
        end
      end)

      it("by the keys that meet at one path, however it is spelled, as " .. kind, function()
        local nested_wide = '{"a":' .. object(80000) .. "}"
        for _, key in ipairs { '"a"', '"\\u0061"', "a" } do
          local patch = "{" .. key .. ":" .. object(5000) .. "}"
          if key ~= "a" or kind == "text" then
            refused(PATCH, length(each, { nested_wide, patch }))
            refused(PATCH, length(each, { "{" .. key .. nested_wide:sub(5), patch }))
          end
        end
        refused(PATCH, length(each,
          { '{"é"' .. nested_wide:sub(5), '{"\\u00E9":' .. object(5000) .. "}" }))
        assert(length(each, { nested_wide, '{"b":' .. object(5000) .. "}" }))
        refused(PATCH, length(each, { "{}", "{" .. numbered('"a":{"k%d":1}', 12000) .. "}" }))
        local escaped = "{" .. numbered('"' .. ("\\n"):rep(200) .. '%d":1', 3000) .. "}"
        refused(PATCH, length(each, { escaped, escaped }))
      end)

      it("by the work that grows with the whole document, as " .. kind, function()
        local record = object(50)
        refused(PATCH, length(each, { "{}", "{" .. numbered('"%d":' .. record, 4000) .. "}" }))
      end)
    end

    it("whose strings and comments have brackets", function()
      for _, start in ipairs { '{"[":1,', '{"\\"[":1,', "{'[':1,", "{/*[*/", '{"a":[],' } do
        refused(PATCH, length(call, { "{}", start .. wide:sub(2) }))
      end
    end)

    it("but not its arrays and strings", function()
      for _, patch in ipairs { '{"a":[' .. wide .. "]}", '{"a":"' .. (":"):rep(900000) .. '"}' } do
        assert.equal(#patch, length(call, { "{}", patch }))
      end
    end)
  end)

  it("reads, sets and patches a document of 10 MB", function()
    local doc = "{" .. numbered('"k%d":{"a":[1,2],"b":"' .. ("x"):rep(80) .. '"}', 100000) .. "}"
    assert.is_true(#doc > 1e7)
    assert(conn:execute "CREATE TABLE t (doc)")
    assert(conn:execute("INSERT INTO t VALUES (?)", doc))
    local update = "UPDATE t SET doc = %s_set(%s_patch(doc, ?), '$.k99.a[1]', ?)"
    for i, kind in ipairs { "json", has_jsonb and "jsonb" or nil } do
      assert(conn:execute(update:format(kind, kind), { object(20), i }))
      assert.equal(i + 1, conn:fetchval "SELECT (doc ->> '$.k99.a[1]') + (doc ->> '$.k20') FROM t")
      assert.equal(100000, conn:fetchval "SELECT count(*) FROM t, json_each(doc)")
    end
  end)

  it("gives the JSON functions the flags and results of plain SQLite", function()
    local file, generator = sqlite.open ":memory:", random(tonumber(os.getenv "SEED" or 1))
    local functions = [[SELECT printf('%s %d %d', name, narg, flags) FROM pragma_function_list
      WHERE name GLOB 'json*' OR name GLOB '->*' ORDER BY 1]]
    assert.same(file:list(functions), conn:fetchcol(functions))
    local long = ("x.["):rep(800)
    local leaves = { "NULL", "1", "2.5", "x'00'", "'{}'", "'[1,[2]]'", "'oops'",
      [['{"a":{"b":null},"c":[{"d":1}]}']], ([['{"a":"%s","b":[1]}']]):format(long),
      ([[CAST('["%s"]' AS BLOB)]]):format(long),
      has_jsonb and ([[jsonb('{"z":"%s","a":{"b":{"c":"d"}},"c":[{"d":1.5}]}')]]):format(long)
        or nil }
    local paths = { "'$'", "'$.a'", "'$.a.b.c'", "'$[#]'", "'$.c[0].d'", "'$.\"a\"'", "NULL",
      "'a'", "0" }
    local forms = { "J_set(V, P, V)", "J_insert(V, P, V, P, V)", "J_replace(V, P, V)",
      "J_patch(V, V)", "J_remove(V, P)", "J_extract(V, P)", "J_array(V, V)", "J_object('a', V)",
      "J(V)", "(V -> P)", "(V ->> P)", "(SELECT J_group_array(value) FROM json_each(V))",
      "(SELECT J_group_array(value) FROM json_each(V, P))", "json_type(V, P)",
      "J_extract(V, P, P)" }
    local function expression(depth)
      if depth == 0 then return generator:pick(leaves) end
      return (generator:pick(forms):gsub("%f[%w][JVP]%f[%W]", function(part)
        if part == "V" then return expression(generator:upto(depth) - 1) end
        if part == "P" then return generator:pick(paths) end
        return has_jsonb and generator:pick { "json", "jsonb" } or "json"
      end))
    end
    for _ = 1, scale.count(1000) do
      local call = expression(generator:upto(3))
      local sql = ("SELECT typeof(%s) || hex(%s) || subtype(%s) AS a"):format(call, call, call)
      local rows, message = file:run(sql)
      local value, err = conn:fetchval(sql)
      assert.equal(rows and rows[1][1] or message, value or err.message, call)
    end
    file:close()
  end)

  for _, module in ipairs { "fts3 (a) #fts4", "fts4 (a) #fts4", "fts5 (a) #fts5",
    "fts5 (a, tokenize = trigram) #fts5" } do
    it("limits the queries of " .. module, function()
      assert(conn:execute("CREATE VIRTUAL TABLE t USING " .. module:match "[^#]*"))
      assert(conn:execute("INSERT INTO t VALUES (?)", numbered("word%d", 100, " ")))
      local function search(query)
        return conn:fetchval("SELECT count(*) FROM t WHERE t MATCH ?", query)
      end
      assert.equal(1, search(numbered("word%d", 100, " ")))
      assert.equal(1, search(numbered("word%d", 1024, " OR ")))
      assert.equal(0, search(numbered("Wörd%d", 1024, " AND ")))
      assert.equal(0, search(("x"):rep(16384)))
      for _, query in ipairs { numbered("word%d", 1025, " OR "), ("x"):rep(16385), ("a "):rep(1025),
        "a" .. (" NOT z"):rep(150000), dqlite.blob(("a "):rep(450000)) } do
        refused(SEARCH, search(query))
      end
      for _, query in ipairs { ("("):rep(16384), "a" .. (" NOT z"):rep(1023), ("-"):rep(16384),
        "a" .. (" NEAR a"):rep(500) } do
        local count, err = search(query)
        assert.is_true(count ~= nil or err.code == 1)
      end
      refused(SEARCH, conn:execute("DELETE FROM t WHERE a MATCH ?", ("a "):rep(1025)))
      if module:find "trigram" then
        refused(SEARCH, conn:fetch("SELECT 1 FROM t WHERE a LIKE ?", ("aaa_"):rep(225000)))
        refused(SEARCH, conn:fetch("SELECT 1 FROM t WHERE a GLOB ?", ("aaa?"):rep(225000)))
      end
    end)
  end

  describe("limits named and numbered parameters", function()
    local raw

    before_each(function()
      raw = plain.open(server)
      assert(conn:execute "CREATE TABLE t (a)")
    end)
    after_each(function() raw:close() end)

    local function delete(format, count)
      return ("DELETE FROM t WHERE a IN (%s);"):format(numbered(format, count))
    end

    local function is_refused(answer)
      return answer.code == TOOBIG and answer.message:find(NAMES) ~= nil
    end

    it("of every kind, in every request", function()
      for _, format in ipairs { ":a%d", "@a%d", "$a%d", "#a%d", "?%d", "?1" } do
        for _, way in ipairs(plain.ways) do
          assert.is_true(is_refused(way(raw, delete(format, 10001))), format)
        end
      end
      assert(conn:execute(delete("?1", 10000), 1))
      refused(NAMES, conn:execute(delete("?1", 10001), 1))
      refused(NAMES, conn:atomic { { delete("?1", 10001), { 1 } }, { "DELETE FROM t" } })
    end)

    it("in any statement of a request, before the first one runs", function()
      local start = "INSERT INTO t VALUES (1); /* ; */ ;"
      assert.is_true(is_refused(plain.execute(raw, start .. delete(":a%d", 32000))))
      local trigger = "CREATE TRIGGER r AFTER INSERT ON t BEGIN %s%s END"
      trigger = trigger:format(delete(":a%d", 6000), delete(":b%d", 6000))
      assert.is_true(is_refused(plain.execute(raw, start .. trigger)))
      assert.equal(0, conn:fetchval "SELECT count(*) FROM t")
    end)

    it("for each statement by itself", function()
      assert.equal("RESULT", plain.execute(raw, delete("?1", 6000):rep(2)).name)
    end)

    it("but not plain ones, nor what only looks like them", function()
      assert.equal(32766, plain.request(raw, "PREPARE", { sql = delete("?", 32766) }).params)
      assert(conn:execute(delete("':a%d'", 32000)))
    end)
  end)
end)
