--- Checks Raft's invariants on the messages of spec.support.raft_network, so that a violation is
-- found even if no client would notice it. Entries that no message has shown are not judged.
--
-- * A term has one leader, and a node votes once in it.
-- * Entries with the same index and term are equal, and so are the entries before them.
-- * A leader never changes its log, and has all entries that were committed in earlier terms.
-- * A node acknowledges only entries that it was sent, and still has them after a crash.
local core = require "dqlite.core"

local MIN_PING = 1 << 48 -- larger indexes are the ids of pings (src/core/extensions.h)
local TRACED_FIELDS = { "term", "previous_index", "previous_term", "commit_index",
  "rejected_index", "last_index", "last_term", "is_pre_vote", "is_granted" }

local Checker = {}
Checker.__index = Checker

-- ---- the trace ----

--- Adds a line to the trace.
function Checker:note(format, ...)
  table.insert(self.trace, ("%.3f " .. format):format(core.now() - self.began, ...))
end

local function describe(message)
  local parts = { ("%d>%d %s"):format(message.from, message.to, message.kind) }
  for _, name in ipairs(TRACED_FIELDS) do
    if message[name] then table.insert(parts, ("%s %s"):format(name, message[name])) end
  end
  if message.entries then table.insert(parts, #message.entries .. " entries") end
  return table.concat(parts, ", ")
end

-- Records the first violation. It cannot be raised, since the checker runs in callbacks of luv.
local function expect(self, holds, format, ...)
  if holds or self.violation then return end
  self.violation = format:format(...)
  self:note("VIOLATION: %s", self.violation)
end

local function set_once(self, map, key, value, ...)
  expect(self, map[key] == nil or map[key] == value, ...)
  map[key] = map[key] or value
end

-- ---- the logs of leaders ----

-- Records that a leader's log has an entry, and so all the entries that are known to precede it.
local function learn_entry(self, leader_term, index, term)
  local log = self.logs[leader_term]
  while term and index > 0 and log[index] ~= term do
    set_once(self, log, index, term, "the leader of term %d changes entry %d", leader_term, index)
    local commit, entry = self.commits[index], self.entries[term][index]
    expect(self, not commit or commit.term == term or commit.leader_term > leader_term,
      "the leader of term %d lacks the committed entry %d", leader_term, index)
    index, term = index - 1, entry and entry.previous_term
  end
end

local function learn_commit(self, leader_term, commit_index)
  self.commit_index = math.max(self.commit_index, commit_index)
  for index = commit_index, 1, -1 do
    local term, commit = self.logs[leader_term][index], self.commits[index]
    if not term then return end
    expect(self, not commit or commit.term == term, "two entries are committed at %d", index)
    if commit then return end
    self.commits[index] = { term = term, leader_term = leader_term }
  end
end

local function learn_leader(self, message, last_index, last_term)
  local term = message.term
  set_once(self, self.leaders, term, message.from, "term %d has two leaders", term)
  self.term = math.max(self.term, term)
  self.last_indexes[term] = math.max(self.last_indexes[term] or 0, last_index)
  learn_entry(self, term, last_index, last_term)
end

-- ---- messages ----

local check = {}

local function check_vote(self, message, candidate)
  if message.is_pre_vote then return end
  set_once(self, self.votes[message.term], message.from, candidate,
    "node %d votes twice in term %d", message.from, message.term)
end

function check.request_vote(self, message)
  check_vote(self, message, message.from)
end

function check.vote(self, message)
  if message.is_granted then check_vote(self, message, message.to) end
end

function check.timeout_now() end

function check.snapshot(self, message)
  learn_leader(self, message, message.last_index, message.last_term)
  learn_commit(self, message.term, message.last_index)
end

function check.append(self, message)
  local index, term = message.previous_index, message.previous_term
  for _, entry in ipairs(message.entries) do
    local previous_term = term
    index, term = index + 1, entry.term
    local known = self.entries[term][index] or { data = entry.data, previous_term = previous_term }
    expect(self, known.data == entry.data and known.previous_term == previous_term,
      "two logs differ up to entry %d of term %d", index, term)
    self.entries[term][index] = known
  end
  learn_leader(self, message, index, term)
  learn_commit(self, message.term, message.commit_index)
end

-- A leader counts these to commit an entry.
function check.result(self, message)
  local node, index = message.from, message.last_index
  if message.rejected_index > 0 or self.leaders[message.term] ~= message.to then return end
  self.acknowledged[message.term][node] = index
  -- The answer to a snapshot may precede the write (docs/internals/server-hazards.md, e514f78f).
  if index <= (self.snapshots[node] or 0) then return end
  local term = self.logs[message.term][index] or (self.commits[index] or {}).term
  local may_have = not term and index <= self.last_indexes[message.term]
    or term and (self.leaders[term] == node or self.received[node][index .. "/" .. term])
  expect(self, may_have, "node %d acknowledges entry %d, which it was never sent", node, index)
  self.promised[node][index] = message.term
end

function Checker:on_sent(message)
  if message.term == 0 or (message.rejected_index or 0) >= MIN_PING then return end
  self:note("%s", describe(message))
  check[message.kind](self, message)
end

function Checker:on_delivered(message)
  local node = message.to
  if message.kind == "snapshot" then
    self.snapshots[node] = math.max(self.snapshots[node] or 0, message.last_index)
  end
  for i, entry in ipairs(message.entries or {}) do
    self.received[node][message.previous_index + i .. "/" .. entry.term] = true
  end
end

--- Checks that a node that is down has stored the committed entries that it has acknowledged. An
-- entry that was committed only in a later term may have been replaced in between.
-- @tparam int node its id
-- @tparam int last_index of its files
function Checker:check_stored(node, last_index)
  for index, leader_term in pairs(self.promised[node]) do
    local commit = self.commits[index]
    expect(self, index <= last_index or not commit or commit.leader_term > leader_term,
      "node %d has acknowledged entry %d, but stored only %d", node, index, last_index)
  end
end

-- ---- progress ----

--- Returns the id of the latest leader.
function Checker:leader()
  return self.leaders[self.term]
end

--- Makes `has_caught_up` wait for new acknowledgements.
function Checker:forget_acknowledgements()
  for term in pairs(self.acknowledged) do self.acknowledged[term] = nil end
end

--- True if a node has all entries of the latest leader, and these are committed.
function Checker:has_caught_up(node)
  local last_index = self.last_indexes[self.term]
  return self.commit_index == last_index
    and (node == self:leader() or self.acknowledged[self.term][node] == last_index)
end

local function table_of_tables()
  return setmetatable({}, { __index = function(outer, key)
    outer[key] = {}
    return outer[key]
  end })
end

--- Creates a checker.
return function()
  return setmetatable({
    violation = nil, -- the first one
    trace = {},
    began = core.now(),
    term = 0, -- of the latest leader
    commit_index = 0,
    leaders = {}, -- [term]: an id
    last_indexes = {}, -- [term]: the last index that its leader has sent
    logs = table_of_tables(), -- [term][index]: the term of that entry in that leader's log
    entries = table_of_tables(), -- [term][index]: its `data` and its `previous_term`
    commits = {}, -- [index]: the entry's `term`, and the `leader_term` in which it was committed
    votes = table_of_tables(), -- [term][node]: the candidate
    acknowledged = table_of_tables(), -- [term][node]: the latest index
    received = table_of_tables(), -- [node]["index/term"]: true
    snapshots = {}, -- [node]: the highest index of a snapshot that it has received
    promised = table_of_tables(), -- [node][index]: the latest term in which it was acknowledged
  }, Checker)
end
