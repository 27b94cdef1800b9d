-- Files that are deleted under a running node, whose memory may then hold the last copy.
local app_timing = require "spec.support.app_timing"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local nodes = require "spec.support.cluster"
local patient = require "spec.support.patient"
local preload = require "spec.support.preload"
local probe = require "dqlite.cluster.probe"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local ADVICE = "may hold the last copy"

local cluster, conn, children

-- Takes a node for hung at the first probe without its directory. The real rules take a minute.
local QUICK_WATCHDOG = [[
  require "dqlite.command.watchdog".new = function()
    return { probe = function(self, status)
      local files = require "dqlite.core".list_files(os.getenv "DQLITE_DIR" .. "/data")
      if files or status.state ~= "ready" then return nil end
      io.stderr:write "probed\n"
      self.count = (self.count or 0) + 1
      return self.count == 1 and "it is silent" or nil
    end }
  end]]

-- The nodes run the code in `init`, and would restart without delay after a disk error.
local function start(count, init)
  local variables = "LUA_INIT=" .. subprocess.quote(app_timing(0) .. (init or ""))
  cluster, children = services.start(count, variables), {}
  for i = 1, count do children[i] = cluster[i]:child() end
  conn = cluster:connect()
  assert(conn:script [[CREATE TABLE orders AS SELECT 'bolt' AS item;
    CREATE TABLE scans (id INTEGER PRIMARY KEY, page)]])
  return cluster:by_role()
end

-- The node must not create or rename a file meanwhile.
local function run_on(node, command)
  assert.equal("", leashed.without({ node.pid or node:child() }, function()
    return scratch.run(node.dir, ("(%s) 2>&1"):format(command))
  end))
end

local function delete(node, pattern)
  run_on(node, "rm -r " .. pattern)
end

local function await_failed(service)
  service:await_event("disk", ADVICE)
  service:await("/metrics", 200, "dqlite_disk_failing 1")
end

local function assert_no_restart()
  for i, pid in ipairs(children) do
    assert.equal(pid, cluster[i]:child(), table.concat { cluster[i].process:output() })
  end
end

local function assert_backup_works()
  local directory = cluster.place:fresh "backup"
  eventually("a backup succeeds", function()
    local output, status = cluster:run("backup", "--all", directory)
    return status == 0, output
  end)
  assert.truthy(scratch.run(directory, "cat shop*"):find "bolt")
  assert_no_restart()
end

after_each(function()
  if conn then conn:close() end
  if cluster then cluster:stop() end
  cluster, conn = nil, nil
  nodes.stop_all()
end)

describe("a single node", function()
  for _, pattern in ipairs { "data/*", "data/open-*", "data/*.lock", "data", '"$PWD"' } do
    it("refuses writes, and can be backed up, after rm -r " .. pattern, function()
      local node = start(1)
      delete(node, pattern)
      local _, err = conn:execute "INSERT INTO orders VALUES ('nut')"
      assert.equal("SQLITE_READONLY", err and err.name)
      await_failed(node)
      local output, status = cluster:run "status"
      assert.matches("cannot write to its disk", output)
      assert.are_not.equal(0, status)
      assert_backup_works()
    end)
  end

  it("waits for a directory that was moved, even if an empty one takes its place", function()
    local node = start(1)
    run_on(node, "mv data moved && mkdir data")
    eventually("it cannot close a segment", function()
      local writer = dqlite.connect(node.address, { database = "shop", timeout = 1 })
      if writer then
        writer:execute "REPLACE INTO scans VALUES (1, randomblob(3e6))"
        writer:close()
      end
      return select(2, node:get "/metrics"):find "dqlite_disk_failing 1"
    end)
    await_failed(node)
    local path = cluster.place:fresh "backup"
    assert.equal(0, select(2, cluster:run("backup", "shop", path)))
    assert.truthy(scratch.read(path):find "bolt")
    assert_no_restart()
  end)

  it("does not count as hung while its directory is away, and then resumes", function()
    local node = start(1, QUICK_WATCHDOG)
    run_on(node, "mv data moved")
    eventually("it has been probed twice", function()
      return select(2, node.process:output()):find "probed.*probed"
    end)
    assert_no_restart()
    run_on(node, "mv moved data")
    eventually("a write succeeds", function() return conn:execute "DELETE FROM orders" end)
  end)

  for _, pattern in ipairs { "snapshot-*[0-9]", "snapshot-*.meta" } do
    it("serves only reads while a new member needs its missing " .. pattern, function()
      local single = nodes.start { nodes = 1, snapshot_entries = 8 }
      local node = single.nodes[1]
      conn = node:connect { database = "shop" }
      assert(conn:execute "CREATE TABLE orders AS SELECT 'bolt' AS item")
      single:compact_log()
      node.snapshot_entries = 100000 -- so that no other snapshot follows
      node:restart()
      run_on(node, "mkdir moved && mv " .. pattern .. " moved")
      local standby = single:add_node "standby"
      local raw = assert(dqlite.session.connect(node.address, { timeout = watchdog.SECONDS }))
      finally(function() raw:close() end)
      eventually("its disk has failed", function()
        return assert(probe.show_on(raw, nil, "NODE"))[1].disk == "failed"
      end)
      conn:close()
      conn = node:connect { database = "shop" }
      assert.equal("bolt", conn:fetchval "SELECT item FROM orders")
      single:remove(standby) -- so that raft does not look for the snapshot again
      run_on(node, "mv moved/* .")
      eventually("a write succeeds", function() return conn:execute "DELETE FROM orders" end)
    end)
  end
end)

