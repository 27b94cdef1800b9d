-- Dictionaries, locks and `once` at the quota, and clean-ups that exceed transaction_size.
local errors = require "dqlite.error"
local full_node = require "spec.support.full_node"
local limits = require "dqlite.shared.limits"
local memory_for = require "spec.support.quota".memory_for
local nodes = require "spec.support.nodes"
local session = require "resty.dqlite.session"
local subprocess = require "spec.support.subprocess"

local node, pool

local function entry(dict, bytes, expires)
  return ("INSERT INTO dqlite_dict SELECT '%s', hex(randomblob(8)), zeroblob(%d), 'string', 0,"
    .. " %s, 0"):format(dict, bytes, expires or "NULL")
end

-- Bypasses the trigger, which would delete expired entries.
local function expire(dict)
  local trigger = pool:fetchval "SELECT sql FROM sqlite_schema WHERE name = 'dqlite_dict_update'"
  assert(pool:execute "DROP TRIGGER dqlite_dict_update")
  for _, key in ipairs(pool:dict(dict):get_keys(0)) do
    assert(pool:execute([[UPDATE /* dqlite_reserve */ dqlite_dict SET expires = 1e9
      WHERE dict = ? AND key = ?]], { dict, key }))
  end
  assert(pool:execute(trigger))
end

local function count(dict)
  return pool:fetchval("SELECT count(*) FROM dqlite_dict WHERE dict = ?", dict)
end

local function use(started)
  node, pool = started, full_node.pool(started, "shop")
  assert(pool:dict "kept":set("key", 7))
end

describe("a write that exceeds a limit", function()
  it("does not count as refused if an earlier attempt may have been applied", function()
    for name, test in pairs { SQLITE_FULL = limits.is_full, SQLITE_TOOBIG = limits.is_too_large } do
      local err = errors.new { kind = "sql", name = name, message = "no room" }
      assert.same({ true, false }, { test(err), test(errors.with(err, { ambiguous = true })) })
    end
  end)
end)

describe("with a small transaction_size,", function()
  setup(nodes.open)
  teardown(nodes.close)
  after_each(full_node.stop_all)
  before_each(function() use(nodes.start { transaction_size = 1000000 }) end)

  local function add_large(dict)
    for _ = 1, 10 do assert(full_node.insert(pool, entry(dict, 100000, 4e9), 5)) end
  end

  it("another writer gets through in the middle of a clean-up", function()
    assert(pool:once("recent", function() end))
    assert(full_node.insert(pool, "INSERT INTO dqlite_once SELECT random(), 0, 0, 1", 500))
    assert(pool:execute "CREATE TABLE seen (remaining)")
    local cleaner = full_node.pool(node, "shop", function(event)
      if event.name ~= "query_end" then return end
      subprocess.output_of(subprocess.lua_command("bin/luadqlite", "--cluster", node.address, "sql",
        "shop", "INSERT INTO seen SELECT count(*) FROM dqlite_once"))
    end)
    assert.equal(500, cleaner:forget_requests(3600))
    assert.is_true(pool:fetchval "SELECT count(*) FROM seen WHERE remaining BETWEEN 2 AND 500" > 0)
  end)

  it("forget_requests deletes in batches", function()
    assert(pool:once("recent", function() end))
    for _ = 1, 10 do
      assert(full_node.insert(pool, "INSERT INTO dqlite_once SELECT random(), zeroblob(9000), 0, 1",
        50))
    end
    local batches = 0
    local observed = full_node.pool(node, "shop", function(event)
      if event.name == "query_start" and event.sql:find "^DELETE" then batches = batches + 1 end
    end)
    assert.equal(500, assert(observed:forget_requests(1000)))
    assert.is_true(batches >= 5)
    assert.is_true(pool:once("recent", error).repeated)
  end)

  it("flush_expired deletes as many as it is asked to, of its own dictionary", function()
    add_large "old"
    expire "old"
    assert.equal(0, pool:dict "kept":flush_expired())
    assert.equal(33, pool:dict "old":flush_expired(33))
    assert.equal(17, pool:dict "old":flush_expired())
  end)

  it("flush_expired is not misled by the keys of other dictionaries", function()
    assert(pool:dict "earlier":set("first", 1) and pool:dict "old":set("key", 1))
    expire "earlier"
    expire "old"
    assert.equal(0, pool:dict "kept":flush_expired())
    assert.equal(1, pool:dict "old":flush_expired(1))
    assert.equal(7, pool:dict "kept":get "key")
  end)

  it("large expired values block no write and no renewal", function()
    local lock = assert(pool:lock "job")
    add_large "old"
    expire "old"
    assert.is_true(lock:renew())
    add_large "old"
    expire "old"
    assert.equal(8, pool:dict "kept":incr("key", 1))
  end)

  it("flush_all changes nothing if it fails, and its advice works #secure_delete", function()
    add_large "a"
    add_large "b"
    local dict = pool:dict "a"
    assert.matches("call `delete` for each key", select(2, dict:flush_all()).message)
    assert.same({ 50, 50 }, { count "a", count "b" })
    for _, key in ipairs(dict:get_keys()) do assert(dict:delete(key)) end
    assert.is_true(pool:dict "b":flush_all())
    assert.same({ 0, 0, 1 }, { count "a", count "b", count "kept" })
    assert.equal(1, pool:fetchval "PRAGMA secure_delete")
  end)
end)

