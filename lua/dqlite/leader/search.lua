--- A search for the leader, shared by all callers that wait for it. Nodes are asked one after the
-- other, with a short delay, or at once if an answer does not help; so a node that hangs holds up
-- nobody. A node that another one names as the leader is asked, too, and has to confirm it. The
-- connection that finds the leader becomes the session. Nodes that know no leader are asked again,
-- with pauses, as long as a caller waits.
--
-- One of the callers that wait is the driver, which runs the search. When it gives up early,
-- the next caller takes over.
--
-- The first request to a node also opens the database, since the leader answers that at once. Later
-- requests are LEADER alone (dqlite.leader.probe), and the first of these comes with CLUSTER: a
-- standby knows the other nodes but not the leader; a spare that never had another role knows
-- neither.
-- @module dqlite.leader.search

local cleanup = require "dqlite.util.cleanup"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local lists = require "dqlite.util.node_list"
local loops = require "dqlite.loop"
local member = require "dqlite.util.address"
local nodes = require "dqlite.leader.candidate"
local outcome = require "dqlite.leader.not_found"

local math, table, error, ipairs, setmetatable = math, table, error, ipairs, setmetatable

local searches = {}

local Search = {}
Search.__index = Search

local STAGGER = 0.025 -- seconds until the next node is asked as well
local PROBES = 10 -- most nodes that are asked at the same time

--- Makes a search. It begins when the first caller joins it.
-- @tparam table cluster with `known_nodes(settings)`, `wants_members()`, `learn(members)`,
-- `admit(channel, members)`, `found(name)` and `forget(name)`
-- @tparam table loop
-- @tparam table settings of the first caller, from dqlite.config.options
-- @tparam boolean opens open the database?
-- @treturn table
function searches.new(cluster, loop, settings, opens)
  return setmetatable({
    cluster = cluster,
    loop = loop,
    settings = settings,
    opens = opens,
    began = loop.now(),
    deadline = 0, -- the latest deadline of all waiters
    patience = 0, -- the longest `connect_timeout` of all waiters
    waiters = {},
    driver = false, -- the waiter that runs the search; the search itself in a timer of nginx
    home = nil, -- what runs the driver, from the loop's home()
    prepared = false, -- have the first nodes been added?
    nodes = {}, -- in the order in which they became known
    known = {}, -- the same nodes by name
    refusal = nil, -- the error of the last address that the policy refused
    in_flight = 0, -- requests in progress
    own_probe = false, -- the node that the driver itself is asking
    next_start = 0, -- when the next request may begin
    news = false, -- the condition that a driver waits for: a request has ended
    over = false,
    failed = nil, -- the error that it has ended with
    has_raised = false, -- was an error raised in a coroutine of the search?
    raised = nil, -- that error
  }, Search)
end

-- ---- the end ----

-- Wakes all waiters. It can be called again to complete what was left when memory ran out.
local function finish(self)
  self.over = true
  local waiters = self.waiters
  for i = 1, #waiters do
    waiters[i].done = true
    if waiters[i].cond then waiters[i].cond:signal() end
  end
  for i = #waiters, 1, -1 do waiters[i] = nil end
  for i = 1, #self.nodes do self.nodes[i]:close() end
  if self.news then self.news:signal() end
end

local function fail(self, err)
  if self.over then return end
  self.failed = err
  finish(self)
end

-- Gives the session to one waiter with matching settings. The others connect to the leader.
local function succeed(self, node, channel, members)
  self.cluster:found(node.name)
  if members then self.cluster:learn(members) end
  local user
  for _, waiter in ipairs(self.waiters) do
    waiter.leader = node.name
    if not user and outcome.suits(self, waiter) then user = waiter end
  end
  if user then user.channel = channel else channel:close() end
  finish(self)
end

-- ---- nodes ----

-- Returns the node that has the same address to dial, under another name.
local function find_twin(self, node)
  for _, each in ipairs(self.nodes) do
    if each.address == node.address then return each end
  end
end