describe("the check for deleted files", function()
  -- Reports the calls for the lock file that would ask the server of a network file system.
  local PRINT_REQUESTS = [[
    #include <dlfcn.h>
    #include <fcntl.h>
    #include <stdio.h>
    #include <string.h>
    #include <sys/stat.h>
    #include <unistd.h>
    #define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
    static void report(int fd, const char *what)
    {
      char link[32], path[4096] = "";
      sprintf(link, "/proc/self/fd/%d", fd);
      if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "lua-dqlite.lock")) puts(what);
    }
    int fstat(int fd, struct stat *info)
    {
      report(fd, "asks");
      return fstatat(fd, "", info, AT_EMPTY_PATH);
    }
    int statx(int fd, const char *path, int flags, unsigned mask, struct statx *info)
    {
      report(fd, flags & AT_STATX_DONT_SYNC ? "cached" : "asks");
      return REAL(statx)(fd, path, flags, mask, info);
    }]]

  it("does not wait for a network disk", function()
    local output = preload(PRINT_REQUESTS, [[
      local node = assert(require "dqlite.node".new { address = "127.0.0.1:0", dir = ... })
      assert(node:start())
      print "started"
      assert(not node:disk_error())]])
    assert.matches("started.*cached", output)
    assert.not_matches("started.*asks", output)
  end)
end)

describe("a cluster", function()
  it("replaces a leader whose files are deleted, and takes it back as the log advises", function()
    local leader = start(3)
    delete(leader, "data")
    await_failed(leader)
    local pool = assert(dqlite.create_pool(cluster.addresses, patient { database = "shop" }))
    finally(function() pool:close() end)
    eventually("a write succeeds", function()
      return pool:execute "INSERT INTO orders VALUES ('nut')"
    end)
    assert_backup_works()
    leader.process:stop "TERM"
    assert(os.rename(leader.dir, leader.dir .. ".old"))
    leader:start()
    leader:await_voter()
    leader:await("/metrics", 200, "dqlite_disk_failing 0")
  end)

  it("does not restart a follower without files when that is removed", function()
    local _, follower = start(3)
    delete(follower, "data/*")
    await_failed(follower)
    assert.equal(0, select(2, cluster:run("remove", follower.address)))
    follower:await_event("cannot_start", "was removed from the cluster")
    assert_backup_works()
  end)

  it("can be backed up after each of its leaders has lost its directory", function()
    start(3)
    for remaining = 2, 0, -1 do
      local leader = cluster:by_role()
      delete(leader, "data")
      await_failed(leader)
      eventually("a node with files leads", function()
        return remaining == 0 or scratch.run(cluster:by_role().dir, "ls"):find "data"
      end)
    end
    assert_backup_works()
  end)
end)
