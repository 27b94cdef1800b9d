-- Names are created, dropped and reused through kills, snapshots and handovers. Every node must
-- then agree with the others and with a model. SCALE=20 SEED=n runs more. With
-- MIXED=/path/to/checkout, node 2 runs that built version, and node 3 either, as in
-- `make test-upgrade`.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"
local random = require "spec.support.random"
local scale = require "spec.support.scale"

local SEED, MIXED = tonumber(os.getenv "SEED" or 1), os.getenv "MIXED"
local NAMES = { "a", "ab", "seven_7", "eight__8", ("long"):rep(60), "z" }
local ROUNDS, CHANGES = 3, 12
local PAGE_BYTES = 4096

local three, generator, model, idle

-- Repeats a function until no election interrupts it.
local function persist(fn, a, b)
  eventually("a step succeeds", function() return pcall(fn, a, b) end)
end

local function with(name, fn)
  local conn = assert(dqlite.connect(three:addresses(), patient { database = name }))
  local ok, err = pcall(fn, conn)
  conn:close()
  assert(ok, err)
end

-- ---- changes: each updates a tenant of the model, and returns SQL that may be repeated ----

local function write(tenant)
  local size = generator:upto(20000)
  tenant.rows, tenant.has_pages = tenant.rows or {}, true
  table.insert(tenant.rows, size)
  return ([[CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v);
    REPLACE INTO t VALUES (%d, randomblob(%d))]]):format(#tenant.rows, size)
end

local function set_version(tenant)
  tenant.version = 1 - tenant.version
  return "PRAGMA user_version = " .. tenant.version
end

local function drop_table(tenant)
  tenant.rows = nil
  return "DROP TABLE IF EXISTS t"
end

local function drop(tenant)
  tenant.version, tenant.has_pages = 0, false
  return drop_table(tenant) .. "; PRAGMA user_version = 0; VACUUM"
end

local function look_up() return "SELECT 1" end

local function change(name, how)
  local tenant = model[name]
  local sql = how(tenant)
  persist(function()
    with(name, function(conn)
      assert(conn:script(sql))
      tenant.schema = math.max(tenant.schema, (assert(conn:fetchval "PRAGMA schema_version")))
    end)
  end)
end

local function change_some()
  for _ = 1, CHANGES do
    local name = generator:pick(NAMES)
    if generator:chance(0.1) then
      idle[#idle + 1] = dqlite.connect(three:addresses(), patient { database = name })
    end
    change(name, generator:pick { write, write, write, drop, drop, drop, drop_table, set_version,
      look_up })
  end
end

-- ---- comparing ----

local function is_blank(tenant) return not tenant.has_pages and tenant.version == 0 end

-- Returns a node's copy. A blank one is as good as none.
local function copy_at(node, name)
  local admin = assert(dqlite.cluster(node.address, patient()))
  local files, err = admin:node(node.address):dump(name)
  admin:close()
  assert(files or err.message:find "does not exist", tostring(err))
  local bytes = files and files[name]
  if bytes and not (is_blank(model[name]) and #bytes == PAGE_BYTES) then return bytes end
end

local function compare_copies(name)
  eventually("the copies are equal: " .. name, function()
    local first = copy_at(three.nodes[1], name)
    return first == copy_at(three.nodes[2], name) and first == copy_at(three.nodes[3], name)
  end)
end

local function read_tenant(conn)
  local has_table = assert(conn:fetchval "SELECT count(*) FROM sqlite_schema") > 0
  assert.equal("ok", conn:fetchval "PRAGMA integrity_check")
  return {
    rows = has_table and assert(conn:fetchcol "SELECT length(v) FROM t ORDER BY id") or nil,
    has_pages = assert(conn:fetchval "PRAGMA page_count") > 1,
    version = assert(conn:fetchval "PRAGMA user_version"),
    schema = assert(conn:fetchval "PRAGMA schema_version"),
  }
end

local function compare_with_model(node)
  local found = {}
  persist(function()
    three:transfer_to(node)
    for _, name in ipairs(NAMES) do
      with(name, function(conn)
        assert.equal(node.address, conn.address)
        found[name] = read_tenant(conn)
      end)
    end
  end)
  assert.same(model, found, "node " .. node.id)
end

local function await_unloading(node)
  eventually("no blank database is loaded", function()
    for _, row in ipairs(assert(probe.show(node.address, patient(), "DATABASES"))) do
      if model[row.name] and is_blank(model[row.name]) then return nil, row.name end
    end
    return true
  end)
end

-- ---- rounds ----

local function restart(node)
  node:kill()
  local is_other = generator:chance(0.5) and node.id == "3" or node.id == "2"
  node.checkout = is_other and MIXED or nil
  node:restart()
end

local function close_idle()
  while idle[1] do table.remove(idle):close() end
end

-- The victim catches up from a snapshot or from the log, and may then load a snapshot of its own.
local function play_round()
  local victim = generator:pick(three.nodes)
  change_some()
  if generator:chance(0.7) then persist(three.compact_log, three, victim) end
  victim:kill()
  change_some()
  if generator:chance(0.7) then persist(three.compact_log, three) end
  restart(victim)
  close_idle()
  for _, name in ipairs(NAMES) do compare_copies(name) end
  if generator:chance(0.3) then restart(generator:pick(three.nodes)) end
  compare_with_model(victim)
end

describe("all nodes have the same tenants #quota", function()
  after_each(function()
    close_idle()
    cluster.stop_all()
  end)

  for seed = SEED, SEED + scale.count(1) - 1 do
    it(("after SEED=%d SCALE=0"):format(seed), function()
      generator, model, idle = random(seed), {}, {}
      for _, name in ipairs(NAMES) do
        model[name] = { version = 0, schema = 0, has_pages = false }
      end
      three = cluster.start { snapshot_entries = seed % 2 == 1 and 8 or 48 }
      if MIXED then restart(three.nodes[2]) end
      for _ = 1, ROUNDS do play_round() end
      for _, node in ipairs(three.nodes) do
        compare_with_model(node)
        await_unloading(node)
      end
      for _, node in ipairs(three.nodes) do node:assert_stops() end
    end)
  end
end)
