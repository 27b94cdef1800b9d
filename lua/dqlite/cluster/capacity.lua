--- Warns before a cluster outgrows what the libdqlite of its members can handle (docs/limits.md).
-- @module dqlite.cluster.capacity

local core = require "dqlite.core"

local ipairs, pairs, table = ipairs, pairs, table

local capacity = {}

local WARN_FRACTION = 3 / 4
local MAX_FILE_BYTES, MAX_MESSAGE_BYTES = 2 ^ 31, 500 * 2 ^ 20

-- Returns which size limit a member's libdqlite has: "file" (it cannot load a 2 GiB snapshot),
-- "message" (it may not receive over 524 MB at once), false for none, or nil if it does not
-- respond. "message" affects versions that lua-dqlite was not tested with, where its workaround is
-- disabled.
local function find_limit(status)
  return status and (status.is_before_1_12 and "file" or status.is_tested == 0 and "message")
end

local function members_with(limits, wanted)
  local addresses = {}
  for address, limit in pairs(limits) do
    if limit == wanted then addresses[#addresses + 1] = address end
  end
  table.sort(addresses)
  return addresses[1] and table.concat(addresses, ", ")
end

local function file_warning(bytes, members)
  return {
    limit = "file",
    problem = ("a snapshot of the databases is about %s, and the libdqlite at %s cannot start"
      .. " from a snapshot of 2147 MB. Writes that add pages are refused above about 2000 MB")
      :format(core.format_size(bytes), members),
    advice = "upgrade libdqlite there, or delete rows so that their space can be reused",
  }
end

local function message_warning(bytes, members)
  return {
    limit = "message",
    problem = ("the databases total %s, and the untested libdqlite at %s may not accept more"
      .. " than 524 MB at once. Above that, it could not catch up after missing many writes, and a"
      .. " new machine with that version could not join"):format(core.format_size(bytes), members),
    advice = "upgrade lua-dqlite, or see \"Copy the data by hand\" in docs/older-nodes.md",
  }
end

--- Compares the size of the data with the members' limits. The members are queried only if the data
-- is large.
-- @tparam string address a node that has the data
-- @tparam table members a list of tables with `address`
-- @tparam function status_of returns the status (dqlite.cluster.node_status) for an address, or nil
-- @tparam[opt] table known the members' limits from an earlier call, used for members that are down
-- @treturn table a list of warnings with `limit` ("file" or "message"), `problem` and `advice`
-- @treturn table address -> that member's limit: "file", "message", or false for none
function capacity.check(address, members, status_of, known)
  local status = status_of(address) or {}
  local data_bytes, file_bytes = status.data_bytes, status.snapshot_bytes or 0
  if not data_bytes or data_bytes < WARN_FRACTION * MAX_MESSAGE_BYTES then
    return {}, known or {}
  end
  local limits, warnings = {}, {}
  for _, member in ipairs(members) do
    local limit = find_limit(status_of(member.address))
    if limit == nil and known then limit = known[member.address] end
    limits[member.address] = limit
  end
  local cannot_load = file_bytes >= WARN_FRACTION * MAX_FILE_BYTES and members_with(limits, "file")
  local cannot_receive = members_with(limits, "message")
  if cannot_load then warnings[#warnings + 1] = file_warning(file_bytes, cannot_load) end
  if cannot_receive then warnings[#warnings + 1] = message_warning(data_bytes, cannot_receive) end
  return warnings, limits
end

--- True if a member cannot load a large snapshot.
-- @tparam table limits from `check`
function capacity.limits_snapshots(limits)
  return members_with(limits, "file") ~= nil
end

return capacity
