-- What an earlier release has stored opens whole in this tree. EARLIER is the path of its built
-- checkout, whose client, node and command write the data. EARLIER_LIBDQLITE and OWN_LIBDQLITE say
-- which library each side must be using: "system" or "private". run.sh runs this file with busted.
local authority = require "spec.support.authority"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local patient = require "spec.support.patient"
local samples = require "spec.faults.upgrade.samples"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local EARLIER = assert(os.getenv "EARLIER", "EARLIER must name a checkout of the last release")
local OWN = nil -- in place of a checkout

local IS_3_6_1 = subprocess.succeed(subprocess.luadqlite(EARLIER, "--version")):find " 3%.6%.1"
local HAS_ARCHIVES = not IS_3_6_1

-- ---- nodes and commands ----

local function libdqlite_of(node)
  local maps = scratch.read(("/proc/%d/maps"):format(node:child()))
  return maps:find "/libdqlite/[^\n]*libdqlite%.so" and "private" or "system"
end

local function start(node, checkout)
  node.checkout = checkout
  node:start()
  node:await_event("ready", "")
  assert.equal(os.getenv(checkout and "EARLIER_LIBDQLITE" or "OWN_LIBDQLITE"), libdqlite_of(node))
end

-- Runs luadqlite, and returns its output. Raises that if the command fails.
local function run(checkout, node, ...)
  return subprocess.succeed(subprocess.luadqlite(checkout, "--cluster", node.address,
    "--timeout", tostring(watchdog.SECONDS), ...))
end

local function assert_contains(text, part)
  assert(tostring(text):find(part, 1, true), ("'%s' is missing from: %s"):format(part, text))
end

local function assert_refused(reason, ...)
  local ok, err = pcall(...)
  assert(not ok, "it was not refused with: " .. reason)
  assert_contains(err, reason)
end

-- Unlike ==, this tells 3 from 3.0.
local function assert_identical(expected, found, name)
  assert.same({ expected, math.type(expected) }, { found, math.type(found) }, name)
end

-- ---- databases ----

