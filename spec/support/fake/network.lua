--- Carries the bytes of fake nodes (spec.support.fake) on a virtual loop.
--
--    local net = network.new(world, rates)   -- gives world.loop its connect
--    net.nodes["10.0.0.1:9001"] = fake.server()
--
-- Everything takes a random time of at most `net.latency` seconds. An address without a node
-- refuses connections, and one in `net.deaf` drops them. `rates` has the probabilities that any
-- other attempt fails like that ("refuse", "hang"), and that a connection is "cut" later.
--
-- `net.open` counts the streams that the client has not closed, and `net.live` those that neither
-- side has closed.
local network = {}

-- ---- streams ----

local Stream = {}
Stream.__index = Stream

local OVER = "the deadline has passed"
local CUT = "the server closed the connection"
local SLOW_SENDS = 0.05 -- probability of a slow send

local function latency(self)
  return self.world.random:number() * self.network.latency
end

-- Called at the end of every wait: after an interrupt, another coroutine may use the stream.
local function park(self, deadline)
  local before = self.interrupts
  local woken, kind, reason = self.world:park(self.wait, deadline)
  if self.interrupts ~= before then return nil, "closed", self.interruption end
  return woken, kind, reason
end

-- Answers arrive in the order of their requests.
local function deliver(self)
  self.due = self.due + 1
  self.world:wake(self.wait, true)
end

--- For the node: sends frames on their way.
function Stream:respond(frames)
  for _, bytes in ipairs(frames) do
    self.queued = self.queued + 1
    self.incoming[self.queued] = bytes
    if bytes == "close" then self.network:lose(self) end
  end
end

local function expect(self, count)
  local arrival = self.network.arrival
  for i = self.queued - count + 1, self.queued do
    self.last_due = math.max(self.last_due,
      arrival and arrival(self, self.incoming[i]) or self.world.time + latency(self))
    self.world:after(self.last_due - self.world.time, function() deliver(self) end)
  end
end

local function take(self, session)
  self.due, self.taken = self.due - 1, self.taken + 1
  local bytes = self.incoming[self.taken]
  self.incoming[self.taken] = nil
  if bytes == "close" then return nil, "closed", CUT end
  session:feed(bytes)
  return true
end

--- Feeds the next frame to the session.
function Stream:recv(session, deadline)
  while not self.is_closed do
    if self.due > 0 then return take(self, session) end
    if self.is_cut then return nil, "closed", CUT end
    if self.world.time >= deadline then return nil, "timeout", OVER end
    local woken, kind, reason = park(self, deadline)
    if not woken and kind ~= "timeout" then return nil, kind, reason end
  end
  return nil, "closed", self.interruption
end

--- Sends what is pending, sometimes after a wait.
function Stream:send(session, deadline)
  if self.world.random:chance(SLOW_SENDS) then
    local later = self.world.time + latency(self)
    local woken, kind, reason = park(self, math.min(later, deadline))
    if not woken and kind ~= "timeout" then return nil, kind, reason end
  end
  if self.is_closed then return nil, "closed", self.interruption end
  if self.is_cut then return nil, "closed", CUT end
  if self.world.time >= deadline then return nil, "timeout", OVER end
  local before = self.queued
  self.source:receive(self, session:take())
  expect(self, self.queued - before)
  return true
end

function Stream:alive()
  return not self.is_closed and not self.is_cut and self.due == 0
end

function Stream:peer()
  return self.address
end

--- Interrupts the coroutine that waits here; it continues in a later step.
function Stream:interrupt(reason)
  self.interrupts, self.interruption = self.interrupts + 1, reason
  self.world:detach(self.wait, true)
end

function Stream:close()
  if self.is_closed then return end
  self.is_closed = true
  self.world:note(("%d is closed"):format(self.number))
  self.network.streams[self], self.network.open = nil, self.network.open - 1
  self.network:lose(self)
  self:interrupt "the connection was closed by another coroutine"
end

--- Closes the connection from the server's side.
function Stream:cut()
  if self.is_cut or self.is_closed then return end
  self.is_cut = true
  self.world:wake(self.wait, true)
