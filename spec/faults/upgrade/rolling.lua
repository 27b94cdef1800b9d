-- rolling.lua CHECKOUT...: starts a cluster from the first checkout, and moves it to each of the
-- others, one node at a time, while several databases are written. In every mixture of versions,
-- each node takes a snapshot and leads, and must then hold every acknowledged write.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local release = require "dqlite.util.release"
local services = require "spec.support.services"
local uv = require "luv"

local DATABASES = { "shop", "shop_archive", "sessions" }
local PRIVATE = release.dotted(release.CURRENT) -- which only the last checkout has
local WRITERS = 4 -- of each database

local cluster, pools, writers = services.plan(3), {}, {}
local is_writing, passed = true, 0

-- The numbers of a writer have no gaps, so a count reveals any loss. The filler causes snapshots.
local function write(writer)
  while is_writing do
    assert(writer.pool:atomic({
      { "INSERT OR IGNORE INTO log VALUES (?, ?)", writer.id, writer.acknowledged + 1 },
      { "REPLACE INTO filler VALUES (?, randomblob(20000))", writer.id },
    }, { idempotent = true }))
    writer.acknowledged = writer.acknowledged + 1
  end
end

local function start_writers(database)
  local pool = assert(dqlite.create_pool(cluster.addresses, patient { database = database }))
  assert(pool:script [[CREATE TABLE log (writer, n, PRIMARY KEY (writer, n));
    CREATE TABLE filler (writer INTEGER PRIMARY KEY, bytes)]])
  for id = 1, WRITERS do
    local writer = { pool = pool, database = database, id = id, acknowledged = 0 }
    writer.task, writers[#writers + 1] = dqlite.spawn(write, writer), writer
  end
  pools[#pools + 1] = pool
end

local function await_snapshot(node)
  local before = #node:events "snapshot"
  eventually("a snapshot", function() return #node:events "snapshot" > before end)
end

local function lead(node)
  local admin = assert(dqlite.cluster(cluster.addresses, patient()))
  eventually(node.address .. " leads", function()
    for _, member in ipairs(admin:nodes() or {}) do
      if member.address == node.address then admin:transfer(member.id) end
    end
    return cluster:by_role() == node
  end)
end

local function verify(node)
  lead(node)
  await_snapshot(node)
  for _, writer in ipairs(writers) do
    local expected = writer.acknowledged
    local found = assert(writer.pool:fetchval(
      "SELECT count(*) FROM log WHERE writer = ? AND n <= ?", { writer.id, expected }))
    assert(found == expected, ("%s has lost %d writes"):format(writer.database, expected - found))
  end
  assert(#node:events "start" == 1, "a node has crashed:\n" .. node.process:output())
end

local function version_of(node)
  local libdqlite, guard = node:await_event("libdqlite", "guard").message:match "^(.-) %((.*)%)$"
  assert(guard == "guarded", "the node is not guarded")
  return ("%s with libdqlite %s"):format(node.checkout:match "[^/]*$", libdqlite), libdqlite
end

-- The node stays down until the others have taken two snapshots, so that it has to catch up.
local function replace(node, checkout)
  local before = version_of(node)
  assert(uv.kill(node.process.pid, "sigterm"))
  eventually("the node has exited", function() return not node.process:is_running() end)
  node.process:kill()
  for _ = 1, 2 do await_snapshot((cluster:by_role())) end
  node.checkout = checkout
  node:start()
  local after, libdqlite = version_of(node)
  assert((libdqlite == PRIVATE) == (checkout == arg[#arg]), "the wrong libdqlite: " .. after)
  for _, each in ipairs(cluster) do verify(each) end
  print(("ok    %s, from %s to %s"):format(node.address, before, after))
  passed = passed + 1
end

local function run()
  for _, node in ipairs(cluster) do
    node.checkout = arg[1]
    node:start()
  end
  for _, node in ipairs(cluster) do node:await_event("ready", "") end
  for _, database in ipairs(DATABASES) do start_writers(database) end
  for _, node in ipairs(cluster) do verify(node) end
  for i = 2, #arg do
    for _, node in ipairs(cluster) do replace(node, arg[i]) end
  end
  is_writing = false
  local total = 0
  for _, writer in ipairs(writers) do
    writer.task:wait()
    total = total + writer.acknowledged
  end
  for i, database in ipairs(DATABASES) do
    pools[i]:close()
    local output, status = cluster:run("check", database)
    assert(status == 0, output)
  end
  print(("ok    all replicas are equal after %d writes"):format(total))
  passed = passed + 1
end

io.stdout:setvbuf "line"
dqlite.run(function()
  local ok, err = xpcall(run, debug.traceback)
  if not ok then print("FAIL " .. tostring(err)) end
  cluster:stop()
  print(("%d passed, %d failed"):format(passed, ok and 0 or 1))
  os.exit(ok and 0 or 1)
end)