-- Adds a node to ask. Returns nil if there are too many.
local function add(self, name, role, leads)
  if #self.nodes >= lists.ASKED then return nil end
  local node = nodes.new(self.settings, name, role, leads)
  local twin = node.address ~= name and node.address and find_twin(self, node)
  if twin then return twin end
  self.nodes[#self.nodes + 1], self.known[name] = node, node
  return node
end

--- Adds nodes that the user, a store or another node has named, up to a limit.
-- @tparam table list of address, role
-- @tparam[opt] string leader name of the leader, if known
function Search:learn(list, leader)
  for i = 1, #list do
    local name, role = list[i].address, list[i].role
    local node = self.known[name] or add(self, name, role, name == leader)
    if not node then return end
    if node.role ~= role then node:take_role(role) end
  end
end

--- Is there only one node to ask, which the user has given as a single address?
-- @treturn boolean
function Search:is_lone()
  return self.cluster.lone and #self.nodes == 1
end

-- Does the policy refuse a named leader, while every node that may be dialled has been asked in
-- vain?
local function is_refused(self)
  if not self.refusal or self.in_flight > 0 then return false end
  for _, node in ipairs(self.nodes) do
    if not node.refused and node.tries == 0 then return false end
  end
  return true
end

-- Asks the node that was named as the leader. A name that is not a valid address counts as the
-- failure of the node that gave it.
local function follow(self, node, hint, failed)
  local valid, reason = member.address(hint)
  if not valid then
    node:say("it names no leader that could be dialled: " .. reason)
    return
  end
  local named = self.known[hint] or add(self, hint, nil, false)
  if not named then return end
  if named.refused and named.refused.kind == "policy" then self.refusal = named.refused end
  named:hint(named == node and not failed)
end

-- ---- probes ----

-- A node that leads but refuses a request will go on refusing. A single node that has never
-- answered is given up at once, unless a caller allows it more time than it had.
local function is_final(self, node, err, deadline)
  if err.kind == "sql" or err.kind == "value" then return true end
  return self:is_lone() and not node.has_answered and node.patience == self.patience
    and self.loop.now() < deadline
end

-- Ends the search because the leader has refused the request. Waiters with other settings, which it
-- may accept, are told who leads.
local function refuse(self, node, err)
  for _, waiter in ipairs(self.waiters) do
    if err.kind == "sql" and not outcome.suits(self, waiter) then waiter.leader = node.name end
  end
  fail(self, err)
end

local function note(self, node, deadline, err, hint)
  local now = self.loop.now()
  local named = self.known[hint]
  node:note(now, err, hint, named and named.tries > 0 and not named.busy and not named.answers)
  self.next_start = now
  self.cluster:forget(node.name)
  if hint and hint ~= "" then follow(self, node, hint, err ~= nil) end
  if err and is_final(self, node, err, deadline) then
    refuse(self, node, err)
  elseif is_refused(self) then
    fail(self, self.refusal)
  end
end

local function probe(self, node, deadline)
  if self.over then return end -- the search has ended before this coroutine began
  local channel, told, hint = node:ask(self, deadline)
  self.in_flight, self.own_probe = self.in_flight - 1, false
  if self.over then
    if channel then channel:close() end
  elseif channel then
    succeed(self, node, channel, told)
  else
    note(self, node, deadline, told, hint)
  end
end

-- Runs a function in a coroutine of its own. If it raises, every caller gets the error.
local function run_beside(self, start, fn, node, deadline)
  start(function()
    local ok, err = coroutines.pcall(fn, self, node, deadline)
    if not ok then
      if not self.over then self.has_raised, self.raised = true, err end
      finish(self)
    end
    if self.news then self.news:signal() end
  end)
end

-- The driver itself asks a single node, which saves a coroutine.
local function start(self, node, now)
  node:begin(now, self.patience)
  self.in_flight, self.next_start = self.in_flight + 1, now + STAGGER
  if self.loop.start and #self.nodes > 1 then
    return run_beside(self, self.loop.start, probe, node, self.deadline)
  end
  self.own_probe = node
  probe(self, node, self.driver.deadline)
end

-- ---- the whole ----

-- Waits for a request to end. If none is in progress, there is only the time to wait for.
local function wait_for_news(self, now, wake)
  if self.in_flight == 0 then return loops.pause(self.loop, wake - now) end
  self.news = self.news or loops.cond(self.loop)
  local _, kind, reason = self.news:wait(wake)
  return kind == "misuse" and reason
end

local function rest(self, now)
  local wake = nodes.next_due(self.nodes)
  if wake == math.huge and self.in_flight == 0 then -- no node may be dialled
    return fail(self, self.nodes[1].refused)
  end
  if wake < self.next_start then wake = self.next_start end
  if self.in_flight >= PROBES then wake = math.huge end
  wake = math.min(wake, self.driver.deadline)
  if wake <= now then return end
  local broken = wait_for_news(self, now, wake)
  if broken then errors.misuse(broken) end
end

local function prepare(self)
  local list, leader, unread = self.cluster:known_nodes(self.settings)
  self.prepared = true
  self:learn(list, leader)
  if #self.nodes == 0 then fail(self, unread or outcome.no_nodes()) end
end

-- Runs the search until it is over or the driver's deadline has passed.
local function drive(self)
  if not self.prepared then prepare(self) end
  while not self.over do
    local now = self.loop.now()
    if now >= self.driver.deadline then return end
    local may_start = self.in_flight < PROBES and now >= self.next_start
    local node = may_start and nodes.first_due(self.nodes, now)
    if node then start(self, node, now) else rest(self, now) end
  end
end

local function drive_to_the_end(self)
  drive(self)
  fail(self, outcome.of(self))
end

-- ---- those who wait ----

-- Gives up the request that this driver was making. The next driver repeats it.
local function stop_driving(self)
  local node = self.own_probe
  self.driver = false
  if not node then return end
  self.in_flight, self.own_probe = self.in_flight - 1, false
  node:close()
end

-- Ends a wait early: the search goes on for the others, and one of them drives it.
local function leave(waiter)
  local self = waiter.search
  if self.driver == waiter then stop_driving(self) end
  if waiter.channel then waiter.channel:close() end
  for i, each in ipairs(self.waiters) do
    if each == waiter then table.remove(self.waiters, i) end
  end
  if self.over then return finish(self) end
  local next_one = self.waiters[1]
  if not next_one then return fail(self, outcome.of(self)) end
  if not self.driver then next_one.cond:signal() end
end

local function wait(waiter)
  local self = waiter.search
  while not waiter.done and self.loop.now() < waiter.deadline do
    if self.driver then
      waiter.cond = waiter.cond or loops.cond(self.loop)
      local _, kind, reason = waiter.cond:wait(waiter.deadline)
      if kind == "misuse" then errors.misuse(reason) end
    elseif self.loop.outlive then
      self.driver = self
      run_beside(self, self.loop.outlive, drive_to_the_end)
    else
      self.driver, self.home = waiter, self.loop.home and self.loop.home()
      drive(self)
      self.driver = false
    end
  end
end

--- Ends the search if its driver will never go on, because its cqueues controller was closed.
function Search:end_if_lost()
  local home = self.driver and self.home
  if home and self.loop.is_over(home) then fail(self, outcome.of(self)) end
end

--- Waits for the result of the search. Runs the search if no other caller does.
-- @tparam number deadline in terms of the loop's now()
-- @tparam table settings of the caller
-- @tparam boolean opens open a session with the database?
-- @treturn table|nil a channel to the leader, with a session if `opens`
-- @treturn string|nil the leader's name
-- @treturn table|nil the error, if there is neither
function Search:join(deadline, settings, opens)
  local waiter = {
    search = self,
    cond = false, -- signalled when the search has ended, or when it needs a new driver
    deadline = deadline,
    settings = settings,
    opens = opens,
    done = false,
    channel = nil,
    leader = nil,
  }
  self.waiters[#self.waiters + 1] = waiter
  self.deadline = math.max(self.deadline, deadline)
  self.patience = math.max(self.patience, settings.connect_timeout)
  local ok, raised = coroutines.pcall(cleanup.on_close, leave, wait, waiter)
  if not ok then
    leave(waiter)
    error(raised, 0)
  end
  if not waiter.done then
    local err = outcome.of(self)
    leave(waiter)
    return nil, nil, err
  end
  if self.has_raised then error(self.raised, 0) end
  if waiter.leader then return waiter.channel, waiter.leader end
  return nil, nil, self.failed
end

return searches
