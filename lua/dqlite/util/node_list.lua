--- Validates, copies and compares lists of nodes, as kept in stores.
-- @module dqlite.util.node_list

local connection_string = require "dqlite.util.connection_string"
local errors = require "dqlite.error"
local addresses = require "dqlite.util.address"

local ipairs, next, rawget, type = ipairs, next, rawget, type

local node_list = {}

node_list.MAX = 10000 -- the maximum number of entries in a list of nodes
-- The maximum number of nodes to contact, since a server could list thousands that do not exist.
node_list.MAX_QUERIED = 100

local MAX_SHOWN_ADDRESS_BYTES = 80 -- in error messages

--- Returns the length of a list, whose keys must be 1 to n and no others. Calls no metamethods.
-- @tparam table list
-- @treturn number|nil nil if it is not a list
-- @treturn string|nil the error message
function node_list.count(list)
  local n = 0
  for _ in next, list do
    n = n + 1
    if n > node_list.MAX then return nil, ("it has more than %d entries"):format(node_list.MAX) end
  end
  for i = 1, n do
    if rawget(list, i) == nil then return nil, "it is not a list" end
  end
  return n
end

local function entry_error(i, value, reason)
  local address = type(value) == "table" and rawget(value, "address") or value
  local text = type(address) == "string"
    and (" (%s)"):format(errors.visible(address:sub(1, MAX_SHOWN_ADDRESS_BYTES)))
  return ("entry %d%s: %s"):format(i, text or "", reason)
end

--- Validates a list of nodes. Of entries with the same address, only the first is kept.
-- @param given entries in a form that `read` of dqlite.util.address accepts, or a connection string
-- @treturn table|nil a new list of new tables: id (or nil), address, role
-- @treturn string|nil the error message
function node_list.read(given)
  local list, database = connection_string.expand(given)
  if errors.is_error(database) then return nil, database.message end
  if database then return nil, "a store holds only addresses: use the option 'database'" end
  if type(list) ~= "table" then return nil, "it is a " .. type(list) .. ", not a list" end
  local count, problem = node_list.count(list)
  if not count then return nil, problem end
  local read, seen = {}, {}
  for i = 1, count do
    local each, reason = addresses.read(rawget(list, i))
    if not each then return nil, entry_error(i, rawget(list, i), reason) end
    local key = addresses.canonical(each.address)
    if not seen[key] then
      seen[key] = true
      read[#read + 1] = each
    end
  end
  return read
end

--- Copies a list that `read` has returned, including its entries.
-- @tparam table list
-- @treturn table
function node_list.copy(list)
  local copied = {}
  for i, each in ipairs(list) do
    copied[i] = { id = each.id, address = each.address, role = each.role }
  end
  return copied
end

--- Merges two lists of nodes, which may be nil. An entry of the second replaces one of the first
-- with the same address.
function node_list.merge(first, second)
  local nodes, indexes = {}, {}
  for _, list in ipairs { first or {}, second or {} } do
    for _, each in ipairs(list) do
      local index = indexes[each.address] or #nodes + 1
      nodes[index], indexes[each.address] = each, index
    end
  end
  return nodes
end

--- Returns true if the member list that a node reported describes a working cluster. Two lists do
-- not: an empty one, from a new node that the leader has not reached yet; and one whose peers have
-- id 0, from a dqlite.app node that is waiting for those peers before it bootstraps.
-- @tparam table list the nodes in the response
-- @treturn boolean
function node_list.is_cluster(list)
  return list[1] ~= nil and not (list[2] and list[2].id == "0")
end

--- Returns true for the ids that the first node of every cluster has: 1 with dqlite.node, and the
-- other with go-dqlite and dqlite.app.
function node_list.is_bootstrap_id(id)
  return id == "1" or id == "3297041220608546238"
end

--- Returns the node with this id, or nil.
function node_list.find_id(list, id)
  for _, each in ipairs(list) do
    if each.id == id then return each end
  end
end

--- Returns the node with this address, or nil.
function node_list.find_address(list, address)
  for _, each in ipairs(list) do
    if each.address == address then return each end -- normalizing is much slower
  end
  for _, each in ipairs(list) do
    if addresses.same(each.address, address) then return each end
  end
end

--- Returns true if two lists have the same nodes in the same order.
-- @tparam[opt] table a
-- @tparam table b
-- @treturn boolean
function node_list.equal(a, b)
  if a == b then return true end
  if not a or #a ~= #b then return false end
  for i, each in ipairs(a) do
    local other = b[i]
    if each.id ~= other.id or each.address ~= other.address or each.role ~= other.role then
      return false
    end
  end
  return true
end

return node_list