describe("the data of the last release", function()
  local cluster, node, place, sets, archive, members, written_from, written_until

  local function fresh_copy(dir)
    local copy = place:fresh "copy"
    subprocess.succeed(("cp -a %s %s"):format(dir, copy))
    return copy
  end

  local function migration_files(changes)
    local dir = place:fresh "migrations"
    subprocess.succeed("mkdir " .. dir)
    for _, files in ipairs { samples.MIGRATION_FILES, changes } do
      for name, text in pairs(files) do scratch.write(dir .. "/" .. name, text) end
    end
    return dir
  end

  local function write_batch(number)
    subprocess.succeed(("%s spec/faults/upgrade/write_samples.lua %s %d"):format(
      subprocess.lua_of(EARLIER), node.address, number))
  end

  local function back_up(checkout, source, dir, keep)
    return run(checkout, source, "backup", "--dir", source.dir, "--all", "--keep", keep, dir)
  end

  local function list_members()
    return assert(assert(dqlite.cluster(node.address, patient())):nodes())
  end

  local function force_snapshot()
    local before = #node:events "snapshot"
    run(EARLIER, node, "sql", "filler", "CREATE TABLE filler (id INTEGER PRIMARY KEY, bytes)")
    eventually("a snapshot", function()
      run(EARLIER, node, "sql", "filler", "REPLACE INTO filler VALUES (1, randomblob(1000000))")
      return #node:events "snapshot" > before
    end)
    return #node:events "snapshot"
  end

  -- Calls a function while an archiver runs, and kills that once it has a later change.
  local function while_archiving(checkout, dir, fn)
    local archiver = leashed.start(subprocess.luadqlite(checkout, "archive", "--every", "0.1",
      "--dir", node.dir, dir), place:fresh "log")
    eventually("it is archiving", function() return archiver:output():find "archiving" end)
    fn()
    local mark = place:fresh "mark":match "[^/]*$"
    run(checkout, node, "sql", mark, "CREATE TABLE t (v)")
    eventually("the change is archived", function()
      return pcall(run, checkout, node, "restore", "--at", "latest", "--output",
        place:fresh "file", mark, dir)
    end)
    archiver:kill()
  end

  -- The node has no peer from which it could get what it fails to read. Only the newer of the two
  -- backup sets has the second batch.
  setup(function()
    cluster = services.plan(1)
    node, place, sets = cluster[1], cluster.place, cluster.place:fresh "sets"
    start(node, EARLIER)
    written_from = os.time()
    write_batch(1)
    written_until = os.time() + 1
    run(EARLIER, node, "migrate", "from files", migration_files())
    local snapshots = force_snapshot()
    back_up(EARLIER, node, sets, "2")
    if HAS_ARCHIVES then
      archive = place:fresh "archive"
      while_archiving(EARLIER, archive, function() write_batch(2) end)
    else
      write_batch(2)
    end
    back_up(EARLIER, node, sets, "2")
    members = list_members()
    run(EARLIER, node, "sql", "late", "CREATE TABLE last_write AS SELECT 'acknowledged' AS state")
    node:crash()
    assert.equal(snapshots, #node:events "snapshot", "the second batch must be only in the log")
  end)

  teardown(function() cluster:stop() end)

  -- Adds the examples that hold wherever the data is. `holder` returns the node that has it.
  local function it_has_everything(holder)
    local pool

    local function open(database)
      pool = assert(dqlite.create_pool(holder().address, patient { database = database })):strict()
      return pool
    end

    after_each(function()
      if pool then pool:close() end
    end)

    it("has every row, and an intact index", function()
      local rows = open "shop":fetchall "SELECT id, batch FROM orders ORDER BY id"
      assert.equal(#samples.BATCHES * samples.ORDERS_PER_BATCH, #rows)
      for id, row in ipairs(rows) do
        assert.same({ id, samples.BATCHES[math.ceil(id / samples.ORDERS_PER_BATCH)] }, row)
      end
      assert_contains(run(OWN, holder(), "check", "shop"), "is intact")
      assert.equal(#rows + 1, pool:execute "INSERT INTO orders DEFAULT VALUES".last_insert_id)
    end)

    it("has values of every type", function()
      local rows = open "shop":fetchall "SELECT * FROM types"
      assert.equal(#samples.BATCHES, #rows)
      for _, row in ipairs(rows) do
        for i, column in ipairs(samples.COLUMNS) do
          assert_identical(column[3] or column[2], row[i], column[1])
        end
      end
      assert.same({ "blob" }, pool:fetchcol "SELECT DISTINCT typeof(bytes) FROM types")
    end)

    it("keeps the types and flags of dictionary values", function()
      local values = open "shop":dict "values"
      for name, value in pairs(samples.VALUES) do
        assert_identical(value, values:get(name), name)
      end
      assert.same({ samples.BYTES, samples.FLAGS }, { pool:dict "other":get(samples.BYTES) })
      assert.is_nil(values:get(samples.BYTES))
    end)

    it("keeps the expiry of dictionary values", function()
      local other = open "shop":dict "other"
      local asked_from, ttl, asked_until = os.time(), other:ttl "lasting", os.time() + 1
      local age = samples.TTL_SECONDS - assert(ttl)
      assert(age > asked_from - written_until - 1 and age < asked_until - written_from + 1, age)
      assert.equal(0, other:ttl "counter")
      assert.is_nil(other:get "expired")
      assert.same({ "value", nil, true }, { other:get_stale "expired" })
    end)

    it("continues a dictionary's counter", function()
      assert_identical(41, open "shop":dict "other":incr("counter", 1, 0), "the counter")
    end)

    it("returns the stored result for a `once` ID, and runs nothing", function()
      local function fail() error "it has run again" end
      assert.same({ repeated = true }, open "shop":once("nothing", fail))
      for name, value in pairs(samples.VALUES) do
        assert_identical(value, pool:once(name, fail).value, name)
      end
    end)

    it("applies a `once` list only under a new ID", function()
      assert.is_true(open "shop":once("list", { { "INSERT INTO payments VALUES (2)" } }).repeated)
      assert.is_false(pool:once("new", { { "INSERT INTO payments VALUES (3)" } }).repeated)
      assert.same({ 1, 3 }, pool:fetchcol "SELECT amount FROM payments ORDER BY rowid")
    end)

    local RUNS = "SELECT group_concat(name) FROM (SELECT name FROM runs ORDER BY rowid)"
    local APPLIED, NEW = "first  one,second,third,fourth", "INSERT INTO runs VALUES ('new')"

    local function migrate_list(version, migration)
      local list = samples.migration_list()
      list[version] = migration
      return dqlite.migrate(pool, list)
    end

    it("refuses an edited or renamed migration of a list", function()
      open "from list"
      assert_refused("has changed since it was applied", migrate_list, 2, NEW)
      assert_refused("was applied as", migrate_list, 3, { name = "renamed", function() end })
    end)

    it("applies only the new migration of a list", function()
      assert.equal(4, dqlite.migrate(open "from list", samples.migration_list()))
      assert.equal(IS_3_6_1 and "migration 4" or "4_fourth", -- so the earlier program still starts
        pool:fetchval "SELECT name FROM dqlite_migrations WHERE version = '4'")
      assert_refused("was applied as", migrate_list, 4, { name = "renamed", function() end })
      assert.equal(5, migrate_list(5, NEW))
      assert.equal(APPLIED .. ",new", pool:fetchval(RUNS))
    end)

    local function migrate_files(changes)
      return run(OWN, holder(), "migrate", "from files", migration_files(changes))
    end

    it("refuses an edited migration file", function()
      assert_refused("002_second.sql has changed", migrate_files, { ["002_second.sql"] = NEW })
    end)

    it("applies only the new migration file", function()
      migrate_files()
      migrate_files { ["011_new.sql"] = NEW }
      assert.equal(APPLIED .. ",new", open "from files":fetchval(RUNS))
    end)
  end

  describe("in the directory of a killed node", function()
    setup(function() start(node, OWN) end)

    local function cluster_id_in(dir)
      local manifest = scratch.read(("%s/%s/MANIFEST"):format(dir, scratch.names(dir)[1]))
      return assert(manifest:match "\ncluster (%S+)\n", manifest)
    end

    it("has the last acknowledged write, and needs no repair", function()
      assert_contains(run(OWN, node, "sql", "late", "SELECT * FROM last_write"), "acknowledged")
      for _, name in ipairs { "damaged", "repair", "restarted" } do
        assert.same({}, node:events(name))
      end
    end)

    it("keeps the IDs of the node and the cluster", function()
      local dir = place:fresh "sets"
      run(OWN, node, "backup", "--all", "--keep", "1", dir)
      assert.equal(cluster_id_in(sets), cluster_id_in(dir))
      assert.same(members, list_members())
    end)

    it("counts the earlier backup sets as its own, and prunes the oldest", function()
      local dir, earlier = fresh_copy(sets), scratch.names(sets)
      assert_contains(back_up(OWN, node, dir, "2"), earlier[1] .. ": removed")
      local names = scratch.names(dir)
      assert.same({ 2, earlier[2] }, { #names, names[1] })
    end)

    it_has_everything(function() return node end)

    if HAS_ARCHIVES then
      it("continues the earlier archive", function()
        local dir = fresh_copy(archive)
        while_archiving(OWN, dir, function()
          run(OWN, node, "sql", "late", "UPDATE last_write SET state = 'archived'")
        end)
        run(OWN, node, "archive", "--list", "--verify", dir)
        run(OWN, node, "restore", "--at", "latest", "--as", "restored", "late", dir)
        assert_contains(run(OWN, node, "sql", "restored", "SELECT * FROM last_write"), "archived")
      end)
    end

    if os.getenv "EARLIER_LIBDQLITE" == os.getenv "OWN_LIBDQLITE" then
      it("needs no repair after the earlier release has run again", function()
        for _, checkout in ipairs { EARLIER, false } do
          node:crash()
          start(node, checkout or OWN)
          run(checkout, node, "sql", "late", "INSERT INTO last_write VALUES ('again')")
        end
        assert_contains(run(OWN, node, "sql", "late", "SELECT count(*) FROM last_write"), "3")
      end)
    end
  end)

  if HAS_ARCHIVES then
    describe("in an archive", function()
      local rebuilt

      setup(function()
        rebuilt = services.plan(1)
        start(rebuilt[1], OWN)
        run(OWN, rebuilt[1], "archive", "--list", "--verify", archive)
        run(OWN, rebuilt[1], "restore", "--all", "--at", "latest", archive)
      end)

      teardown(function() rebuilt:stop() end)

      it_has_everything(function() return rebuilt[1] end)
    end)
  end

  describe("in a backup set", function()
    local rebuilt

    setup(function()
      rebuilt = services.plan(1)
      start(rebuilt[1], OWN)
      run(OWN, rebuilt[1], "restore", "--all", sets)
    end)

    teardown(function() rebuilt:stop() end)

    it("is neither pruned by another cluster nor mistaken for one of its sets", function()
      local dir = fresh_copy(sets)
      assert_contains(back_up(OWN, rebuilt[1], dir, "1"), "2 sets of another cluster")
      assert.equal(3, #scratch.names(dir))
      assert_refused("sets of several clusters", run, OWN, rebuilt[1], "restore", "--all", dir)
    end)

    it_has_everything(function() return rebuilt[1] end)
  end)
end)

-- ---- certificates ----

describe("the certificates of the last release", function()
  local BLOG = "blog: año 1" -- a certificate has this name in percent-encoding
  local READ, WRITE = "SELECT * FROM items", "INSERT INTO items VALUES (1)"
  local cluster, node, issuer, clients

  local function run_as(holder, name, ...)
    return holder:run_as(name, cluster.addresses, "--timeout", tostring(watchdog.SECONDS), ...)
  end

  local function is_allowed(holder, name, ...)
    local output = run_as(holder, name, ...)
    if output:find "status 0\n$" then return true end
    assert_contains(output, "lacks the")
    return false
  end

  -- Returns what the node lets a client do, in words.
  local function rights_of(holder, name)
    local rights = {}
    for _, database in ipairs { "shop", BLOG } do
      for verb, sql in pairs { read = READ, write = WRITE } do
        if is_allowed(holder, name, "sql", database, sql) then
          rights[#rights + 1] = verb .. " " .. database
        end
      end
    end
    if is_allowed(holder, name, "clients") then rights[#rights + 1] = "admin" end
    table.sort(rights)
    return rights
  end

  local function assert_revoked(name)
    assert_contains(run_as(clients, name, "sql", "shop", READ), "certificate revoked")
  end

  -- After a restart, the node knows only the revocations that are still in its files.
  local function restart()
    node:crash()
    start(node, OWN)
  end

  -- `clients` is a copy of the directory, which no later command changes. `twice` has two
  -- certificates, and only the authority's records link the first one to that name.
  local function issue_certificates()
    issuer:run("--client", "reader", "--read", "shop")
    issuer:run("--client", "web", "--write", "shop", "--read", BLOG)
    issuer:run("--client", "ops", "--admin")
    issuer:run("--client", "stolen", "--write", "shop")
    issuer:run("--revoke", "stolen")
    issuer:run("--client", "twice", "--read", "shop")
    issuer:shell "mv twice.pem first.pem; mv twice.key first.key"
    issuer:run("--client", "twice", "--read", "shop")
    clients = issuer:copy(cluster.place:fresh "clients")
  end

  setup(function()
    cluster = services.plan(1)
    node, issuer = cluster[1], authority.new(cluster.place:fresh "authority", EARLIER)
    issue_certificates()
    node.variables = node.variables .. " " .. issuer:variables "cluster"
    start(node, EARLIER)
    for _, database in ipairs { "shop", BLOG } do
      assert(is_allowed(issuer, "cluster", "sql", database, "CREATE TABLE items (name)"))
    end
    issuer.checkout = OWN
    restart()
  end)

  teardown(function() cluster:stop() end)

  local WEB = { "read " .. BLOG, "read shop", "write shop" }
  local ALL = { "admin", "read " .. BLOG, "read shop", "write " .. BLOG, "write shop" }

  for name, rights in pairs { reader = { "read shop" }, web = WEB, ops = ALL, cluster = ALL } do
    it(("give %s.pem exactly its rights"):format(name), function()
      assert.same(rights, rights_of(clients, name))
    end)
  end

  it("stay revoked", function()
    assert_revoked "stolen"
  end)

  it("are joined by a new one from the same authority", function()
    issuer:run("--client", "new", "--write", "shop", "--read", BLOG)
    restart()
    assert.same(WEB, rights_of(issuer, "new"))
    assert_revoked "stolen"
  end)

  it("keep their rights and revocations through a renewal", function()
    issuer:run "--renew"
    assert.not_equal(clients:serial "cluster", issuer:serial "cluster")
    restart()
    assert.same(WEB, rights_of(clients, "web"))
    assert.same(WEB, rights_of(issuer, "web"))
    assert_revoked "stolen"
  end)

  it("can be revoked by name, in addition to the earlier revocations", function()
    assert.is_true(is_allowed(clients, "first", "sql", "shop", READ))
    assert.not_matches("warning", issuer:run("--revoke", "twice"))
    restart()
    for _, name in ipairs { "first", "twice", "stolen" } do assert_revoked(name) end
    assert.same(WEB, rights_of(clients, "web"))
  end)
end)
