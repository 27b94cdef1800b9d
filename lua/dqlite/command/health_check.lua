--- `luadqlite status --node`: the health check of a container.
-- @module dqlite.command.health_check

local output = require "dqlite.command.output"
local node_list = require "dqlite.util.node_list"

local math, ipairs = math, ipairs

local PATIENCE = 5 -- seconds for an answer

-- Returns the state of a node that answers, in words. `members` are the nodes that it knows.
local function describe(address, leader, members)
  if leader == address then return "it leads" end
  if leader then return "it follows " .. leader end
  if not node_list.is_cluster(members) then return "it waits for the other members" end
  for _, member in ipairs(members) do
    if member.address == address and member.role ~= "voter" then
      return "it is a " .. member.role
    end
  end
  return "it knows no leader at the moment"
end

-- Asks one node, and no other. One that answers is healthy: if the others are missing, or its disk
-- is full, a restart does not help, and restarting all nodes would stop the cluster.
return function(address, context)
  local node = context:cluster(address, math.min(context.args.timeout, PATIENCE)):node(address)
  local leader, err = node:leader()
  local answers = leader ~= nil or err.kind == "no_leader"
    or err.message:find("certificate is not for", 1, true) ~= nil -- such as for localhost
  leader = leader and leader.address
  local is_known = leader or answers and err.kind == "no_leader"
  local state = is_known and describe(address, leader, node:nodes() or {}) or err.message
  if context.json then
    context:print_json { address = address, answers = answers, leader = leader, state = state }
  else
    output.write(address, answers and " answers: " or " does not answer: ", state, "\n")
  end
  return answers
end
