-- Tags: #luv
-- Readers in many threads check invariants beside writers, checkpoints and lost leaderships
-- (docs/internals/wal-index.md). SCALE=100 runs for ten minutes.
local ask = require "spec.support.ask"
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local library = require "dqlite.node.library"
local patient = require "spec.support.patient"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local selection = require "spec.support.selection"

if not selection.waits then return pending "parallel readers: in Lua 5.1 coroutines cannot wait" end
if library.release ~= "1.18.7" then return pending "before 1.18.3, statements have one thread" end

local SECONDS, ACCOUNTS, READERS, WRITERS = scale.count(6), 100, 10, 3
local BANK = { database = "bank" }
local generator = random(tonumber(os.getenv "SEED" or 1))

-- Each account has a page. A transfer is one statement, and adds 2 to the sum of `moves`.
local SCHEMA = ([[CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, moves, padding);
  CREATE TABLE bulk (v);
  WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT %d)
  INSERT INTO accounts SELECT i, 0, 0, zeroblob(3000) FROM n]]):format(ACCOUNTS)
-- A statement that counts far enough gets a thread of its own.
local DELAY = "(WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT ?1)"
  .. " SELECT max(i) FROM n)"
local TRANSFER = "UPDATE accounts SET moves = moves + 1, balance = balance + iif(id = ?2, ?4, -?4)"
  .. " WHERE id IN (?2, ?3) AND " .. DELAY
local STATE = "SELECT count(*) AS n, sum(balance) AS total, sum(moves) AS moves,"
  .. " sum(id * balance) AS digest FROM accounts WHERE " .. DELAY
local BULK = "WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT ?)"
  .. " INSERT INTO bulk SELECT zeroblob(3000) FROM n"

local nodes, is_over, is_paused, failure
local digests = {} -- by `moves`
local newest = 0 -- the highest `moves` that was read
local commits, reads = 0, 0

local function delay()
  return generator:pick { 1, 1, 1, 1, 2000, 8000 }
end

-- A deposed leader interrupts its statements, and any leader a reader that blocks checkpoints.
local function check_error(err)
  local is_expected = err.name == "SQLITE_INTERRUPT" or err.message:find "max_wal_size"
  local is_from_sqlite = err.kind == "sql" or err.name == "SQLITE_IOERR" or err.kind == "busy"
  if is_from_sqlite and not is_expected then error(tostring(err), 0) end
end

local function check_state(state, at_least)
  assert.same({ ACCOUNTS, 0 }, { state.n, state.total })
  assert.is_true(state.moves >= at_least, "a commit that was read has disappeared")
  digests[state.moves] = digests[state.moves] or state.digest
  assert.equal(digests[state.moves], state.digest, "a commit was read, and then replaced")
  newest = math.max(newest, state.moves)
  reads = reads + 1
end

local function read(conn)
  local at_least = newest
  local state, err = conn:fetchone(STATE, { delay() })
  if state then check_state(state, at_least) end
  return state, err
end

local function read_twice(conn)
  local first, second, ok, err
  ok, err = conn:execute "BEGIN"
  if ok then first, err = read(conn) end
  if first then second, err = conn:fetchone(STATE, { delay() }) end
  if not second then return nil, err end
  assert.same(first, second)
  return conn:execute "COMMIT"
end

local function transfer(conn)
  local from = generator:upto(ACCOUNTS)
  local to = (from + generator:upto(ACCOUNTS - 1) - 1) % ACCOUNTS + 1
  local done, err = conn:execute(TRANSFER, { delay(), from, to, generator:upto(1000000) })
  if done then commits = commits + 1 end
  return done, err
end

-- These outgrow the cache, and sometimes the first region of the index.
local function write_bulk(conn)
  local ending = generator:pick { "ROLLBACK", "COMMIT" }
  local ok, err = conn:execute "BEGIN IMMEDIATE"
  if ok then ok, err = conn:execute "DELETE FROM bulk" end
  if ok then ok, err = conn:execute(BULK, { generator:pick { 700, 700, 700, 4500 } }) end
  if not ok then return nil, err end
  return conn:execute(ending)
end

-- Each task has its own connection, since a pool would queue its statements behind the others.
local function keep_running(step)
  local conn
  while not is_over do
    local ok, err
    if not conn then conn, err = dqlite.connect(nodes:addresses(), patient(BANK)) end
    if conn then ok, err = step(conn) end
    if not ok then
      check_error(err)
      if conn then conn:close() end
      conn = nil
    end
  end
  if conn then conn:close() end
end

local function read_once(conn)
  while is_paused and not is_over do dqlite.sleep(0.01) end
  return (generator:chance(0.2) and read_twice or read)(conn)
end

local function write_once(conn)
  return (generator:chance(0.005) and write_bulk or transfer)(conn)
end

local function spawn(step)
  return dqlite.spawn(function()
    local ok, err = pcall(keep_running, step)
    if not ok then is_over, failure = true, failure or err end
  end)
end

local function while_frozen(list, action)
  for _, node in ipairs(list) do node:freeze() end
  action()
  for _, node in ipairs(list) do node:thaw() end
end

local FAULTS = {
  function() -- A checkpoint needs a moment without readers.
    is_paused = true
    dqlite.sleep(0.3)
    is_paused = false
  end,
  function() nodes:transfer_to(generator:pick(nodes:followers())) end,
  function() -- The leader steps down with a commit that may or may not survive.
    local leader = nodes:leader()
    while_frozen(nodes:followers(), function() dqlite.sleep(0.5 + generator:upto(20) / 10) end)
    if generator:chance(0.5) then while_frozen({ leader }, function() nodes:leader() end) end
  end,
  function() -- Raft refuses commits during a transfer, which then fails.
    local leader, target = nodes:leader(), generator:pick(nodes:followers())
    while_frozen({ target }, function() ask(leader.address, "TRANSFER", { id = target.id }) end)
  end,
}

local function cause_faults()
  local ends_at, round = core.now() + SECONDS, 0
  while not is_over and (core.now() < ends_at or round < #FAULTS) do
    dqlite.sleep(0.2 + generator:upto(10) / 10)
    round = round + 1
    FAULTS[(round - 1) % #FAULTS + 1]()
    for _, node in ipairs(nodes.nodes) do
      assert(node:is_running(), (select(2, node.process:output())))
    end
    if round % 40 == 0 then print(("%d commits, %d reads"):format(commits, reads)) end
  end
end

describe("readers in many threads", function()
  after_each(cluster.stop_all)

  it("see only whole commits that survive", function()
    nodes = cluster.start { latency = 0.05 }
    local pool = assert(dqlite.create_pool(nodes:addresses(), patient(BANK)))
    assert(pool:script(SCHEMA))
    local tasks = {}
    for i = 1, READERS + WRITERS do tasks[i] = spawn(i <= READERS and read_once or write_once) end
    local ok, err = pcall(cause_faults)
    is_over = true
    if not ok then nodes:stop() end
    for _, task in ipairs(tasks) do task:wait() end
    finally(function() pool:close() end)
    assert(ok, err)
    assert.is_nil(failure)
    for _, node in ipairs(nodes.nodes) do
      nodes:transfer_to(node)
      check_state(assert(pool:fetchone(STATE, { 1 })), math.max(newest, 2 * commits))
      assert.equal("ok", pool:fetchval "PRAGMA integrity_check")
    end
    assert.is_true(commits > 0 and reads > #nodes.nodes)
  end)
end)
