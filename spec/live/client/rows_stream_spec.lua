-- conn:rows reads results frame by frame, in bounded memory.

local dqlite = require "dqlite"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local scale = require "spec.support.scale"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local NUMBERS, COUNT = live.NUMBERS, live.ROWS
local loop, fails = live.count, live.raises_error
local ROWS = scale.count(100000)
-- These Luas let more garbage pile up between collections, however many rows there are.
local MAX_GROWTH_MIB = ({ ["Lua 5.1"] = 6, ["Lua 5.2"] = 6, ["Lua 5.3"] = 6 })[_VERSION] or 4
-- Lua interns texts of up to 40 bytes. With those, its table of strings would decide the growth.
local LONG_TEXTS = NUMBERS .. "SELECT n, printf('row %060d', n) AS name FROM c"

live.each("rows", function(server)
  local conn

  before_each(function() conn = server:connect() end)

  describe("are the same as those of fetch", function()
    it("by name, by position, in one table for all", function()
      local expected, arrays = assert(conn:fetch(COUNT, 1000)), assert(conn:fetchall(COUNT, 1000))
      assert.equal(1000, #expected)
      local function check(list, opts)
        local first
        assert.equal(1000, loop(conn:rows(COUNT, 1000, dqlite.options(opts)), function(row, i)
          assert.same(list[i], row)
          if i > 1 then assert.equal(opts.reuse or false, row == first) end
          first = row
        end))
      end
      check(expected, {})
      check(arrays, { arrays = true })
      check(expected, { reuse = true })
      check(arrays, { reuse = true, arrays = true })
    end)

    it("without values left over from the previous row in a reused table", function()
      local sql = "SELECT 1 AS a, NULL AS b, 3 AS c UNION ALL SELECT NULL, 2, NULL"
      for i = 1, 2 do
        local rows = i == 1 and { { a = 1, c = 3 }, { b = 2 } }
          or { { 1, dqlite.null, 3 }, { dqlite.null, 2, dqlite.null } }
        assert.equal(2, loop(conn:rows(sql, {}, dqlite.options { reuse = true, arrays = i == 2 }),
          function(row, n) assert.same(rows[n], row) end))
      end
      loop(conn:rows(sql, {}, dqlite.options { reuse = true, null = false }), function(row, n)
        assert.same(n == 1 and { a = 1, b = false, c = 3 } or { a = false, b = 2, c = false }, row)
      end)
    end)

    it("by position together with the names of the columns", function()
      local _, columns = conn:rows("SELECT 1 AS a, 2 AS b WHERE 0",
        dqlite.options { arrays = true })
      assert.same({ "a", "b" }, columns)
    end)

    it("by position together with the names in RETURNING", function()
      assert(conn:execute "CREATE TABLE t (a)")
      local _, columns = conn:rows("INSERT INTO t VALUES (1) RETURNING a, a AS b",
        dqlite.options { arrays = true })
      assert.same({ "a", "b" }, columns)
    end)

    it("with no rows, with one frame of rows, and with one row more or less", function()
      for _, n in ipairs { 1, 254, 255, 256, 510 } do
        assert.equal(n, loop(conn:rows(NUMBERS .. "SELECT n FROM c", n)))
      end
      assert.equal(0, loop(conn:rows "SELECT 1 WHERE 0"))
      live.usable(conn)
    end)

    it("for prepared statements, named parameters and PRAGMAs", function()
      local statement = assert(conn:prepare(COUNT))
      for _ = 1, 3 do assert.equal(1000, loop(statement:rows(1000))) end
      assert.equal(7, loop(statement:rows({ 7 }, dqlite.options { arrays = true }), function(row, n)
        assert.same({ n, "row " .. n }, row)
      end))
      statement:close()
      assert.same({ a = "x" }, conn:rows("SELECT :a AS a", { a = "x" })())
      assert.equal(1, loop(conn:rows "PRAGMA user_version"))
    end)

    it("if the statement is cached", function()
      for i = 1, 5 do
        assert.equal(300 + i, loop(conn:rows(COUNT, 300 + i)))
        assert.equal(300 + i, #conn:fetch(COUNT, 300 + i))
      end
    end)

    it("and then end", function()
      local iterator = conn:rows "SELECT 1 AS a"
      assert.same({ a = 1 }, iterator())
      assert.is_nil(iterator())
      assert.is_nil(iterator())
      live.usable(conn)
      assert.is_nil(iterator())
    end)
  end)

  -- Runs in a process of its own, whose memory is untouched.
  local READER = [[
    local address, database, sql, by, n = arg[1], arg[2], arg[3], arg[4], tonumber(arg[5])
    local function memory(field)
      for line in io.lines "/proc/self/status" do
        local kib = line:match("^" .. field .. ":%s*(%d+)")
        if kib then return kib / 1024 end
      end
    end
    require "spec.support.in_loop".run(function()
      local seconds = require "spec.support.watchdog".SECONDS
      local conn = assert(require "dqlite".connect(address, {
        database = database, timeout = seconds, connect_timeout = seconds,
      }))
      local key = by == "name" and "n" or 1
      local opts = require "dqlite".options { arrays = by ~= "name", reuse = by ~= "name" }
      for _ in conn:rows(sql, { 1000 }, opts) do end
      collectgarbage()
      local before, seen, sum = memory "VmRSS", 0, 0
      for row in conn:rows(sql, { n }, opts) do
        seen = seen + 1
        sum = sum + row[key]
      end
      print(("%d %d %.1f"):format(seen, sum, memory "VmHWM" - before))
    end)]]

  describe("in large numbers", function()
    for _, by in ipairs { "name", "position, reused" } do
      it("need the memory of a few: by " .. by, function()
        local output = subprocess.run(READER, server.address, server.database, LONG_TEXTS, by,
          tostring(ROWS))
        local seen, sum, more = output:match "^(%d+) (%d+) (%S+)\n$"
        assert.equal(ROWS, tonumber(seen), output)
        assert.equal(ROWS * (ROWS + 1) / 2, tonumber(sum))
        assert.is_true(tonumber(more) < MAX_GROWTH_MIB, more .. " MiB more")
      end)
    end
  end)

  describe("that fail", function()
    it("raise the error of the first answer", function()
      local err = fails("sql", function() return conn:rows "SELECT nobody" end)
      assert.equal("no such column: nobody", err.message)
      fails("value", function() return conn:rows "CREATE TABLE t (a)" end)
      fails("value", function() return conn:rows "" end)
      fails("value", function() return conn:rows("SELECT ?") end)
      fails("value", function() return conn:rows("SELECT ?", "a\0b") end)
      fails("unsupported", function() return conn:rows "PRAGMA journal_mode = DELETE" end)
      live.raises(function() conn:rows() end)
      live.raises(function() conn:rows("SELECT 1", dqlite.options { tymeout = 1 }) end)
      live.raises(function() conn:rows("SELECT ?", print) end)
      live.usable(conn)
    end)

    it("raise an error that follows rows, in the first frame or later", function()
      local sql = NUMBERS
        .. "SELECT abs(CASE WHEN n = %d THEN -9223372036854775808 ELSE n END) FROM c"
      for _, at in ipairs { 1, 2, 200, 256, 5000 } do
        local seen = 0
        local err = fails("sql", function()
          loop(conn:rows(sql:format(at), 9999), function() seen = seen + 1 end)
        end)
        assert.equal("integer overflow", err.message)
        assert.is_false(err.fatal)
        assert.is_true(seen < at and seen >= at - 512, seen .. " rows before " .. at)
        live.usable(conn)
      end
    end)

    it("do not affect the options of later calls", function()
      local sql = NUMBERS
        .. "SELECT abs(CASE WHEN n = 5000 THEN -9223372036854775808 ELSE n END) FROM c"
      fails("sql", loop, conn:rows(sql, { 9999 }, dqlite.options { null = "none", blobs = "wrap" }))
      assert.same({ { dqlite.null, "a" } }, conn:fetchall "SELECT NULL, x'61'")
    end)

    it("fail their transaction", function()
      local err = live.fails("sql", conn:transaction(function()
        pcall(conn.rows, conn, "SELECT nobody")
        return true
      end))
      assert.equal("no such column: nobody", err.message)
      live.usable(conn)
    end)

    it("are over for good", function()
      local iterator = conn:rows(NUMBERS
        .. "SELECT abs(CASE WHEN n = 2000 THEN -9223372036854775808 ELSE n END) FROM c", 3000)
      fails("sql", loop, iterator)
      assert.is_nil((select(2, pcall(iterator))))
      live.usable(conn)
    end)
  end)

  it("may be read slowly, because timeout applies to each frame", function()
    conn = server:connect { timeout = watchdog.SECONDS / 2 }
    assert.equal(10000, loop(conn:rows(COUNT, 10000), function(_, n)
      if n % 1000 == 0 then live.advance_clock(watchdog.SECONDS / 16) end
    end))
    live.usable(conn)
  end)

  it("wait for each frame no longer than timeout", function()
    local err = live.with_short_timeout("the first rows have arrived", function(timeout)
      local front
      conn, front = server:connect_by_proxy { timeout = live.FOREVER }
      front:hang_after(10000)
      local seen = 0
      local err = fails("timeout", function()
        loop(conn:rows(COUNT, { 1000 },
          dqlite.options { timeout = timeout }), function() seen = seen + 1 end)
      end)
      return seen > 0 and err
    end)
    assert.is_false(err.ambiguous)
    assert.is_true(err.fatal)
    assert.is_false(conn:is_open())
  end)

  it("are received only as they are read", function()
    local received = 0
    conn = server:connect {
      direct = true, loop = in_loop.hooked { recv = function(n) received = n end },
    }
    local iterator = conn:rows(COUNT, 50000)
    for _ = 1, 3 do iterator() end
    local early = received
    assert.equal(49997, loop(iterator))
    assert.is_true(received > early + 20, received .. " receives, " .. early .. " at first")
  end)
end)
