-- `luadqlite archive` and `restore --at`, beside programs that keep using three nodes.
-- Tags: #waits
local archives = require "spec.faults.archive.archive"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local operator = require "spec.live.command.operator"
local patient = require "spec.support.patient"
local record = require "spec.faults.archive.record"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local OPTIMISTIC, ACCOUNTS, CALLERS = { mode = "optimistic" }, 8, 4
local BANK = [[CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance);
  INSERT INTO accounts SELECT key, 0 FROM json_each('[0, 0, 0, 0, 0, 0, 0, 0]');
  CREATE TABLE transfers (id TEXT PRIMARY KEY, payer, payee)]]
local WRONG_BALANCES = [[SELECT count(*) FROM accounts AS a
  WHERE balance <> (SELECT total(payee = a.id) - total(payer = a.id) FROM transfers)]]

local place, shell, nodes, archive, archiver

local function open(database)
  return assert(dqlite.create_pool(nodes:addresses(), patient { database = database }))
end

-- Returns a time at which the archive has all that was committed before this call. That
-- takes two points, since the round of the first may have begun earlier, and each needs a change.
local function archived_time()
  local now, pool = record.now(), open "ticks"
  local time = eventually("there are two new points", function()
    pool:dict "ticks":incr("n", 1, 0)
    local points = archive:points()
    return points[2] and points[#points - 1].time > now and points[#points].time, archiver:output()
  end)
  pool:close()
  return time
end

local function restore(time, rest)
  assert.matches(": restored\n$",
    shell(("luadqlite restore --at '%s' %s shop archive"):format(archives.format(time), rest)))
end

local function transfer(id, payer, meanwhile)
  return function(tx)
    local payee = (payer + 1) % ACCOUNTS
    for account, amount in pairs { [payer] = -1, [payee] = 1 } do
      local balance = assert(tx:fetchval("SELECT balance FROM accounts WHERE id = ?", account))
      tx:execute("UPDATE accounts SET balance = ? WHERE id = ?", { balance + amount, account })
    end
    tx:execute("INSERT INTO transfers VALUES (?, ?, ?)", { id, payer, payee })
    if meanwhile then meanwhile() end
  end
end

before_each(function()
  place = scratch.new()
  shell, nodes = operator(place.path, { nodes = 3, latency = cluster.STEADY })
  archive = archives.new(place.path .. "/archive", place)
  archiver = leashed.start(subprocess.luadqlite(nil, "archive", "--every", "0.1", "--dir",
    nodes:followers()[1].dir, archive.dir), place:fresh "log")
end)

after_each(function()
  archiver:kill()
  cluster.stop_all()
  place:close()
end)

describe("an archive", function()
  it("has the optimistic transactions of each time, before and after a failover", function()
    local sent, confirmed, checks = {}, {}, {}
    dqlite.run(function()
      local pool, tasks, is_over = open "shop", {}, false
      assert(dqlite.migrate(pool, { BANK }))
      local function keep_paying()
        while not is_over do
          local id = tostring(#sent + 1)
          sent[#sent + 1] = record.now()
          assert(pool:once(id, transfer(id, #sent % ACCOUNTS), OPTIMISTIC))
          confirmed[#confirmed + 1] = id
          dqlite.sleep(0.01)
        end
      end
      for i = 1, CALLERS do tasks[i] = dqlite.spawn(keep_paying) end
      for i = 1, 2 do
        local wanted = #confirmed + 20
        eventually("there are new transfers", function() return #confirmed >= wanted end)
        checks[i] = { confirmed = #confirmed, time = archived_time() }
        if i == 1 then nodes:leader():kill() end
      end
      is_over = true
      for _, task in ipairs(tasks) do task:wait() end
      assert.equal(#sent, pool:fetchval "SELECT count(*) FROM transfers")
      assert.is_true(pool:stats().optimistic_fallbacks < #sent)
      pool:close()
    end)
    for i, check in ipairs(checks) do
      restore(check.time, "--as old" .. i)
      local old = open("old" .. i):strict()
      assert.equal(0, old:fetchval(WRONG_BALANCES))
      assert.equal(check.confirmed, old:fetchval("SELECT count(*) FROM transfers WHERE id IN (?)",
        dqlite.list { (table.unpack or unpack)(confirmed, 1, check.confirmed) }))
      assert.is_true(sent[old:fetchval "SELECT max(id + 0) FROM transfers"] <= check.time + 1)
      old:close()
    end
  end)

  it("takes a running program back in time, and ends its lock", function()
    local pool, other = open "shop", open "shop"
    finally(function() pool:close() other:close() end)
    local migrations = { BANK, "ALTER TABLE accounts ADD note DEFAULT 'new'" }
    local dict, first = pool:dict "settings", "SELECT * FROM accounts WHERE id = 0"
    assert(dqlite.migrate(pool, { BANK }))
    assert(pool:once("early", transfer("early", 0), OPTIMISTIC))
    assert(dict:set("color", "red"))
    local _, err = pool:lock("job", function(lock)
      local time = archived_time()
      assert(dqlite.migrate(pool, migrations))
      assert(pool:once("late", transfer("late", 0), OPTIMISTIC))
      assert(dict:set("color", "blue"))
      local watch = pool:watch(first, {}, { interval = 0.01 })
      assert.same({ { id = 0, balance = -2, note = "new" } }, watch())

      local runs = 0
      assert(other:transaction(transfer("meanwhile", 0, function()
        runs = runs + 1
        if runs == 1 then restore(time, "--replace --no-save") end
      end), OPTIMISTIC))
      assert.equal(2, runs)
      assert.same({ { id = 0, balance = -2 } }, watch())
      assert.same({ id = 0, balance = -2 }, pool:fetchone(first))
      assert(other:lock("job", { timeout = 0 }))
      assert.same({ nil, "lost" }, { lock:transaction(transfer("fenced", 0), OPTIMISTIC) })
    end, { ttl = 3600 })
    assert.matches("^lost: .*Unless the database was restored", tostring(err))
    assert.equal("red", (dict:get "color"))
    assert.is_true(pool:once("early", error, OPTIMISTIC).repeated)
    assert.is_false(pool:once("late", transfer("late", 0), OPTIMISTIC).repeated)
    assert.equal(2, dqlite.migrate(pool, migrations))
    restore(archived_time(), "--as copy")
    assert.equal('[{"wrong":0,"transfers":3}]\n', shell(("luadqlite sql --format json copy 'SELECT"
      .. " (%s) AS wrong, count(*) AS transfers FROM transfers'"):format(WRONG_BALANCES)))
  end)
end)
