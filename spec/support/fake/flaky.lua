--- A virtual network (fake/network.lua) whose leader also fails at random, for specs of pools.
-- Every connection has a separate fake node, its stream's `source`, with its own transaction.
--
--    local server = flaky.new(world, { query_never = 0.1 })
--
-- `server.sessions` counts the live streams that have opened a database.
local extensions = require "dqlite.core".extensions
local fake = require "spec.support.fake"
local guarded = require "spec.support.fake.guarded"
local network = require "spec.support.fake.network"

local flaky = {
  -- The faults, in the order of the steps.
  FAULTS = {
    "refuse", "hang", -- connecting
    "open_close", "open_failure", "open_never", "no_leader", -- opening a session
    "query_close", "query_failure", "query_never",
    "rollback_close", "rollback_failure", "rollback_never",
    "cut", -- at any later time
    "conflict", -- a statement does not get the response that it expects
  },
  ADDRESS = fake.ADDRESS,
}

-- Leadership lost (fatal), busy (repeated), out of memory (neither).
local CODES = { 10250, 10506, 5, 7 }

local OPENING = { LEADER = true, CLIENT = true, OPEN = true, CLUSTER = true }
local QUERIES = { EXEC = true, QUERY = true, EXEC_SQL = true, QUERY_SQL = true, PREPARE = true }

local NO_LEADER = { fake.frame("SERVER", { id = "0", address = "" }) }
local CLOSE, NEVER = { "close" }, {}

local function failure(self)
  return { fake.failure(self.world.random:pick(CODES), "injected") }
end

local function fault_of(self, step)
  if self:happens(step .. "_close") then return CLOSE, "a close" end
  if self:happens(step .. "_failure") then return failure(self), "a failure" end
  if self:happens(step .. "_never") then return NEVER, "never" end
end

local CONFLICT = { fake.failure(extensions.CONSTRAINT_CHANGED, "injected") }

local function fault(self, name, request, node)
  if node.extra_params == 1 and self:happens "conflict" then return CONFLICT, "a failure" end
  if name == "LEADER" and self:happens("no_leader") then return NO_LEADER, "no leader" end
  if OPENING[name] then return fault_of(self, "open") end
  if not QUERIES[name] then return nil end
  return fault_of(self, request.sql == "ROLLBACK" and "rollback" or "query")
end

local function count_session(self, stream)
  if stream.on_lost or stream.is_lost then return end
  self.sessions = self.sessions + 1
  function stream.on_lost() self.sessions = self.sessions - 1 end
end

local function answer(self, stream, handler, request)
  local name = request.name
  local frames, what = fault(self, name, request, stream.source)
  if QUERIES[name] and request.sql ~= "ROLLBACK" then self.queries = self.queries + 1 end
  if self.world.tracing and name ~= "HANDSHAKE" then
    self.world:note(("%d: %s %s%s"):format(stream.number, name, request.sql or request.stmt or "",
      what and ", answered by " .. what or ""))
  end
  if name == "EXEC_SQL" and what ~= "a failure" then
    self.applied[request.sql] = (self.applied[request.sql] or 0) + 1
  end
  if frames then return frames end
  if type(handler) == "function" then return handler(request, stream) end
  return handler
end

local CLUSTER = { fake.frame("SERVERS", {
  servers = { { id = "1", address = fake.ADDRESS, role = "voter" } },
}) }

-- Makes a node with faults in front of its answers.
local function new_node(self, stream)
  local node = fake.server()
  if self.runs_trials then guarded(node, true) end
  local answers = node.answers
  if self.names_itself then answers.CLUSTER = CLUSTER end
  node.answers = setmetatable({}, { __index = function(_, name)
    if name == "OPEN" then count_session(self, stream) end
    return function(request) return answer(self, stream, answers[name], request) end
  end })
  return node
end

--- Makes such a network, to which the world's loop connects.
-- @tparam table world of virtual_loop
-- @tparam[opt] table rates probabilities by fault
function flaky.new(world, rates)
  local self = network.new(world, rates)
  self.ADDRESS = fake.ADDRESS
  self.names_itself = true -- whether it answers CLUSTER with itself
  self.runs_trials = false -- whether its nodes are guarded, and allow optimistic transactions
  self.sessions = 0
  self.applied = {} -- SQL text -> how often it arrived and was not refused
  self.queries = 0 -- number of queries other than ROLLBACK
  function self.any(stream) return new_node(self, stream) end
  return self
end

return flaky
