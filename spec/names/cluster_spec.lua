-- Clusters whose machines know each other by name, while the names lead to other addresses.
-- Tags: #slow (each test forms a cluster of machines)
local app_timing = require "spec.support.app_timing"
local core = require "dqlite.core"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local network = require "spec.support.network"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local tls = require "spec.support.tls"
local watchdog = require "spec.support.watchdog"

local NAMES = { "db-1", "db-2", "db-3" }
local PORT = ":9001"

local addresses = {}
for i, name in ipairs(NAMES) do addresses[i] = name .. PORT end

-- Three machines with these names. `letter` tells clusters apart.
local Cluster = {}
Cluster.__index = Cluster

local place, certificates
local letters, hosts = 0, 0 -- how many there were

local function new_cluster()
  letters, hosts = letters + 1, hosts + 10
  local self = setmetatable({ letter = string.char(96 + letters), dirs = {} }, Cluster)
  for i = 1, #NAMES do
    self[i] = network.add(self.letter .. i, hosts + i)
    self.dirs[i] = place:fresh "node"
  end
  self:publish()
  return self
end

function Cluster:names()
  local names = {}
  for i, name in ipairs(NAMES) do names[name] = self[i] end
  return names
end

-- Tells the machines where the names lead. Clients of this process are told, too, unless `others`
-- are their names.
function Cluster:publish(names)
  local text = network.hosts(names or self:names())
  for _, machine in ipairs(self) do machine:learn(text) end
  scratch.write("/etc/hosts", text)
end

local TLS = "DQLITE_TLS_CA=%s DQLITE_TLS_CERT=%s DQLITE_TLS_KEY=%s"

local function variables_for(certificate)
  return certificates and TLS:format(certificates:path "ca", certificates:path(certificate),
    certificates:key_path(certificate)) or ""
end

-- Each node has a certificate of its own.
function Cluster:start(i, certificate)
  local variables = ("LUA_INIT=%s %s"):format(subprocess.quote(app_timing()),
    variables_for(certificate or NAMES[i]))
  self[i]:start(place:fresh "log", variables, "--dir", self.dirs[i],
    "--address", addresses[i], "--members", table.concat(addresses, ","))
end

-- Runs luadqlite on a machine, and returns what it prints.
function Cluster:command(i, ...)
  return self[i]:run(variables_for(NAMES[i]), "--cluster", table.concat(addresses, ","), ...)
end

-- Returns the numeric address that a name has in this cluster.
function Cluster:number(address)
  return ("10.9.0.%d%s"):format(self[tonumber(address:match "%d")].host, PORT)
end

function Cluster:kill_all()
  for _, machine in ipairs(self) do machine:kill() end
end

-- Restarts machines with new addresses.
function Cluster:renew(...)
  for _, i in ipairs { ... } do self[i]:kill() end
  for _, i in ipairs { ... } do
    hosts = hosts + 1
    self[i]:move(hosts)
  end
  self:publish()
  for _, i in ipairs { ... } do self:start(i) end
end

function Cluster:start_all(order)
  for _, i in ipairs(order or { 1, 2, 3 }) do self:start(i) end
end

local function options()
  return {
    timeout = watchdog.SECONDS,
    tls = certificates and { ca = certificates:path "ca", cert = certificates:path "client",
      key = certificates:key_path "client" },
  }
end

