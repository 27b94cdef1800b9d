--- The result of a search for the leader: which waiter gets the session, and the error if no leader
-- was found.
-- @module dqlite.leader.not_found

local errors = require "dqlite.error"

local math, table, ipairs = math, table, ipairs

local outcome = {}

local NODES_SHOWN, REASON_SHOWN = 20, 200 -- in the error message: nodes, and bytes for each
local SILENT = 0.25 -- seconds without an answer after which a node counts as silent

local SHARED = { "database", "create", "max_message_size", "redirect", "translate", "dial" }

--- Can a search hand its connection to a caller? Under nginx it runs in a timer, and a socket that
-- the program's function `dial` makes there is of no use to a request.
-- @tparam table loop
-- @tparam table settings
-- @treturn boolean
function outcome.can_hand_over(loop, settings)
  return not (settings.dial and loop.outlive)
end

--- Can this waiter use the session that the search opens?
-- @tparam table search
-- @tparam table waiter
-- @treturn boolean
function outcome.suits(search, waiter)
  if search.opens ~= waiter.opens then return false end
  if not outcome.can_hand_over(search.loop, search.settings) then return false end
  if search.settings == waiter.settings then return true end
  for _, name in ipairs(SHARED) do
    if search.settings[name] ~= waiter.settings[name] then return false end
  end
  return true
end

--- Returns the error for a search without any node to ask.
-- @treturn table
function outcome.no_nodes()
  return errors.new { kind = "no_leader", message = "there is no node to ask: the store is empty" }
end

local function shorten(text)
  return #text > REASON_SHOWN and text:sub(1, REASON_SHOWN) .. "..." or text
end

local function reasons(search, now)
  local list = {}
  for i, node in ipairs(search.nodes) do
    if i > NODES_SHOWN then
      list[i] = ("and %d more nodes"):format(#search.nodes - NODES_SHOWN)
      break
    end
    local says = node.says
    if node.busy and not (says and now - node.asked < SILENT) then
      says = ("no answer for %.1f s"):format(now - node.asked)
    end
    list[i] = shorten(errors.visible(node.name)) .. ": " .. shorten(says or "was not asked yet")
  end
  return table.concat(list, "; ")
end

-- Counts the voters, and how many of them answer. If no role is known, every node counts.
local function count_voters(search, now)
  local voters, answering, known = 0, 0, false
  for _, node in ipairs(search.nodes) do known = known or node.role ~= nil end
  for _, node in ipairs(search.nodes) do
    if not known or node.role == "voter" then
      voters = voters + 1
      local silent = node.busy and now - node.asked > SILENT
      if node.answers and not silent and not node.waits then answering = answering + 1 end
    end
  end
  return voters, answering, known
end

local function quorum(search, now)
  local voters, answering, known = count_voters(search, now)
  local needed = math.floor(voters / 2) + 1
  if not known and answering > 0 then
    return ("%d of %d nodes %s, and know%s no others: not joined yet?"):format(answering, voters,
      answering == 1 and "answers" or "answer", answering == 1 and "s" or "")
  end
  if answering >= needed then
    return ("%d of %d voters answer, which is a quorum: an election may be going on"):format(
      answering, voters)
  end
  return ("the quorum is missing: %d of %d voters %s, %d are needed"):format(
    answering, voters, answering == 1 and "answers" or "answer", needed)
end

-- The error if a single node did not answer, or if reading the store took all of the time.
local function unanswered(node)
  return errors.new {
    kind = "timeout",
    message = node and "no answer in time" or "the deadline passed before any node was asked",
    address = node and node.address,
    fatal = true,
    retryable = true,
  }
end

--- Returns the error for a search that has found no leader so far.
-- @tparam table search
-- @treturn table
function outcome.of(search)
  local first = search.nodes[1]
  if not first or search:is_lone() and not first.has_answered then return unanswered(first) end
  local now = search.loop.now()
  return errors.new {
    kind = "no_leader",
    message = ("no leader was found in %.1f s (%s; %s)"):format(now - search.began,
      quorum(search, now), reasons(search, now)),
    fatal = true,
    retryable = true,
  }
end

return outcome
