--- One node in a search for the leader: when to ask it next, and what it has answered.
-- @module dqlite.leader.candidate

local channels = require "dqlite.protocol.channel"
local errors = require "dqlite.error"
local handshake = require "dqlite.protocol.handshake"
local loops = require "dqlite.loop"
local node_list = require "dqlite.util.node_list"
local probes = require "dqlite.leader.probe"
local routes = require "dqlite.protocol.routes"

local math, ipairs, setmetatable = math, ipairs, setmetatable

local nodes = {}

local Node = {}
Node.__index = Node

-- Seconds between two requests to a node: the first pause, and how long pauses can become while an
-- election may be going on, later, and if the node does not answer.
local FIRST_PAUSE, BRISK, ANSWERED, SILENT = 0.01, 0.03, 0.1, 0.5
local ELECTION = 8 -- seconds; one mostly ends after 0.1, or after 4 to 7 if nodes are not guarded
local HASTE = 0.003 -- least pause for a node that others name as the leader
local FOLLOWED = 0.1 -- least pause for a node that has named another: that one is asked first

-- Errors that end by themselves when a leader is elected.
local RETRIED = { no_leader = true, not_leader = true }

local NO_LEADER = "the node knows no leader"

local RANKS = { voter = 1, standby = 3, spare = 4 }
local NO_ROLE = 2 -- rank of a node whose role is not known

--- Makes a node. One whose address must not be dialled is never due.
-- @tparam table settings from dqlite.config.options
-- @tparam string name by which the cluster knows the node
-- @tparam[opt] string role
-- @tparam boolean favoured is it believed to be the leader?
-- @treturn table
function nodes.new(settings, name, role, favoured)
  local address, refused = routes.find(settings, name)
  return setmetatable({
    name = name,
    role = role, -- nil if not known
    address = address, -- to dial
    refused = refused, -- the error, if the address must not be dialled
    favoured = favoured,
    asks = false, -- the next request is LEADER alone and opens no database
    told = false, -- has it named the nodes of the cluster?
    probe = nil, -- the connection for such requests
    channel = nil, -- a session that is being opened
    busy = false, -- a request is in progress
    asked = nil, -- when the last request began
    patience = nil, -- seconds that the request may take
    first_asked = nil, -- when the first request began
    due = address and 0 or math.huge, -- when the next request may begin
    pause = FIRST_PAUSE,
    tries = 0,
    answers = false, -- did it answer the last request?
    has_answered = false, -- has it ever answered?
    waits = false, -- is it a machine without data that waits for the others?
    says = refused and refused.message, -- result of the last request, in words
  }, Node)
end

--- Updates the role; nil leaves it as it is.
function Node:take_role(role)
  self.role = role or self.role
end

--- Records that a request begins.
-- @tparam number now
-- @tparam number patience seconds that it may take to reach the node and ask it who leads
function Node:begin(now, patience)
  self.busy, self.asked, self.tries, self.patience = true, now, self.tries + 1, patience
  self.first_asked = self.first_asked or now
end

local function take_members(self, search, members)
  self.told = node_list.is_cluster(members)
  self.waits = members[1] ~= nil and not self.told
  if not self.told then return end
  search.cluster:learn(members)
  if not search.over then search:learn(members) end
end

-- Sends a later request. If the node now leads, the next request opens a session.
local function ask_again(self, search, deadline)
  local wants_members = not self.told or not search.opens and search.cluster:wants_members()
  self.probe = self.probe or probes.new(search.settings, self.name, self.address,
    search.loop)
  local probe = self.probe
  local leader, err = probe:ask(math.min(deadline, self.asked + self.patience), wants_members)
  if not leader then
    probe:close()
    self.probe = nil
    return nil, err
  end
  if wants_members and probe.members then take_members(self, search, probe.members) end
  local is_self = err
  if is_self and not search.opens then
    self.probe = nil
    return search.cluster:admit(probe:take(), probe.members)
  end
  return nil, nil, is_self and self.name or leader
end

--- Asks the node who leads; call `begin` first. The first request also opens a session, if the
-- search is for one.
-- @tparam table search
-- @tparam number deadline
-- @treturn table|nil a channel, if the node leads
-- @treturn table|nil the error; nil for an answer that did not help; with a channel, the members of
-- the cluster if the node has named them
-- @treturn string|nil the leader that the node names; "" if it knows none
function Node:ask(search, deadline)
  if self.asks or not search.opens then return ask_again(self, search, deadline) end
  local channel, wrong = channels.new(search.loop, self.address, search.settings, self.name)
  if not channel then return nil, wrong end
  self.channel = channel
  local opened, told, hint = handshake.session(channel, search.settings, deadline,
    search.cluster:wants_members(), self.patience)
  self.channel = nil
  if opened then return search.cluster:admit(channel, told) end
  return nil, told, told.kind == "no_leader" and "" or hint
end

local function longest_pause(self, now)
  if not self.answers then return SILENT end
  return now - self.first_asked < ELECTION and BRISK or ANSWERED
end

--- Records a request that did not lead to a channel.
-- @tparam number now
-- @tparam[opt] table err the error; nil for an answer that did not help
-- @tparam[opt] string hint the leader that the node has named; "" if it knows none
-- @tparam boolean is_lost has that leader not answered? Then the node will soon name another one
function Node:note(now, err, hint, is_lost)
  self.busy = false
  self.answers = not err or RETRIED[err.kind] or false
  self.has_answered = self.has_answered or self.answers
  self.says = err and err.message or hint == "" and NO_LEADER
    or "the leader is " .. errors.visible(hint)
  self.asks, self.favoured = true, false
  self.due = now
  if hint == "" and self.tries == 1 then return end -- ask at once which nodes it knows
  local follows = hint and hint ~= "" and not is_lost
  self.due = now + loops.jitter(math.max(self.pause, follows and FOLLOWED or 0))
  self.pause = math.min(self.pause * 1.5, longest_pause(self, now))
end

--- Sets the result of the last request, in words.
function Node:say(text)
  self.says = text
end

--- Records that the node was named as the leader, by another node or by itself.
-- @tparam boolean by_itself did the node name itself, without an error?
function Node:hint(by_itself)
  if self.refused or self.busy or self.favoured then return end
  self.favoured, self.asks = true, false
  local haste = by_itself and 0 or self.answers and HASTE or FOLLOWED
  self.due = math.min(self.due, (self.asked or 0) + haste)
end

--- Aborts the request in progress and closes the connections.
function Node:close()
  if self.probe then self.probe:close() end
  if self.channel then self.channel:close() end
  self.busy, self.probe, self.channel = false, nil, nil
end

local function rank(node)
  return node.favoured and 0 or RANKS[node.role] or NO_ROLE
end

--- Returns the node to ask next, of those that are due: first a likely leader, then voters.
-- @tparam table list
-- @tparam number now
-- @treturn table|nil
function nodes.first_due(list, now)
  local best
  for i = 1, #list do
    local node = list[i]
    if not node.busy and node.due <= now and (not best or rank(node) < rank(best)) then
      best = node
    end
  end
  return best
end

--- Returns when the next node is due, not counting those that are being asked.
-- @tparam table list
-- @treturn number
function nodes.next_due(list)
  local first = math.huge
  for _, node in ipairs(list) do
    if not node.busy and node.due < first then first = node.due end
  end
  return first
end

return nodes
