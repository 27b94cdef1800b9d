-- pool:once applies a transaction exactly once for each request id, even if answers are lost.
local dqlite = require "dqlite"
local errors = require "dqlite.error"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local watchdog = require "spec.support.watchdog"

live.each("pool:once", function(server)
  local pool, between

  local function open(address, opts)
    pool = assert(dqlite.create_pool(address, server:options(opts)))
    assert(pool:execute "CREATE TABLE IF NOT EXISTS t (a)")
  end

  after_each(function()
    if pool then pool:close(0) end
    if between then between:stop() end
    pool, between = nil, nil
  end)

  local function insert(value, answer)
    return function(conn)
      local done, err = conn:execute("INSERT INTO t VALUES (?)", value)
      if not done then return nil, err end
      return answer
    end
  end

  it("returns the stored value if the same id comes again", function()
    open(server.address)
    for _, value in ipairs { 7, -2.5, "text", true, false, math.pi } do
      local id = "request " .. tostring(value)
      assert.same({ value = value, repeated = false }, pool:once(id, insert(1, value)))
      assert.same({ value = value, repeated = true }, pool:once(id, insert(2, "another")))
    end
    assert.same({ repeated = false }, pool:once("nothing", insert(1, nil)))
    assert.same({ repeated = true }, pool:once("nothing", insert(2, nil)))
    assert.equal(1, select("#", pool:once("nothing", insert(2, nil))))
    assert.same({ 7 }, pool:fetchcol "SELECT count(*) FROM t WHERE a = 1")
    assert.same({ 0 }, pool:fetchcol "SELECT count(*) FROM t WHERE a = 2")
  end)

  it("returns the same value each time, whatever the options for values", function()
    local null, blob = dqlite.null, dqlite.blob
    local values = { n = 12, true, false, 7, 2.5, "", "2026-01-31", "9007199254740993",
      blob "a\0b", blob "", dqlite.int64 "9007199254740993", dqlite.real(3), nil }
    for _, opts in ipairs { {}, { null = null }, { null = false }, { int64 = "string-all" },
      { int64 = "number" }, { blobs = "wrap" }, { dates = "raw" } } do
      open(server.address, opts)
      for i = 1, values.n do
        local function fn() return values[i] end
        local first, again = assert(pool:once("request " .. i, fn)), pool:once("request " .. i, fn)
        assert.same({ false, true }, { first.repeated, again.repeated })
        assert.equal(first.value, again.value)
        if i < 10 or i == values.n then assert.equal(values[i], first.value) end
      end
      assert.is_nil(pool:once("null", function() return null end).value)
      assert.is_nil(pool:once("null", function() return null end).value)
      assert.equal(values.n + 1, pool:forget_requests(0))
      pool:close(0)
    end
  end)

  for _, mode in ipairs { "immediate", "optimistic" } do
    it("reads a new value back only if storing it may change it, in the mode " .. mode, function()
      local reads
      local requests = 0
      open(server.address, { on_event = function(event)
        if reads and event.name == "query_end" and event.sql:find "FROM dqlite_once" then
          reads = reads + 1
        end
      end })
      assert(pool:once("creates the table", insert(1)))
      local function count_reads(value)
        requests, reads = requests + 1, 0
        local id = "request " .. requests
        local first = assert(pool:once(id, function() return value end, { mode = mode }))
        local count = reads
        assert.same({ value = first.value, repeated = true }, pool:once(id, error, { mode = mode }))
        return count
      end
      for _, value in ipairs { 7, 2.5, 2 ^ 53 - 1, "text", "", true, false } do
        assert.equal(1, count_reads(value))
      end
      assert.equal(1, count_reads(nil))
      for _, value in ipairs { 2 ^ 53, -2 ^ 53, "\255", dqlite.blob "a", dqlite.real(3) } do
        assert.equal(2, count_reads(value))
      end
    end)
  end

  it("returns the same text each time from a database in UTF-16", function()
    local conn = server:connect()
    assert(conn:script "PRAGMA encoding = 'UTF-16'; CREATE TABLE IF NOT EXISTS t (a)")
    open(server.address)
    local first = assert(pool:once("a", insert(1, "\255\200")))
    assert.equal(pool:once("a", error).value, first.value)
  end)

  it("succeeds only if the pool's limits let a later call read the value", function()
    local outcomes, long = {}, ("x"):rep(8000)
    for bytes = 32, 112, 8 do
      for i, case in ipairs { { { max_result_bytes = bytes }, 7 },
        { { max_result_bytes = #long + bytes }, long },
        { { max_message_size = #long + bytes }, long } } do
        open(server.address, case[1])
        local id = i .. " " .. bytes
        for n = 1, 3 do pool:once(id .. " " .. n, insert(1)) end -- a prepared request is smaller
        local first = pool:once(id, insert(1, case[2]))
        if first then assert.equal(case[2], assert(pool:once(id, error)).value) end
        outcomes[first and "applied" or "refused"] = true
        pool:close(0)
      end
    end
    assert.same({ applied = true, refused = true }, outcomes)
  end)

  it("stores nothing if the function fails or raises", function()
    open(server.address)
    assert.same({ nil, "no" }, { pool:once("a", function(conn)
      insert(1)(conn)
      return nil, "no"
    end) })
    assert.has_error(function()
      pool:once("a", function(conn)
        insert(1)(conn)
        error("mine", 0)
      end)
    end, "mine")
    local ok, message = pcall(pool.once, pool, "a", function(conn)
      insert(1)(conn)
      return {}
    end)
    assert.is_false(ok)
    assert.matches("one value, not a table", message, 1, true)
    assert.equal(0, pool:fetchval "SELECT count(*) FROM t")
    assert.is_false(pool:once("a", insert(1)).repeated)
  end)

  local LIST = { { "SELECT count(*) AS n FROM t" }, { "INSERT INTO t VALUES (?)", 1 } }

  it("applies a list once, and shares its ids with functions", function()
    open(server.address)
    local results = { { { n = 0 } }, { last_insert_id = 1, rows_affected = 1 } }
    assert.same({ results = results, repeated = false }, pool:once("a", LIST))
    assert.same({ repeated = true }, pool:once("a", LIST))
    assert.same({ repeated = true }, pool:once("a", { { "DELETE FROM missing" } }))
    assert.same({ repeated = true }, pool:once("a", insert(2)))
    assert.equal(1, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("stores nothing if a list fails, and counts its entries as the caller does", function()
    open(server.address)
    for _, entry in ipairs { { "DELETE FROM t WHERE 0", required = true }, { "SELECT missing" },
      { "SELECT ?" } } do
      assert.equal(1, select(2, pool:once("a", { entry, LIST[2] })).index)
      assert.equal(2, select(2, pool:once("a", { LIST[2], entry })).index)
    end
    assert.error_matches(function() pool:once("a", { "SELECT 1" }) end, "entry 1 of")
    assert.error_matches(function() pool:once("a", { [2] = LIST[2] }) end, "hole")
    assert.error_matches(function() pool:once("a", { pay = LIST[2] }) end, "field 'pay'")
    local callable = setmetatable({}, { __call = insert(1) })
    assert.error_matches(function() pool:once("a", callable) end, "callable table")
    assert.equal(0, pool:once("a", LIST).results[1][1].n)
  end)

  it("applies a list once if several responses are lost", function()
    local losses = 0
    between = proxy.start(server.address)
    open(between.address, {
      translate = function() return between.address end,
      on_event = function(event)
        if losses == 0 or event.name ~= "query_start" or event.sql ~= LIST[2][1] then return end
        losses = losses - 1
        between:lose_answer()
      end,
    })
    assert(pool:once("a", LIST))
    losses = 3
    assert(pool:once("b", LIST))
    assert.same({ 0, 2 }, { losses, pool:fetchval "SELECT count(*) FROM t" })
  end)

  it("does not retry a busy list so late that it might time out", function()
    local attempts
    open(server.address, { busy_timeout = 0, on_event = function(event)
      if not attempts or event.name ~= "query_end" or event.sql ~= LIST[2][1] then return end
      attempts = attempts + 1
      if attempts == 2 then live.advance_clock(live.FOREVER - 0.2) end
    end })
    assert(pool:once("a", LIST))
    assert(server:connect():begin())
    attempts = 0
    local _, err = pool:once("b", LIST, { timeout = live.FOREVER })
    assert.same({ 2, "busy", false }, { attempts, err.kind, err.ambiguous })
  end)

  it("can forget ids", function()
    open(server.address)
    assert.equal(0, pool:forget_requests(0))
    assert.is_false(pool:once("a", insert(1)).repeated)
    assert.equal(0, pool:forget_requests(1000))
    assert.is_true(pool:once("a", insert(1)).repeated)
    assert.equal(1, pool:forget_requests(0))
    assert.is_false(pool:once("a", insert(1)).repeated)
  end)

  -- Loses the answer to the first COMMIT. `afterwards` gets the events that follow.
  local function open_losing_a_commit(afterwards)
    between = proxy.start(server.address)
    local lost = false
    open(between.address, {
      translate = function() return between.address end,
      on_event = function(event)
        if lost then return afterwards and afterwards(event) end
        lost = event.name == "query_start" and event.sql == "COMMIT"
        if lost then between:lose_answer() end
      end,
    })
  end

  it("is applied once if the answer to its COMMIT is lost", function()
    open_losing_a_commit()
    local runs = 0
    assert.same({ value = "done", repeated = true }, pool:once("a", function(conn)
      runs = runs + 1
      return insert(1, "done")(conn)
    end))
    assert.same({ 1, 1 }, { runs, pool:fetchval "SELECT count(*) FROM t" })
  end)

  it("is applied once if the answers to its own reads are lost", function()
    local left = {}
    between = proxy.start(server.address)
    open(between.address, {
      translate = function() return between.address end,
      on_event = function(event)
        local own = event.name == "query_start" and event.sql:match "^(%u+) .*dqlite_once"
        if not own or (left[own] or 0) == 0 then return end
        left[own] = left[own] - 1
        between:cut_after(1)
      end,
    })
    assert.is_false(pool:once("a", insert(1)).repeated)
    left = { SELECT = 2, INSERT = 2 }
    assert.same({ value = "done", repeated = false }, pool:once("b", insert(1, "done")))
    assert.same({ SELECT = 0, INSERT = 0 }, left)
    assert.equal(2, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("differs in this from a transaction without an id", function()
    open_losing_a_commit()
    local answer, err = pool:transaction(insert(1, "done"))
    assert.is_nil(answer)
    assert.is_true(err.ambiguous)
    assert.equal(1, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("keeps an idempotent transaction ambiguous if a strict call raises in its retry", function()
    open_losing_a_commit()
    local _, raised = pcall(pool.transaction, pool, function(conn)
      conn:strict():execute "INSERT INTO t (rowid) VALUES (1)"
    end, { idempotent = true })
    local err = dqlite.error_behind(raised)
    assert.same({ "constraint", true }, { err.kind, err.ambiguous })
  end)

  it("stays ambiguous if the attempts after a lost COMMIT fail for another reason", function()
    local timeout, is_over = watchdog.SECONDS / 2, false
    open_losing_a_commit(function(event)
      if event.name == "close" and not is_over then between:refuse() end
      if event.name == "retry" and event.error.kind == "connect" then
        live.advance_clock(timeout)
        is_over = true
      end
    end)
    local answer, err = pool:once("a", insert(1, "done"), { timeout = timeout })
    assert.is_nil(answer)
    assert.is_true(err.kind == "connect" or err.kind == "timeout", err.kind)
    assert.is_true(err.ambiguous)
    assert.is_false(err.retryable)
    between:accept()
    assert.equal(1, pool:fetchval "SELECT count(*) FROM t")
    assert.same({ value = "done", repeated = true }, pool:once("a", insert(1, "done")))
  end)

  it("creates its table within its own timeout, or returns the reason", function()
    local is_creating
    between = proxy.start(server.address)
    open(between.address, {
      timeout = live.FOREVER,
      translate = function() return between.address end,
      on_event = function(event)
        if event.name == "query_start" and event.sql:find "^CREATE TABLE .* dqlite_once" then
          is_creating = true
          between:hang_after(0)
        end
      end,
    })
    local err = live.with_short_timeout("CREATE TABLE has timed out", function(timeout)
      is_creating = false
      local answer, err = pool:once("a", insert(1), { timeout = timeout })
      between:pass()
      assert.is_nil(answer)
      return is_creating and err.kind == "timeout" and err
    end)
    assert.is_true(err.retryable)
    assert.is_false(err.ambiguous)
    assert.equal(0, pool:fetchval "SELECT count(*) FROM t")
  end)

  it("is not repeated if its function returns an ambiguous error from elsewhere", function()
    open(server.address)
    local elsewhere = errors.lost("closed", "of another connection", { write = true })
    local runs = 0
    local answer, err = pool:once("a", function(conn)
      runs = runs + 1
      insert(1)(conn)
      return nil, elsewhere
    end)
    assert.is_nil(answer)
    assert.equal(elsewhere, err)
    assert.same({ 1, 0 }, { runs, pool:fetchval "SELECT count(*) FROM t" })
  end)

  it("refuses an empty id", function()
    open(server.address)
    for _, work in ipairs { insert(1), LIST } do
      assert.error_matches(function() pool:once("", work) end, "cannot be empty")
    end
    assert.equal(0, pool:fetchval "SELECT count(*) FROM t")
  end)
end)