describe("at the quota,", function()
  setup(nodes.open)
  teardown(nodes.close)
  after_each(full_node.stop_all)

  local LONG = ("x"):rep(60000)

  it("locks and watches work, but give no room to other writes", function()
    use(full_node.start(pending, 32e6))
    assert(pool:once("first", function() end))
    full_node.fill(pool, entry("live", 500), 1000)
    for _, each in ipairs { pool, full_node.pool(node, "new") } do
      local lock = assert(each:lock(LONG))
      assert.is_true(lock:renew())
      local _, err = lock:transaction(function(conn)
        return conn:execute "CREATE TABLE t AS SELECT zeroblob(500000)"
      end)
      assert.equal("SQLITE_FULL", err.name)
      assert.is_true(lock:unlock())
      assert.equal(1, #each:watch "SELECT count(*) FROM dqlite_dict"())
    end
    local text = entry("refused", 500000)
    for _, work in ipairs { { { text } }, function(conn) conn:execute(text) end } do
      local _, err = pool:once("id", work)
      assert.same({ "SQLITE_FULL", false, 0 }, { err.name, err.ambiguous, count "refused" })
    end
    assert.is_false(pool:once("id", function() end).repeated)
  end)

  for name, write in pairs {
    set = function() return pool:dict "new":set("key", LONG) end,
    add = function() return pool:dict "new":add("key", LONG) end,
    incr = function() return pool:dict "new":incr(LONG, 1, 0) end,
    ["a session"] = function()
      return session.new { pool = pool }:set("name", "key", LONG, 100, 0, "old", 1)
    end,
  } do
    it(name .. " makes room by deleting expired keys, and only those", function()
      use(full_node.start(pending, 32e6))
      assert(full_node.insert(pool, entry("old", 10000, 4e9), 20))
      full_node.fill(pool, entry("live", 500), 1000)
      local live = count "live"
      assert.matches("exceed the quota", tostring(select(2, write())))
      expire "old"
      assert(write())
      assert.same({ 0, live }, { count "old", count "live" })
    end)
  end

  it("flush_all empties a dictionary that fills it", function()
    use(full_node.start(pending, memory_for(12.5e6)))
    local lock = assert(pool:lock("job", { ttl = 1000 }))
    full_node.fill(pool, entry("large", 300), 4000)
    assert.is_true(assert(pool:dict "large":flush_all()))
    assert.same({ 0, 7, true }, { count "large", pool:dict "kept":get "key", lock:renew() })
    assert(pool:dict "large":set("key", LONG))
  end)

  it("a value that is too large to overwrite can be deleted", function()
    local dir = nodes.fresh_dir()
    use(full_node.start(pending, 190e6, { dir = dir }))
    assert(pool:dict "live":set("key", ("x"):rep(7e6)))
    assert(pool:execute(entry("old", 7e6, 1)))
    full_node.stop_all()
    node = full_node.start(pending, 64e6, { dir = dir, address = node.address })
    pool = full_node.pool(node, "shop")
    assert.equal("SQLITE_TOOBIG",
      select(2, pool:execute "DELETE FROM dqlite_dict WHERE dict = 'live'").name)
    assert.equal(1, assert(pool:dict "old":flush_expired()))
    assert.is_true(assert(pool:dict "live":delete "key"))
  end)
end)