-- Returns the ids of the members, sorted, once all of them vote.
local function voters(cluster)
  local ids
  eventually("all machines vote", function()
    ids = {}
    for _, node in ipairs(cluster:nodes() or {}) do
      if node.role == "voter" then ids[#ids + 1] = node.id end
    end
    return #ids == #NAMES
  end)
  table.sort(ids)
  return ids
end

local function has(list, value)
  for _, each in ipairs(list) do
    if each == value then return true end
  end
  return false
end

-- The answer to a write may be lost with its machine.
local function write(pool, value)
  eventually("it is written", function()
    return pool:execute("INSERT OR IGNORE INTO t VALUES (?)", value)
  end)
end

local function index_of(leader)
  return tonumber(leader.address:match "^db%-(%d):")
end

local function usual(secured)
  return function()
    place = scratch.new()
    certificates = secured and tls.certificates()
    if not secured then return end
    certificates:authority "ca"
    certificates:issue("client", "ca")
    for _, name in ipairs(NAMES) do certificates:issue(name, "ca", name) end
  end
end

for _, secured in ipairs { false, true } do
  describe("machines with names" .. (secured and " and TLS" or ""), function()
    local machines, cluster, pool, ids

    setup(usual(secured))
    teardown(function()
      if pool then pool:close() end
      if machines then machines:kill_all() end
      place:close()
      if certificates then certificates:close() end
    end)

    it("form one cluster, in whatever order they start", function()
      machines = new_cluster()
      machines:start_all { 3, 1, 2 }
      cluster = assert(dqlite.cluster(addresses, options()))
      ids = voters(cluster)
      pool = cluster:pool()
      assert(pool:execute "CREATE TABLE t (a PRIMARY KEY)")
    end)

    it("come back with new addresses, one after the other", function()
      for i = 1, #NAMES do
        machines:renew(i)
        write(pool, i)
        assert.same(ids, voters(cluster))
      end
      assert.same({ 1, 2, 3 }, pool:fetchcol "SELECT a FROM t")
    end)

    it("come back with new addresses all at once", function()
      machines:renew(1, 2, 3)
      write(pool, 4)
      assert.same({ 1, 2, 3, 4 }, pool:fetchcol "SELECT a FROM t")
      assert.same(ids, voters(cluster))
    end)

    -- Containers get the addresses that others had, and name servers keep old answers for a while.
    it("reach one whose name has led to another member for a while", function()
      local leader = index_of(cluster:leader())
      local gone, other = leader % 3 + 1, (leader + 1) % 3 + 1
      local names = machines:names()
      names[NAMES[gone]] = machines[other]
      machines:publish(names)
      machines[gone]:kill()
      dqlite.sleep(1.5) -- the leader reconnects at a heartbeat
      machines:publish()
      machines:start(gone)
      eventually("it hears the leader", function()
        return cluster:node(addresses[gone]):leader()
      end)
      assert.equal(leader, index_of(cluster:leader()))
    end)

    -- The first name begins a cluster if no other machine has data.
    it("leave their place to a new machine that gets their name", function()
      local leader = assert(cluster:leader())
      local i = index_of(leader)
      local old = machines[i]
      machines[i] = network.add("new" .. letters, 200 + letters)
      machines.dirs[i] = place:fresh "node"
      machines:publish()
      machines:start(i)
      eventually("it says what to do", function()
        return machines[i].node:output():find "leading the cluster at this address: stop it"
      end)
      old:kill()
      eventually("the new machine has taken the place", function()
        return not has(voters(cluster), leader.id)
      end)
      assert.same({ 1, 2, 3, 4 }, pool:fetchcol "SELECT a FROM t")
    end)

    it("are found under any spelling", function()
      local spelled = assert(dqlite.cluster({ "DB-1:9001", "Db-2:9001" }, options()))
      local health = assert(spelled:health())
      assert.same({ 3, addresses[1] }, { #health.nodes, health.nodes[1].address })
      assert(spelled:add { id = "77", address = "DB-9.:9001" })
      assert.matches("db%-9:9001", machines:command(1, "remove", "DB-9:9001"))
    end)

    it("are checked by a probe that needs no name", function()
      assert.matches("^localhost:9001 is up: the leader is db%-%d:9001",
        machines:command(1, "status", "--node", "localhost:9001"))
    end)

    if secured then
      it("refuse one whose certificate is for another name", function()
        machines[2]:kill()
        machines:start(2, "client")
        write(pool, 5)
        eventually("it is refused", function()
          local _, err = cluster:node(addresses[2]):leader()
          return err and err.message:find("certificate is not for 'db-2'", 1, true)
        end)
      end)
    else
      it("may all lose their data, one after the other, while a program runs", function()
        for i in ipairs(NAMES) do
          local before = voters(cluster)
          machines[i]:kill()
          machines.dirs[i] = place:fresh "node"
          machines:start(i)
          eventually("it has a new id", function()
            local now, kept = voters(cluster), 0
            for _, id in ipairs(now) do kept = kept + (has(before, id) and 1 or 0) end
            return kept == #NAMES - 1
          end)
        end
        local conn = assert(cluster:connect())
        assert.equal(4, conn:fetchval "SELECT count(*) FROM t")
        conn:close()
      end)

      it("keep their leader if only connections are cut", function()
        local leader = assert(cluster:leader())
        network.cut(machines[index_of(leader)])
        dqlite.sleep(1)
        assert.same(leader, cluster:leader())
      end)
    end
  end)
end

-- Raft's messages name no cluster, and the first nodes of all clusters have the same id.
for _, secured in ipairs { false, os.getenv "EVERYWHERE" and true } do
  describe("two clusters with the same names" .. (secured and " and TLS" or ""), function()
    local one, other

    setup(usual(secured))
    teardown(function()
      if one then one:kill_all() end
      if other then other:kill_all() end
      place:close()
      if certificates then certificates:close() end
    end)

    -- Connects to the numeric addresses of the other cluster.
    local function options_of_other()
      local opts = options()
      function opts.translate(name) return other:number(name) end
      return opts
    end

    it("keep their own rows while a name leads to the other one", function()
      other = new_cluster()
      one = new_cluster()
      other:start_all()
      one:start_all()
      local cluster = assert(dqlite.cluster(addresses, options()))
      local cluster2 = assert(dqlite.cluster(addresses, options_of_other()))
      local ids, ids2 = voters(cluster), voters(cluster2)
      local pool, pool2 = cluster:pool(), cluster2:pool()
      assert(pool:execute "CREATE TABLE t (a PRIMARY KEY)")
      assert(pool2:execute "CREATE TABLE t (a PRIMARY KEY)")

      one[3]:kill()
      one:publish { ["db-1"] = one[1], ["db-2"] = one[2], ["db-3"] = other[3] }
      for i = 1, 100 do
        write(pool, i)
        write(pool2, -i)
        dqlite.sleep(0.03)
        if i == 50 then other[index_of(cluster2:leader())]:kill() end
      end

      -- The name leads to a leader, and the own cluster loses its quorum.
      for _, node in ipairs(cluster2:nodes()) do
        if index_of(node) == 3 then assert(cluster2:transfer(node.id)) end
      end
      one[index_of(cluster:leader())]:kill()
      local deadline = core.now() + 2
      repeat
        local conn = cluster:connect { timeout = 1 }
        if conn then
          assert.is_true(conn:fetchval "SELECT max(a) FROM t" ~= -1)
          conn:close()
        end
      until core.now() > deadline

      one:kill_all()
      one:publish()
      one:start_all()
      for i in ipairs(other) do other[i]:kill() end
      other:start_all()
      assert.same(ids, voters(cluster))
      assert.same(ids2, voters(cluster2))
      local COUNT = "SELECT count(*), min(a), max(a) FROM t"
      assert.same({ 100, 1, 100 }, assert(pool:query(COUNT))[1])
      assert.same({ 100, -100, -1 }, assert(pool2:query(COUNT))[1])
      pool:close()
      pool2:close()
    end)

    -- Lets the first name lead to the leader of the other cluster.
    local function mislead()
      local cluster2 = assert(dqlite.cluster(addresses, options_of_other()))
      for _, node in ipairs(assert(cluster2:nodes())) do
        if index_of(node) == 1 then assert(cluster2:transfer(node.id)) end
      end
      one:publish { ["db-1"] = other[1], ["db-2"] = one[2], ["db-3"] = one[3] }
      return cluster2
    end

    local function lowest(cluster, timeout)
      local conn = cluster:connect { timeout = timeout }
      local value = conn and conn:fetchval "SELECT min(a) FROM t"
      if conn then conn:close() end
      return value
    end

    it("send no new client to the other one, nor an old one while all nodes are down", function()
      local old = assert(dqlite.cluster(addresses, options()))
      assert.equal(1, lowest(old, watchdog.SECONDS))
      one[1]:kill()
      mislead()
      assert.equal(1, lowest(assert(dqlite.cluster(addresses, options())), watchdog.SECONDS))
      one[2]:kill()
      assert.is_nil(lowest(assert(dqlite.cluster(addresses, options())), 1))
      one[3]:kill()
      assert.is_nil(lowest(old, 1))
    end)

    it("let no machine without data take the place of a member of the other one", function()
      local cluster2 = mislead()
      local ids2 = voters(cluster2)
      one:start(2)
      eventually("it runs", function()
        return assert(dqlite.cluster(addresses, options())):node(addresses[2]):nodes()
      end)
      one.dirs[3] = place:fresh "node"
      one:start(3)
      eventually("it waits", function()
        return one[3].node:output():find "different clusters"
      end)
      assert.same(ids2, voters(cluster2))
      assert.is_nil(one[2].node:output():find "removed")
    end)
  end)
end

-- The machines have no /etc/hosts: a name server knows them.
describe("machines whose name server", function()
  local machines, server, cluster, pool

  local function answer(delay, names)
    local lines = { delay }
    for name, machine in pairs(names or machines:names()) do
      lines[#lines + 1] = ("%s 10.9.0.%d"):format(name, machine.host)
    end
    scratch.replace(place.path .. "/names", table.concat(lines, "\n"))
  end

  setup(function()
    usual(false)()
    machines = new_cluster()
    for _, machine in ipairs(machines) do machine:learn "127.0.0.1 localhost\n" end
    scratch.write("/etc/resolv.conf", "nameserver 10.9.0.1\noptions timeout:1 attempts:2\n")
    answer "0"
    server = leashed.start(subprocess.lua_command("-e",
      ("require 'spec.support.dns_answer'.serve('10.9.0.1', 53, %q)"):format(
        place.path .. "/names")), place:fresh "dns")
  end)
  teardown(function()
    if pool then pool:close() end
    machines:kill_all()
    server:kill()
    scratch.write("/etc/resolv.conf", "")
    place:close()
  end)

  it("answers late form a cluster", function()
    answer "0.5"
    machines:start_all()
    cluster = assert(dqlite.cluster(addresses, options()))
    voters(cluster)
    pool = cluster:pool()
    assert(pool:execute "CREATE TABLE t (a PRIMARY KEY)")
  end)

  it("does not answer go on with the last addresses", function()
    for i, machine in ipairs(machines) do
      eventually("each has found both others", function()
        return network.is_connected(machine, machines[i % 3 + 1])
          and network.is_connected(machine, machines[(i + 1) % 3 + 1])
      end)
    end
    answer "never"
    local i = index_of(cluster:leader())
    machines[i]:kill()
    write(pool, 1)
    machines:start(i)
    answer "0"
    voters(cluster)
  end)

  it("was wrong, or silent, when the leader went, go on once it is right", function()
    for _, wrong in ipairs { "0", "never" } do
      local i = index_of(cluster:leader())
      answer(wrong, { ["db-1"] = machines[i], ["db-2"] = machines[i], ["db-3"] = machines[i] })
      machines[i]:kill()
      dqlite.sleep(2)
      answer "0"
      write(pool, i + 1)
      machines:start(i)
      voters(cluster)
    end
  end)
end)
