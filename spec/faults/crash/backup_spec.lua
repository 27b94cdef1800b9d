-- Copies from the directories of running nodes, during writes, snapshots and crashes.
-- SCALE=100 SEED=n makes more.
local leashed = require "spec.support.leashed"
local machine = require "spec.faults.crash.machine"
local random = require "spec.support.random"
local rigs = require "spec.faults.crash.rig"
local scale = require "spec.support.scale"
local source = require "dqlite.cluster.restore_source"
local subprocess = require "spec.support.subprocess"

local COPIES, SEED = scale.count(2), tonumber(os.getenv "SEED" or 1)

-- Each transaction moves money and appends to a history, which must agree in every copy.
local WRITER = [[
  local dqlite = require "dqlite"
  local pool = assert(dqlite.create_pool({ %q, %q, %q },
    { database = "bank", min_size = 0, timeout = 3 }))
  io.stdout:setvbuf "line"
  while true do
    local id = pool:transaction(function(conn)
      conn:execute "UPDATE accounts SET balance = balance + 1"
      conn:execute "UPDATE accounts SET filler = randomblob(abs(random() %% 90000))"
      conn:execute "INSERT INTO history VALUES (NULL)"
      return conn:fetchval "SELECT max(id) FROM history"
    end)
    if id then print(id) end
    dqlite.sleep(id and 0.004 or 0.05)
  end]]

local CHECK = [[SELECT n, (SELECT count(*) FROM accounts WHERE balance = n)
  FROM (SELECT count(*) AS n FROM history)]]

describe("luadqlite backup --dir", function()
  local rig, writer

  local function last_confirmed()
    return tonumber(writer:output():sub(-40):match "(%d+)\n$" or 0)
  end

  -- Returns true if there is a copy.
  local function copy(node, victim)
    local confirmed, dir = last_confirmed(), rig.place:fresh "set"
    local command = leashed.start(subprocess.lua_command("bin/luadqlite", "backup", "--dir",
      node.dir, "--all", dir), rig.place:fresh "log")
    if victim then machine.crash { victim } end
    rig:await("the backup ends", function() return not command:is_running() end)
    local output, errors = command:output()
    assert.not_matches("damaged %(", errors)
    assert.not_matches("corrupt", errors)
    if not output:find "log entry" then return false end
    local file = assert(source.open(dir .. "/bank.db"))
    local count, agreeing = table.unpack(assert(file:select(CHECK))[1])
    file:close()
    subprocess.output_of("rm -r " .. dir)
    assert.equal(3, agreeing)
    assert.is_true(count >= confirmed or output:find "Possibly out of date" ~= nil)
    return true
  end

  teardown(function()
    if writer then writer:kill() end
    rigs.close_all()
  end)

  it(("copies whole transactions, and all confirmed ones: SEED=%d"):format(SEED), function()
    local generator, copies, tries, kills = random(SEED), 0, 0, 0
    rig = rigs.start(3)
    rig:execute("CREATE TABLE IF NOT EXISTS history (id INTEGER PRIMARY KEY)", "bank")
    rig:execute([[CREATE TABLE IF NOT EXISTS accounts AS
      SELECT 0 AS balance, x'' AS filler FROM (VALUES (1), (2), (3))]], "bank")
    rig:start_writers()
    writer = leashed.start(subprocess.lua_command("-e", WRITER:format(table.unpack(rig.addresses))),
      rig.place:fresh "writer")
    rig:await("it writes", function() return last_confirmed() > 0 end)
    while copies < COPIES do
      local victim = tries % 4 == 1 and generator:pick(rig)
      tries, kills = tries + 1, kills + (victim and 1 or 0)
      assert.is_true(tries < 4 * COPIES + 20)
      if copy(generator:pick(rig), victim) then copies = copies + 1 end
      if victim then
        victim:start()
        rig:await_voters()
      end
    end
    print(("\n%d copies in %d tries, with %d kills"):format(copies, tries, kills))
  end)
end)
