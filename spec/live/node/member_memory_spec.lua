-- Whose memory determines the quota, and from when on it is enforced.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local patient = require "spec.support.patient"
local quota = require "spec.support.quota"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local refused, show, INSERT = quota.refused, quota.show, quota.INSERT

local REPORTS = "/data/lua-dqlite.memory"

-- Runs a command in a mount namespace whose cgroup files are those of a directory.
local ENTER = [[exec unshare -m sh -c 'mount --bind %s /sys/fs/cgroup && exec "$@"' - "$@"]]

-- Makes a node that rejoins wait for the leader's next poll while its address is not listed.
local SLOW_REJOIN = [[
  local admin = require "dqlite.cluster.admin"
  local remove = admin.remove
  function admin.remove(...)
    local done, err = remove(...)
    admin.remove = remove
    require "dqlite.core".sleep(2.5)
    return done, err
  end]]

describe("the quota of a cluster #quota", function()
  local all, pool

  local function start(variables)
    for i, node in ipairs(all) do
      node.variables = node.variables .. " " .. (variables[i] or "")
      node:start()
    end
    for _, node in ipairs(all) do node:await_voter() end
    pool = assert(dqlite.create_pool(all.addresses, patient()))
    assert(pool:execute "CREATE TABLE t (a)")
  end

  local function await(node, column, value)
    eventually(column, function() return show(node)[column] == value, show(node)[column] end)
  end

  local function await_binding(node)
    eventually("it has the data", function() return show(node).quota_used_bytes > 4e6 end)
    await(node, "quota_enforced", 1)
  end

  -- Returns what goes before a command, and a function that writes one of its cgroup files.
  local function imitate_cgroup()
    if subprocess.output_of "unshare -m mount -t tmpfs none /sys/fs/cgroup 2>&1" ~= "" then
      pending "needs the right to mount"
    end
    local root, script = all.place:fresh "cgroup", all.place:fresh "enter"
    assert.equal("", subprocess.output_of(("mkdir -p %s/memory"):format(root)))
    scratch.write(script, ENTER:format(root))
    return "sh " .. script, function(name, text)
      scratch.replace(root .. "/" .. name, text .. "\n")
    end
  end

  after_each(function()
    if pool then pool:close() end
    pool = nil
    all:stop()
  end)

  it("is that of its smallest member, even while that is down, until it is removed", function()
    all = services.plan(3)
    start { "", "DQLITE_MEMORY_LIMIT=0", "DQLITE_MEMORY_LIMIT=64000000" }
    for i = 1, 2 do await(all[i], "quota_node", all[3].address) end
    assert.matches("of node " .. all[3].address, quota.fill(pool).message, 1, true)
    all[3]:crash()
    for i = 1, 2 do all[i].process:stop "TERM" end
    for i = 1, 2 do all[i]:start() end
    assert.matches("of node " .. all[3].address,
      refused(pool:execute(INSERT, { 100, 4000 })).message)
    eventually("it is removed", function()
      return select(2, all:run("remove", all[3].address)) == 0
    end)
    eventually("writes resume", function() return pool:execute(INSERT, { 100, 4000 }) end)
  end)

  it("counts a standby", function()
    all = services.plan(2)
    all[1].variables = quota.variable_for(8e6)
    all[2].variables = "DQLITE_MEMORY_LIMIT=64000000 DQLITE_MEMBERS=" .. all[1].address
    for _, node in ipairs(all) do
      node:start()
      node:await("/readyz", 200)
    end
    all[2]:await("/metrics", 200, 'dqlite_role{role="standby"} 1')
    await(all[1], "quota_node", all[2].address)
    assert.equal(4e6, show(all[1]).quota_bytes)
  end)

  it("stays the same while the smallest voter is replaced, but not once it is a spare", function()
    all = services.plan(3)
    start { "", "", quota.variable_for(8e6) }
    await(all[1], "quota_node", all[3].address)
    quota.fill(pool)
    quota.restart(all[3], "DQLITE_MEMORY_LIMIT=64000000")
    await(all[1], "quota_bytes", 4e6)
    all[3].dir = all.place:fresh "node"
    quota.restart(all[3], "LUA_INIT=" .. subprocess.quote(SLOW_REJOIN))
    all[3]:await_voter()
    refused(pool:execute(INSERT, { 100, 4000 }))
    local id = show(all[3]).id
    all[3]:crash()
    assert(assert(dqlite.cluster(all.addresses, patient())):assign(id, "spare"))
    eventually("writes resume", function() return pool:execute(INSERT, { 100, 4000 }) end)
  end)

  it("follows the limits of cgroups, also of an ancestor", function()
    all = services.plan(1)
    local prefix, set = imitate_cgroup()
    local own, limit = scratch.read "/proc/self/cgroup", 300e6
    set("memory.max", "max")
    start { prefix }
    assert.equal(1024 * scratch.read "/proc/meminfo":match "%d+", show(all[1]).memory_limit_bytes)
    for _, file in ipairs { { "0::", "memory.max" }, { "0::", "memory.high" },
      { ":memory:", "memory/memory.limit_in_bytes" },
      { ":memory:", "memory/memory.stat", "cache 4096\nhierarchical_memory_limit " } } do
      if own:find(file[1]) then
        limit = limit - 60e6
        set(file[2], (file[3] or "") .. ("%.0f"):format(quota.memory_for(limit)))
        await(all[1], "quota_bytes", limit)
      end
    end
  end)

  -- A node that has been down since the upgrade of libdqlite has never reported its memory.
  it("only warns if the last node to be upgraded is too small for the data", function()
    all = services.plan(3, "DQLITE_MEMORY_LIMIT=0")
    local prefix, set = imitate_cgroup()
    local function insert()
      eventually("a write", function() return pool:execute(INSERT, { 250, 4000 }) end)
    end
    set("memory.max", "64000000")
    set("memory/memory.limit_in_bytes", "64000000")
    start {}
    for _ = 1, 5 do insert() end
    for _, node in ipairs(all) do
      eventually("it has saved reports", function() return uv.fs_stat(node.dir .. REPORTS) end)
    end
    for i, node in ipairs(all) do
      node:crash()
      assert(os.remove(node.dir .. REPORTS))
      node.variables = node.variables .. " DQLITE_MEMORY_LIMIT= " .. (i == 3 and prefix or "")
    end
    for i = 1, 2 do all[i]:start() end
    insert()
    all[3]:start()
    for i = 1, 2 do all[i]:await("/readyz", 200) end
    local leader = all:by_role()
    await(leader, "quota_node", all[3].address)
    assert.equal(0, show(leader).quota_enforced)
    insert()
  end)

  -- Nodes without a quota stand in for those with an older libdqlite.
  it("only warns until the data has been below it, even if all nodes are replaced", function()
    all = services.plan(3, "DQLITE_MEMORY_LIMIT=0")
    local prefix, set = imitate_cgroup()
    local function set_memory(bytes)
      set("memory.max", bytes)
      set("memory/memory.limit_in_bytes", bytes)
    end
    -- A new node may become a voter before it has asked the others whether the quota is binding.
    local function replace_all(is_binding)
      for _, node in ipairs(all) do
        node.dir = all.place:fresh "node"
        quota.restart(node)
        node:await_voter()
        if is_binding then await_binding(node) end
      end
    end
    set_memory "64000000"
    start {}
    for _ = 1, 8 do assert(pool:execute(INSERT, { 250, 4000 })) end
    for _, node in ipairs(all) do quota.restart(node, "DQLITE_MEMORY_LIMIT= " .. prefix) end
    replace_all()
    assert(pool:execute(INSERT, { 250, 4000 }))
    assert(pool:execute "UPDATE t SET a = randomblob(4000)")
    assert.equal(0, show((all:by_role())).quota_enforced)

    assert(pool:script "DELETE FROM t; VACUUM")
    quota.fill(pool)
    assert(pool:execute "INSERT /* dqlite_reserve */ INTO t VALUES (zeroblob(500000))")
    refused(pool:execute(INSERT, { 10, 4000 }))
    for _, node in ipairs(all) do await_binding(node) end
    set_memory "48000000"
    replace_all(true)
    refused(pool:execute(INSERT, { 10, 4000 }))
    for _, node in ipairs(all) do node.process:stop "TERM" end
    for _, node in ipairs(all) do node:start() end
    refused(pool:execute(INSERT, { 10, 4000 }))
  end)
end)
