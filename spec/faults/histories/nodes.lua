--- A cluster of `luadqlite node` inside spec/support/with_network.sh. Each node has a network
-- namespace, and a proxy that clients may use. Partitions never affect clients.
local ask = require "spec.support.ask"
local consistently = require "spec.support.consistently"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fault_control = require "spec.support.fault_control"
local files = require "dqlite.node.files"
local network = require "spec.support.network"
local proxy = require "spec.support.proxy"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local COUNT = tonumber(os.getenv "NODES" or 3)
local VOTERS = tonumber(os.getenv "VOTERS" or COUNT < 5 and 3 or 5)
local MIXED = os.getenv "MIXED"
local TIMEOUT_SECONDS = 3 -- of a request to a node that may be down
local SNAPSHOT_ENTRIES = 100 -- between two frequent snapshots, and kept after one

-- The command has no option for snapshots, so its interpreter first runs frequent_snapshots.lua.
local FREQUENT_SNAPSHOTS =
  ("env SNAPSHOT_ENTRIES=%d LUA_INIT=@spec/faults/histories/frequent_snapshots.lua "):format(
    SNAPSHOT_ENTRIES)

local Cluster = {}
Cluster.__index = Cluster

-- ---- processes ----

-- With MIXED, the first node always runs this version, the second the other, and the rest either.
local function choose_checkout(self, node)
  if not MIXED or node == self.nodes[1] then return nil end
  return (node == self.nodes[2] or math.random(2) == 1) and MIXED or nil
end

--- Starts a node. It takes frequent snapshots if they are asked for, and otherwise half the time.
function Cluster:start(node, has_frequent_snapshots)
  node.has_frequent_snapshots = has_frequent_snapshots or math.random(2) == 1
  node.checkout, node.starts = choose_checkout(self, node), node.starts + 1
  local command = ("%s node --dir %s --address %s --members %s --voters %d --standbys 1"):format(
    subprocess.luadqlite(node.checkout), node.dir, node.address, table.concat(self.addresses, ","),
    VOTERS)
  if node.has_frequent_snapshots then command = FREQUENT_SNAPSHOTS .. command end
  node.machine:spawn(fault_control.preload(node.dir, command),
    ("%s/%s.%d"):format(self.logs, node.machine.id, node.starts))
end

-- The command restarts a child that has crashed, which then logs a second start.
local function assert_no_crash(node)
  local process = node.machine.node
  local _, starts = process:output():gsub(" info start: ", "")
  assert(starts <= 1, "a node has crashed: see " .. process.log .. ".out")
end

function Cluster.kill(_, node)
  assert_no_crash(node)
  node.machine:kill()
end

--- Stops a node with SIGTERM, without blocking the clients.
function Cluster:stop(node)
  local process = node.machine.node
  assert(uv.kill(process.pid, "sigterm"))
  eventually("a node has exited", function() return not process:is_running() end)
  self:kill(node)
end

--- Raises if a node has crashed by itself.
function Cluster:verify()
  for _, node in ipairs(self.nodes) do assert_no_crash(node) end
end

--- Drops the packets for which is_cut(from, to) is true. Without a function, heals the network.
function Cluster:partition(is_cut)
  for _, to in ipairs(self.nodes) do
    local senders = {}
    for _, from in ipairs(self.nodes) do
      if is_cut and from ~= to and is_cut(from, to) then senders[#senders + 1] = from.machine end
    end
    to.machine:drop_packets_from(senders)
  end
end

-- ---- snapshots ----

--- Returns the index of a node's newest snapshot, or 0.
function Cluster.snapshot_index(_, node)
  local list = consistently(node.dir .. "/data", files.list).snapshots
  return list[1] and list[#list].index or 0
end

--- Waits until a node with frequent snapshots has dropped all entries that its log has now.
function Cluster:await_compaction(node)
  local wanted = self:snapshot_index(node) + 4 * SNAPSHOT_ENTRIES
  eventually("a log is compacted", function() return self:snapshot_index(node) >= wanted end)
end

-- ---- roles ----

--- Returns true if the node responds, and names itself as the leader.
function Cluster.claims_to_lead(_, node)
  local response = ask(node.address, "LEADER", nil, TIMEOUT_SECONDS)
  return response ~= nil and response.address == node.address
end

--- Waits for a node that claims to lead. `except` is not asked.
function Cluster:leader(except)
  return eventually("there is a leader", function()
    for _, node in ipairs(self.nodes) do
      if node ~= except and self:claims_to_lead(node) then return node end
    end
  end)
end

local function members(self)
  return eventually("the members are known", function() return self.admin:nodes() end)
end

function Cluster:id(node)
  for _, member in ipairs(members(self)) do
    if member.address == node.address then return member.id end
  end
end

local function pick(self, is_voter, except)
  local leader, list = self:leader(), {}
  for _, member in ipairs(members(self)) do
    local node = self.by_address[member.address]
    local has_role = (member.role == "voter") == is_voter
    if has_role and node ~= leader and node ~= except then list[#list + 1] = node end
  end
  return list[1] and list[math.random(#list)]
end

--- Returns a random voter that does not lead, and is not `except`.
function Cluster:follower(except)
  return eventually("there is a follower", function() return pick(self, true, except) end)
end

--- Returns a random standby or spare, or nil.
function Cluster:non_voter()
  return pick(self, false)
end

-- ---- the cluster ----

local function add_node(self, i)
  local address = ("10.9.0.%d:9001"):format(10 + i)
  local node = { machine = network.add("node" .. i, 10 + i), address = address,
    dir = "/run/node" .. i, proxy = proxy.start(address), starts = 0, checkout = nil,
    has_frequent_snapshots = nil }
  self.nodes[i], self.addresses[i], self.by_address[address] = node, address, node
end

--- Starts the nodes, and does not wait for them.
-- @tparam string logs the directory for their output
return function(logs)
  local self = setmetatable({ logs = logs, voters = VOTERS, nodes = {}, addresses = {},
    by_address = {} }, Cluster)
  for i = 1, COUNT do add_node(self, i) end
  for _, node in ipairs(self.nodes) do self:start(node) end
  self.admin = assert(dqlite.cluster(self.addresses, { timeout = TIMEOUT_SECONDS }))
  function self.translate(address) return self.by_address[address].proxy.address end
  return self
end
