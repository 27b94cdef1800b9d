--- Connects to one particular node. A member is recognized by its id, at its advertised address or
-- at one that the user gave. No request is sent to it before the id has been checked.
-- @module dqlite.cluster.member

local addresses = require "dqlite.util.address"
local channels = require "dqlite.protocol.channel"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local identity = require "dqlite.leader.identity"
local node_list = require "dqlite.util.node_list"
local loops = require "dqlite.loop"
local requests = require "dqlite.protocol.requests"
local routes = require "dqlite.protocol.routes"

local error, ipairs, math, setmetatable = error, ipairs, math, setmetatable

local member = {}

local HEAD_START_SECONDS = 0.1 -- for the likeliest address, before the others are dialed
local MAX_DIALS = 30 -- of a load balancer, until it chooses the member

local IMPOSTORS = {
  foreign = "the node belongs to another cluster",
  former = "the node runs on the directory of a former member",
  mismatched = "the node's ID is not that of the member with this address",
  split = "the cluster has split, and the node is on another side",
}

--- Returns the error for a node that is not the member at an address, or nil if it is.
-- @tparam string|nil membership as in cluster:health()
-- @tparam string address
function member.refusal(membership, address)
  local message = IMPOSTORS[membership]
  return message and errors.new { kind = "value", message = message, address = address }
end

-- ---- who is expected at an address ----

local sources = setmetatable({}, { __mode = "k" }) -- cluster -> address -> identity that listed it

--- Records that the addresses in a member list are expected to lead to those members.
-- @tparam table cluster
-- @tparam table ours the identity of the node that has sent the list
-- @tparam[opt] boolean is_tentative true if the node may be a stray one, which overrides nothing
function member.expect(cluster, ours, is_tentative)
  sources[cluster] = sources[cluster] or {}
  for _, each in ipairs(node_list.is_cluster(ours.members) and ours.members or {}) do
    if not (is_tentative and member.at(cluster, each.address).ours) then
      sources[cluster][addresses.canonical(each.address)] = ours
    end
  end
end

--- Returns the target for an address: `address`, and if that is a member's, its `id` and `ours`,
-- the identity of its cluster. A target without these stands for whichever node responds.
function member.at(cluster, address)
  local ours = (sources[cluster] or {})[addresses.canonical(address)] or cluster.trusted
  local listed = ours and node_list.find_address(ours.members, address)
  return { address = address, id = listed and listed.id, ours = listed and ours }
end

--- Like `at`, for an address from the user, who decides where the cluster's given addresses lead.
function member.named(cluster, address)
  if node_list.find_address(cluster.listed or {}, address) then return { address = address } end
  return member.at(cluster, address)
end

--- Returns why the node that has responded at `name` is not the target, or nil if it is. An unknown
-- id at the advertised address is that of a replacement.
-- @treturn "foreign"|"mismatched"|nil
function member.mismatch(target, theirs, name)
  if identity.differ(target.ours, theirs) then return "foreign" end
  if theirs.id == target.id and addresses.same(theirs.address or target.address, target.address)
    or name == target.address and not node_list.find_id(target.ours.members, theirs.id) then
    return nil
  end
  return "mismatched"
end

-- ---- connecting ----

