--- The handshake that opens a database on a node. The protocol version, LEADER, CLIENT and OPEN are
-- sent in one write, so it takes one round trip. CLUSTER and the question for the cluster id may
-- be added, to learn the addresses of the other nodes and to recognize another cluster.
-- @module dqlite.protocol.handshake

local channels = require "dqlite.protocol.channel"
local errors = require "dqlite.error"
local loops = require "dqlite.loop"
local requests = require "dqlite.protocol.requests"
local routes = require "dqlite.protocol.routes"

local math = math

local handshake = {}

local MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.02, 0.5

local function no_leader(channel)
  return errors.new {
    kind = "no_leader",
    message = "the node has no known leader",
    address = channel.address,
    fatal = true,
    retryable = true,
  }
end

local function other_leader(channel, leader)
  local shown = errors.visible(leader)
  return errors.new {
    kind = "not_leader",
    message = "the leader is " .. shown,
    leader = shown,
    address = channel.address,
    fatal = true,
    retryable = true,
  }
end

--- A query that returns a row if the database exists. OPEN never fails for a missing database: it
-- creates an empty one in the server's memory (docs/internals/protocol.md, OPEN). So a database
-- counts as missing if it has no tables other than SQLite's own.
handshake.EXISTS = "SELECT 1 FROM sqlite_schema"
  .. [[ WHERE name NOT LIKE 'sqlite\_%' ESCAPE '\' LIMIT 1]]
local TABLES = { sql = handshake.EXISTS }

--- Returns the error message for a database that does not exist or has no tables.
-- @tparam string database
-- @treturn string
function handshake.missing(database)
  return ("there is no database %s, or it has no tables"):format(errors.visible(database))
end

local function find_tables(channel, settings, deadline)
  local found, err = requests.message(channel, deadline)
  if not found then return nil, err end
  if found.rows[1] then return true end
  return nil, errors.new {
    kind = "sql",
    code = 14,
    name = "SQLITE_CANTOPEN",
    message = handshake.missing(settings.database),
    address = channel.address,
  }
end

local function read_responses(channel, settings, connect_deadline, deadline, wants_members)
  local leader, err = requests.read_leader(channel, connect_deadline)
  if not leader then return nil, err end
  if leader == "" then return nil, no_leader(channel), "" end
  if not (settings.direct or routes.is_self(channel, settings, leader)) then
    return nil, other_leader(channel, leader), leader
  end
  channel:set_leader_name(leader)
  local ok, wrong = requests.read_generation(channel, deadline)
  if ok then ok, wrong = channel:reply(deadline) end -- the response to OPEN
  if not ok then return nil, wrong end
  if channel.core:database() ~= 0 then
    return nil, channel:fail("protocol", "the server gave the database an id other than 0")
  end
  local members, failed
  if wants_members then
    members, failed = requests.read_nodes(channel, deadline)
    if not members and failed.fatal then return nil, failed end -- the list is optional
    ok, failed = requests.read_cluster_id(channel, deadline)
    if ok == nil then return nil, failed end
  end
  if not settings.create then
    ok, failed = find_tables(channel, settings, deadline)
    if not ok then return nil, failed end
  end
  return true, members
end

--- Connects and opens the database if the node is the leader. Otherwise the channel is closed.
-- @tparam table channel not dialled yet
-- @tparam table settings from dqlite.config.options
-- @tparam number deadline on the loop's clock
-- @tparam[opt] boolean wants_members also ask for the nodes of the cluster
-- @tparam[opt] number connect_timeout seconds to connect and get the response to LEADER; default:
-- the setting `connect_timeout`
-- @treturn true|nil
-- @treturn table|nil on failure, the error, such as "no_leader" or "not_leader"; on success, the
-- cluster's nodes if they were requested and received
-- @treturn string|nil the leader's address, as the node names it; "" if it knows none
function handshake.open(channel, settings, deadline, wants_members, connect_timeout)
  connect_timeout = connect_timeout or settings.connect_timeout
  local connect_deadline = math.min(deadline, channel.loop.now() + connect_timeout)
  local queued, _, reason = channel.core:open(settings.database, wants_members)
  if not queued then
    return nil, errors.new { kind = "value", message = errors.visible(reason) }
  end
  if wants_members then requests.ask_cluster_id(channel) end
  if not settings.create then requests.send(channel, "QUERY_SQL", TABLES) end
  local ok, err_or_members = channel:dial(connect_deadline)
  local leader
  if ok then
    ok, err_or_members, leader =
      read_responses(channel, settings, connect_deadline, deadline, wants_members)
  end
  if not ok then channel:close() end
  return ok, err_or_members, leader
end

local function attempt(loop, address, settings, deadline)
  local channel, err = channels.new(loop, address, settings)
  if not channel then return nil, err end
  local ok, failed = handshake.open(channel, settings, deadline)
  if ok then return channel end
  return nil, failed
end

--- Opens a database on one given node, without following it to the leader. While the node knows no
-- leader, as during an election, the handshake is retried until the deadline.
-- @tparam string address as in dqlite.connect
-- @tparam table settings from dqlite.config.options
-- @tparam[opt] number deadline on the loop's clock; default: `settings.timeout` from now
-- @treturn table|nil an open channel
-- @treturn table|nil the error
function handshake.direct(address, settings, deadline)
  local loop = channels.loop(settings)
  deadline = deadline or loop.now() + settings.timeout
  local pause, previous = MIN_BACKOFF_SECONDS, nil
  while true do
    local channel, err = attempt(loop, address, settings, deadline)
    if channel then return channel, err end
    -- An attempt that the deadline has cut short says nothing new about the node.
    if err.kind ~= "no_leader" then return nil, loop.now() >= deadline and previous or err end
    previous, pause = err, math.min(pause * 2, MAX_BACKOFF_SECONDS)
    if not loops.back_off(loop, pause, deadline) then return nil, err end
  end
end

return handshake
