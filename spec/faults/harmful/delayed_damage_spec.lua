-- Whatever the client lets a user do on unguarded nodes must leave a cluster that still works
-- later: after a checkpoint, a snapshot, a dump and a restart, and for a new member. Each version
-- of libdqlite has other faults, so the gate runs this on the system's library.
-- Tags: #slow
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local groups = require "spec.faults.harmful.user_actions"
local node_core = require "dqlite.node_core"
local operator = require "spec.live.command.operator"
local pages = require "dqlite.node.pages"
local patient = require "spec.support.patient"
local scratch = require "spec.support.scratch"
local source = require "dqlite.cluster.restore_source"

local SNAPSHOT_ENTRIES = 32
-- `junk` exceeds SQLite's cache. With `pad`, it has the 1000 pages that cause a checkpoint.
local APPLICATION = [[CREATE TABLE kept (id INTEGER PRIMARY KEY, body); CREATE TABLE pad (body);
  INSERT INTO kept VALUES (1, 'a'), (5, 'b'); INSERT INTO pad VALUES (zeroblob(400000));
  CREATE TABLE junk AS WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 950)
    SELECT i, printf('%3000d', i) AS body FROM n]]
local STATE = [[SELECT (SELECT group_concat(id || body) FROM kept) || ' ' || user_version
  FROM pragma_user_version]]

-- Returns whether an action has succeeded, and its output or error.
local function run(action, user)
  if type(action) == "string" and action:find "^%$" then
    local output = user.shell("exec </dev/null;" .. action:sub(2))
    return not output:find "status %d+\n$", output
  end
  local conn = assert(user.admin:connect()):strict()
  local done, err = pcall(function()
    if type(action) == "string" then conn:script(action) else action(conn, user) end
  end)
  conn:close()
  return done, tostring(err)
end

-- Writes until a checkpoint has run and snapshots have replaced the log. The database must not
-- grow, since that would repair one that has shrunk.
local function age(node, standby)
  local conn = node:connect { database = "app" }:strict()
  for i = 1, 12 do conn:execute("UPDATE pad SET body = ?", string.char(64 + i):rep(400000)) end
  local wanted, version = node:last_index() + SNAPSHOT_ENTRIES, 0
  eventually("both nodes have taken a snapshot", function()
    for i = 1, SNAPSHOT_ENTRIES do conn:execute("PRAGMA user_version = " .. version + i) end
    version = version + SNAPSHOT_ENTRIES
    return math.min(node:snapshot().index, standby:snapshot().index) > wanted
  end)
  conn:close()
  return version
end

local function assert_copy(admin, node, version)
  eventually("node " .. node.id .. " has caught up", function()
    assert(node:is_running(), (select(2, node.process:output())))
    local files, err = admin:dump("app", { address = node.address })
    local copy = files and source.open_dump(files)
    local rows = copy and copy:select(STATE)
    local is_current = rows and rows[1][1] == "1a,5b " .. version
    if is_current then assert.equal("ok", assert(copy:select "PRAGMA integrity_check")[1][1]) end
    if copy then copy:close() end
    return is_current, err or rows and rows[1][1]
  end)
end

local function assert_databases(node, named)
  local is_recent = node_core.identify() >= 11803 -- the command's test write then does no harm
  local is_allowed = { app = true, [named or "app"] = true, [".luadqlite"] = is_recent }
  pages.with_log(node.dir, false, function(log)
    pages.read(log, function(name) assert(is_allowed[name], "an unwanted database: " .. name) end,
      function() return true end)
  end)
end

-- A checkpoint can hide what would crash a dump, so the first dumps precede it.
local function assert_no_damage(admin, nodes, named)
  local leader, standby = nodes.nodes[1], nodes.nodes[2]
  assert(run("PRAGMA user_version = -1", { admin = admin }))
  assert_copy(admin, leader, -1)
  assert_copy(admin, standby, -1)
  local version = age(leader, standby)
  assert_copy(admin, standby, version)
  assert_copy(admin, nodes:add_node "standby", version)
  for _, node in ipairs(nodes.nodes) do node:kill() end
  standby:restart()
  leader:restart()
  leader:assert_lives "app"
  for _, node in ipairs { standby, leader } do
    assert_copy(admin, node, version)
    node:kill()
    assert_databases(node, named)
  end
end

describe("unguarded nodes keep working after", function()
  after_each(cluster.stop_all)

  for _, group in ipairs(groups) do
    it(group.name, function()
      local place = scratch.new()
      finally(function() place:close() end)
      local shell, nodes = operator(place.path, { nodes = 1, latency = 0.02,
        guarded = group.has_guarded_leader or false, snapshot_entries = SNAPSHOT_ENTRIES })
      nodes.guarded = false
      local standby = nodes:add_node "standby"
      -- No commit waits for a standby, and `backup --dir` reads this one's files.
      eventually("the standby has an entry", function() return standby:last_index() > 0 end)
      local address = nodes.nodes[1].address
      local admin = assert(dqlite.cluster(address, patient { database = "app" }))
      local user = { admin = admin, address = address, shell = shell, dir = place.path }
      assert(run(APPLICATION, user))
      for _, action in ipairs(group) do
        local done, output = run(action, user)
        assert(done or group.refusal and output:find(group.refusal), output)
      end
      assert_no_damage(admin, nodes, group.creates)
    end)
  end
end)
