-- Values between JSON, request bodies and a real node, and results of every size, within an nginx
-- worker.
local cluster = require "spec.support.cluster"
local eventually = require "spec.support.eventually"
local nginx_cluster = require "spec.nginx.nginx_cluster"

describe("values in a request", function()
  local server, inside, unguarded

  setup(function()
    local one = cluster.start { nodes = 1 }
    unguarded = cluster.start_one()
    server = nginx_cluster.start_inside(one, { locations = {
      ["= /keep"] = [[
        local dqlite, pool = require "dqlite", require "spec_pool"
        ngx.req.read_body()
        local body = dqlite.blob(ngx.req.get_body_data())
        ngx.print(assert(pool:execute("INSERT INTO bodies VALUES (?)", body)).last_insert_id)]],
      ["= /kept"] = [[
        local pool = require "spec_pool"
        ngx.print(assert(pool:fetchval("SELECT b FROM bodies WHERE rowid = ?",
          tonumber(ngx.var.arg_id))))]],
    }, lua = {
      spec_pool = "return assert(require 'dqlite'.create_pool(require 'spec_where'))",
    } })
    inside = nginx_cluster.inside(server)
    inside [[assert(pool:execute "CREATE TABLE bodies (b BLOB)")
      assert(pool:execute "CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT)")]]
  end)
  teardown(function()
    local errors = server and server:errors()
    nginx_cluster.stop_all()
    assert.same({}, errors)
  end)

  local COUNTING = "WITH RECURSIVE c(x) AS (VALUES(1) UNION ALL"
    .. " SELECT x + 1 FROM c WHERE x < %d) SELECT %s FROM c"

  it("are JSON: null, and lists that are marked on request", function()
    local null, by_name, same = inside [[
      return cjson.encode(pool:fetchall "SELECT 1, NULL, 'x'"),
        cjson.encode(pool:fetch("SELECT NULL AS a", dqlite.options { null = cjson.null })),
        dqlite.null == ngx.null and dqlite.null == cjson.null]]
    assert.same({ '[[1,null,"x"]]', '[{"a":null}]', true }, { null, by_name, same })
    local as_cjson, marked, text = inside [[
      local mt = { __name = "array" }
      local opts, none, marked = dqlite.options { array_mt = mt }, "SELECT a FROM t WHERE 0", 0
      for _, name in ipairs { "fetch", "fetchall", "fetchcol" } do
        if getmetatable(assert(pool[name](pool, none, {}, opts))) == mt then
          marked = marked + 1
        end
      end
      return getmetatable(pool:fetch(none)) == cjson.array_mt, marked,
        cjson.encode(pool:fetchcol("SELECT 1", {}, opts))]]
    assert.same({ true, 3, "[1]" }, { as_cjson, marked, text })
  end)

  -- Debian's cjson cannot.
  it("are marked as lists by default for a cjson that supports it", function()
    local mark, marked, others = inside [[
      local before = cjson.array_mt
      cjson.array_mt = { __name = "array" }
      local conn = assert(dqlite.connect(where))
      local rows, own = conn:fetch "SELECT 1 WHERE 0", {}
      local asked = conn:fetch("SELECT 1 WHERE 0", dqlite.options { array_mt = own })
      conn:close()
      local mark = cjson.array_mt
      cjson.array_mt = before
      return mark ~= nil, getmetatable(rows) == mark, getmetatable(asked) == own]]
    assert.same({ true, true, true }, { mark, marked, others })
  end)

  it("keep all 64 bits, whatever the policy", function()
    local texts, all, cdata, back = inside [[
      local sql = "SELECT 9223372036854775807, 9007199254740993, 200000000000001, 7"
      local function by(policy) return pool:fetchall(sql, {},
        dqlite.options { int64 = policy })[1] end
      local bound = pool:fetchall("SELECT ?, typeof(?1)", dqlite.int64 "9223372036854775807")
      return cjson.encode(by "string"), cjson.encode(by "string-all"),
        tostring(by "cdata"[1]), cjson.encode(bound)]]
    assert.matches('^%["9223372036854775807","9007199254740993",2', texts)
    assert.equal('["9223372036854775807","9007199254740993","200000000000001",7]', all)
    assert.equal("9223372036854775807LL", cdata)
    assert.equal('[["9223372036854775807","integer"]]', back)
  end)

  it("may be texts and blobs with any bytes, floats and booleans", function()
    assert.same({ true, "blob", 2.5, 3, "real", true, "\195\164\n\"" }, { inside [[
      local bytes = {}
      for i = 0, 255 do bytes[i + 1] = string.char(i) end
      bytes = table.concat(bytes)
      local row = assert(pool:fetchall("SELECT ?1, typeof(?1), ?2, ?3, typeof(?3), ?4",
        { dqlite.blob(bytes), 2.5, dqlite.real(3), "\195\164\n\"" }))[1]
      assert(pool:script "CREATE TABLE flags (f BOOLEAN); INSERT INTO flags VALUES (1)")
      return row[1] == bytes, row[2], row[3], row[4], row[5],
        pool:fetchval "SELECT f FROM flags", row[6] ]] })
  end)

  it("of a request body of several MB are written and read back", function()
    local body = ("\0\1\r\nabc\255"):rep(600 * 1024) -- 4.7 MB
    local id = assert(server:post("/keep", body)).body
    local answer = assert(server:get("/kept?id=" .. id))
    assert.equal(200, answer.status)
    assert.is_true(answer.body == body)
  end)

  -- Without acknowledging bytes, a result of several frames from an unguarded node stalls for 40 ms
  -- (docs/internals/protocol.md 5). None is needed if the node was faster than the client.
  local function assert_fillers(count, body)
    eventually("an acknowledging byte is sent", function()
      local rows, fillers = inside(([[
        local conn, fillers = assert(dqlite.connect %q), 0
        local session = require "dqlite.util.class".state_of(conn).channel.core
        local methods = debug.getmetatable(session).__index
        local filler = methods.filler
        function methods.filler(self)
          local byte = filler(self)
          if byte then fillers = fillers + 1 end
          return byte
        end
        local _, rows = pcall(function() %s end)
        methods.filler = filler
        conn:close()
        return rows, fillers]]):format(unguarded.address, body))
      assert.equal(count, rows)
      return fillers > 0
    end)
  end

  it("are acknowledged so that they do not stall, whatever the number of frames", function()
    for _, rows in ipairs { 100, 500, 2000 } do
      local sql = COUNTING:format(rows, "x, hex(zeroblob(100))")
      assert_fillers(rows, ("return #assert(conn:fetchall %q)"):format(sql))
    end
  end)

  it("are acknowledged if rows are read one by one, also until a break", function()
    local sql = COUNTING:format(300, "x, hex(zeroblob(100))")
    assert_fillers(300, ([[
      local count = 0
      for _ in conn:rows %q do count = count + 1 end
      return count]]):format(sql))
    assert_fillers(true, ("for _ in conn:rows %q do break end return conn:ping()"):format(sql))
  end)

  it("may be 100,000 rows", function()
    local count, sum, last = inside(([[
      local list = assert(pool:fetchall %q)
      local sum = 0
      for _, row in ipairs(list) do sum = sum + row[1] end
      return #list, sum, list[#list][2] ]]):format(COUNTING:format(100000, "x, 'row ' || x")))
    assert.same({ 100000, 5000050000, "row 100000" }, { count, sum, last })
  end)

  it("may exceed the buffers of the sockets in pipelines, in both directions", function()
    local n, wrong, after = inside [[
      local text, list = ("x"):rep(10000), {}
      for i = 1, 500 do list[i] = { "SELECT ? AS n, ? || ? AS t", i, text, text } end
      local wrong = 0
      local results = assert(pool:pipeline(list))
      for i, rows in ipairs(results) do
        local row = rows[1]
        if row.n ~= i or row.t ~= text .. text then wrong = wrong + 1 end
      end
      return #results, wrong, pool:fetchval "SELECT 7"]]
    assert.same({ 500, 0, 7 }, { n, wrong, after })
  end)

  it("may be many sets for executemany, all or none of which are applied", function()
    local affected, count, refused, still = inside [[
      local sets = {}
      for i = 1, 3000 do sets[i] = { i, ("y"):rep(200) } end
      local done = assert(pool:executemany("INSERT INTO t VALUES (?, ?)", sets))
      local count = pool:fetchval "SELECT count(*) FROM t"
      sets = {}
      for i = 1, 3000 do sets[i] = { 5999 - i, "z" } end
      local _, refused = pool:executemany("INSERT INTO t VALUES (?, ?)", sets)
      return done.rows_affected, count, refused, pool:fetchval "SELECT count(*) FROM t"]]
    assert.same({ 3000, 3000, "constraint", 2999, 3000 },
      { affected, count, refused.kind, refused.index, still })
  end)

  it("that are too large are refused, and the pool stays usable", function()
    local rows, bytes, after = inside [[
      local sql = "SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT 3"
      local _, rows = pool:fetchall(sql, {}, dqlite.options { max_rows = 2 })
      local _, bytes = pool:fetchval("SELECT hex(zeroblob(100000))",
        dqlite.options { max_result_bytes = 5000 })
      return rows, bytes, pool:fetchval "SELECT 7"]]
    assert.same({ "policy", "policy", 7 }, { rows.kind, bytes.kind, after })
  end)
end)