local function dial(self, name)
  local settings = self.cluster.settings
  local address, err = routes.find(settings, name)
  if not address then return nil, err end
  local channel, invalid = channels.new(self.cluster.loop, address, settings, name)
  if not channel then return nil, invalid end
  self.channels[#self.channels + 1] = channel
  local dialled, failed =
    channel:dial(math.min(self.deadline, channel.loop.now() + settings.connect_timeout))
  return dialled and channel, failed
end

-- Sets `found` if the target responds at this address. Otherwise returns the error.
local function try(self, name, dials)
  local theirs
  local channel, failed = dial(self, name)
  if channel and not self.is_over then
    theirs, failed = requests.identity(channel, self.deadline, self.cluster.settings)
  end
  local mismatch = theirs and member.mismatch(self.target, theirs, name)
  if theirs and not (mismatch or self.is_over) then
    self.found, self.is_over = channel, true
    self.cluster:observe(theirs)
    return nil
  end
  if channel then channel:close() end
  local is_down = failed and (failed.kind == "closed" or failed.kind == "connect")
  local may_be_other = mismatch == "mismatched" or is_down and not self.is_over
  if may_be_other and dials > 1 then return try(self, name, dials - 1) end
  return failed or member.refusal(mismatch, name)
end

local function start(self, name, dials)
  local function run()
    local ok, err = coroutines.pcall(try, self, name, dials)
    if not ok then self.raised, self.is_over = { err }, true end
    self.errors[name], self.pending = err, self.pending - 1
    self.ended:signal()
  end
  self.pending = self.pending + 1
  if self.cluster.loop.start then self.cluster.loop.start(run) else run() end
end

local function await(self, deadline)
  while self.pending > 0 and not self.is_over do
    local has_ended, kind, reason = self.ended:wait(deadline)
    if kind == "misuse" then errors.misuse(reason) end
    if not has_ended then return end
  end
end

-- Returns the addresses at which the target may respond, the likeliest first.
local function candidates(cluster, target, alias)
  local names = { alias or target.address, alias and target.address or nil }
  for _, each in ipairs(cluster.listed or {}) do
    local is_new = each.address ~= alias and each.address ~= target.address
      and not node_list.find_address(target.ours.members, each.address)
    if is_new and #names < node_list.MAX_QUERIED then names[#names + 1] = each.address end
  end
  return names
end

local function race(self, names, alias)
  start(self, names[1], alias and MAX_DIALS or 1)
  await(self, self.cluster.loop.now() + HEAD_START_SECONDS)
  for i = 2, #names do
    if not self.is_over then start(self, names[i], 1) end
  end
  await(self, math.huge) -- each attempt has the deadline
  for _, channel in ipairs(self.channels) do
    if channel ~= self.found then channel:close() end
  end
  if self.raised then error(self.raised[1], 0) end
  return self.errors[names[1]]
end

--- Connects to a node.
-- @tparam table cluster a dqlite.cluster that is bound to a loop
-- @tparam table target see `at`
-- @tparam number deadline on the loop's clock
-- @treturn table|nil a channel
-- @treturn table|nil the error; of kind "value" if another node has responded instead
function member.connect(cluster, target, deadline)
  local self = { cluster = cluster, target = target, deadline = deadline, channels = {},
    errors = {}, pending = 0, ended = loops.cond(cluster.loop), is_over = false, found = nil }
  if not target.ours then return dial(self, target.address) end
  local alias = cluster:alias_of(target.address)
  local names = candidates(cluster, target, alias)
  local err
  if names[2] then err = race(self, names, alias) else err = try(self, names[1], 1) end
  if self.found then return self.found end
  return nil, err
end

--- Sends a request to a node, on a new connection.
-- @tparam table cluster
-- @tparam table target see `at`
-- @tparam number timeout
-- @tparam function request `request(channel, deadline, ...)`
-- @return the result of `request`, or nil and the error
function member.ask(cluster, target, timeout, request, ...)
  local deadline = cluster.loop.now() + timeout
  local channel, err = member.connect(cluster, target, deadline)
  if not channel then return nil, err end
  channel:enter()
  local response, reason = request(channel, deadline, ...)
  channel:close()
  if response then return response end
  return nil, reason
end

--- A request that wraps one whose response has addresses, and calls `expect` for them.
function member.learning(channel, deadline, cluster, request, is_tentative)
  local theirs, err = channel.identity, nil
  if not theirs then theirs, err = requests.identity(channel, deadline, cluster.settings) end
  if not theirs then return nil, err end
  member.expect(cluster, theirs, is_tentative)
  return request(channel, deadline)
end

return member
