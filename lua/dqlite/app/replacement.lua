--- Adds a machine to a cluster, in place of any earlier member with its address.
--
-- Raft refuses two members with the same address, so the old member must be removed first. In a
-- cluster of three, that would leave two, and the leader would demote one of them
-- (dqlite.app.roles) and acknowledge writes stored on a single disk. To prevent this, a placeholder
-- member is added for the duration: a spare at a loopback address where nothing listens.
-- @module dqlite.app.replacement

local addresses = require "dqlite.util.address"
local find = require "dqlite.util.node_list".find_address
local node_core = require "dqlite.node_core"

local math = math

local replacement = {}

-- Returns a dummy loopback address for the placeholder member. It is a hash of the machine's
-- address, so that a retry finds the placeholder left by an interrupted attempt.
-- src/node/raft/member_memory.c recognizes such addresses.
local function placeholder_address(address)
  local hash = node_core.storage.checksum(addresses.canonical(address))
  local function byte(n) return math.floor(hash / 256 ^ n) % 256 end
  return ("127.%d.%d.%d:1"):format(byte(2), byte(1), byte(0))
end

local function add_spare(cluster, id, address)
  local spare = { id = id, address = address, role = "spare" }
  local added, err = cluster:add(spare)
  return added and spare, err
end

--- Adds `id` as a spare, unless it is already a member. Safe to call again after an interruption.
-- @tparam table cluster
-- @tparam table nodes the members, as the leader has just listed them
-- @tparam string id
-- @tparam string address
-- @treturn true|nil
-- @treturn dqlite.error|nil
function replacement.admit(cluster, nodes, id, address)
  local reserved = placeholder_address(address)
  local earlier, placeholder = find(nodes, address), find(nodes, reserved)
  local done, err = true, nil
  if earlier and earlier.id ~= id then
    if not placeholder then
      placeholder, err = add_spare(cluster, node_core.generate_id(reserved), reserved)
      if not placeholder then return nil, err end
    end
    done, err = cluster:remove(earlier.id)
    earlier = nil
  end
  if done and not earlier then done, err = add_spare(cluster, id, address) end
  if done and placeholder then done, err = cluster:remove(placeholder.id) end
  return done and true, err
end

return replacement