end

-- ---- connecting ----

local Network = {}
Network.__index = Network

local function new_stream(self, address)
  self.dials, self.open, self.live = self.dials + 1, self.open + 1, self.live + 1
  local stream = setmetatable({
    world = self.world,
    network = self,
    address = address,
    number = self.dials,
    source = nil, -- the node, once it has accepted the connection
    wait = self.world:wait(),
    incoming = {}, -- frames by number
    queued = 0, -- frames that the node has sent
    due = 0, -- frames that have arrived, and were not taken yet
    taken = 0, -- frames that the client has received
    last_due = 0, -- when the last frame under way arrives
    interrupts = 0,
    interruption = nil,
    is_cut = false,
    is_closed = false,
    is_lost = false, -- whether either side has closed it
  }, Stream)
  self.streams[stream] = true
  return stream
end

--- Draws whether a fault occurs now.
function Network:happens(fault)
  return not self.healed and self.world.random:chance(self.rates[fault] or 0)
end

local function verdict_on(self, address)
  if self.deaf[address] then return "hang" end
  if not self.nodes[address] and not self.any or self:happens "refuse" then return "refuse" end
  return self:happens "hang" and "hang" or "accept"
end

local function cut_later(self, stream)
  self.world:after(self.world.random:number() * self.span, function()
    if stream.is_closed then return end
    self.world:note(("%d is cut"):format(stream.number))
    self:lose(stream)
    stream:cut()
  end)
end

--- Connects a stream to its node.
function Network:accept(stream)
  stream.source = self.nodes[stream.address] or self.any(stream)
  stream.source:accept(stream)
  self.accepted[stream.address] = (self.accepted[stream.address] or 0) + 1
  if self:happens "cut" then cut_later(self, stream) end
end

local function connect(self, address, deadline, hold)
  local world, stream, verdict = self.world, new_stream(self, address), verdict_on(self, address)
  world:note(("dial %d: %s"):format(stream.number, verdict))
  if hold then hold(stream) end
  stream.wait = world:wait(function() stream:close() end)
  local at = verdict == "hang" and deadline or math.min(deadline, world.time + latency(stream))
  local _, kind, reason = park(stream, at)
  stream.wait = world:wait()
  if kind == "timeout" and verdict == "accept" and world.time < deadline then
    self:accept(stream)
    return stream
  end
  stream:close()
  if kind ~= "timeout" then return nil, kind, reason end
  if verdict == "refuse" then return nil, "connect", "connection refused" end
  return nil, "timeout", "no response in time"
end

--- Records that one side has closed a stream.
function Network:lose(stream)
  if stream.is_lost then return end
  stream.is_lost, self.live = true, self.live - 1
  if stream.on_lost then stream.on_lost() end
end

--- Counts the streams to an address that the client has not closed.
function Network:open_to(address)
  local count = 0
  for stream in pairs(self.streams) do
    if stream.address == address then count = count + 1 end
  end
  return count
end

--- Ends all random faults.
function Network:heal()
  self.world:note "the server is well again"
  self.healed, self.latency = true, 0.001
end

--- Makes a network, to which the world's loop connects.
-- @tparam table world of virtual_loop
-- @tparam[opt] table rates probabilities by fault
function network.new(world, rates)
  local self = setmetatable({
    world = world,
    nodes = {}, -- by address
    any = nil, -- a function of a stream that returns the node for any other address
    arrival = nil, -- a function of a stream and a frame that returns when that frame arrives
    deaf = {}, -- addresses, as keys
    rates = rates or {},
    latency = 0.005, -- seconds, at most
    span = 0.2, -- seconds after which a connection is cut at most
    healed = false,
    streams = setmetatable({}, { __mode = "k" }), -- the open ones, as keys
    open = 0,
    live = 0,
    dials = 0,
    accepted = {}, -- numbers of connections, by address
  }, Network)
  function world.loop.connect(address, deadline, hold)
    return connect(self, address, deadline, hold)
  end
  return self
end

return network
