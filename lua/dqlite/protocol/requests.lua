--- Administrative requests to one node: leader, membership, metadata and database dumps. They need
-- a channel, but no open database.
-- @module dqlite.protocol.requests

local addresses = require "dqlite.util.address"
local core = require "dqlite.core"
local database_files = require "dqlite.util.database_files"
local errors = require "dqlite.error"
local extensions = require "dqlite.core".extensions
local node_list = require "dqlite.util.node_list"
local routes = require "dqlite.protocol.routes"

local ipairs, pairs, setmetatable, table = ipairs, pairs, setmetatable, table
local collectgarbage, math, tonumber = collectgarbage, math, tonumber

local requests = {}

local WRITE = { write = true }

local ROLES = { [0] = "voter", "standby", "spare" }

-- ---- sending requests and reading responses ----

--- Queues a request. It is sent when the next reply is read.
-- @tparam table channel from dqlite.protocol.channel
-- @tparam string name of a request in dqlite.wire
-- @tparam table fields
-- @treturn true|nil
-- @treturn table|nil an error of kind "value" if the request cannot be sent
function requests.send(channel, name, fields)
  local sent, _, reason = channel.core:send(name, fields)
  if sent then return true end
  return nil, errors.new { kind = "value", message = errors.visible(reason) }
end

--- Waits for a reply.
-- @tparam table channel
-- @tparam number deadline on the loop's clock
-- @tparam[opt] table about `{ write = true }` if a lost response makes the outcome ambiguous
-- @treturn table|nil the message
-- @treturn table|nil the error; a FAILURE is returned as an error, too
function requests.message(channel, deadline, about)
  local name, err = channel:reply(deadline, about)
  if not name then return nil, err end
  local message, kind, reason = channel.core:message()
  if not message then return nil, channel:fail(kind, reason, about) end
  return message
end

--- Sends a request and waits for its response.
-- @return as requests.message
function requests.request(channel, name, fields, deadline, about)
  local sent, err = requests.send(channel, name, fields)
  if not sent then return nil, err end
  return requests.message(channel, deadline, about)
end

-- Adds a hint to the error: a server that expects TLS closes a plaintext connection at its first
-- request.
local function with_tls_hint(channel, err)
  if channel.tls or err.message ~= "the server closed the connection" then return err end
  local message, cause = errors.caused_by("expects_tls", err.message .. " immediately",
    ": does it expect TLS (the tls option)? If not, see its log")
  return errors.with(err, { message = message, cause = cause })
end

--- Reads the response to LEADER. An address with id 0 is malformed. An id without an address comes
-- from a node that knows no leader (docs/internals/server-hazards.md, Leaders).
-- @tparam table channel
-- @tparam number deadline on the loop's clock
-- @treturn string|nil the leader's address; "" if the node knows none
-- @treturn table|string the error; or the leader's id
function requests.read_leader(channel, deadline)
  local sent_at = channel.loop.now()
  local name, err = channel:reply(deadline)
  if not name then return nil, with_tls_hint(channel, err) end
  channel:note_round_trip(sent_at)
  local address, id = channel.core:leader()
  if address == "" or id ~= "0" then return address, id end
  return nil, channel:fail("protocol", "the server reported a leader without an id")
end

--- Waits for the response to CLUSTER.
-- @tparam table channel
-- @tparam number deadline on the loop's clock
-- @treturn table|nil list of id, address, role
-- @treturn table|nil the error
function requests.read_nodes(channel, deadline)
  local cluster, err = requests.message(channel, deadline)
  if not cluster then return nil, err end
  local list = {}
  for i, each in ipairs(cluster.servers) do
    list[i] = { id = each.id, address = each.address, role = ROLES[each.role] }
  end
  return list
end

-- ---- a node's identity (dqlite.leader.identity) ----

-- The CLIENT requests that ask a guarded node for an id. To any other, it responds with the
-- heartbeat interval plus its generation. Other nodes send just that interval.
local ASK_CLUSTER_ID, ASK_NODE_ID = { id = extensions.ASK_CLUSTER }, { id = extensions.ASK_ID }
local HEARTBEAT_MS, MIN_CLUSTER_ID = extensions.HEARTBEAT_MS, extensions.CLUSTER_ID_BIT
local NO_FIELDS, ASK_GENERATION, WITH_ROLES = {}, { id = "0" }, { format = 1 }

--- Queues the requests of `identity`.
function requests.ask_identity(channel)
  requests.send(channel, "LEADER", NO_FIELDS)
  requests.send(channel, "CLUSTER", WITH_ROLES)
  requests.send(channel, "CLIENT", ASK_GENERATION)
  requests.send(channel, "CLIENT", ASK_CLUSTER_ID)
  requests.send(channel, "CLIENT", ASK_NODE_ID)
end

-- Reads the responses to the three CLIENT requests. A machine that runs no node yet refuses them.
local function read_ids(channel, deadline, theirs)
  local answers = {}
  for i = 1, 3 do
    local welcome, err = requests.message(channel, deadline)
    if not welcome and err.fatal then return nil, err end
    answers[i] = welcome and welcome.heartbeat
  end
  local heartbeat, cluster_id, id = answers[1], answers[2], answers[3]
  theirs.is_guarded = channel.core:is_guarded()
  theirs.cluster_id = tonumber(cluster_id or 0) >= MIN_CLUSTER_ID and addresses.id(cluster_id)
  if not heartbeat then return true end
  theirs.generation = theirs.is_guarded and math.max(tonumber(heartbeat) - HEARTBEAT_MS, 0) or 0
  theirs.id = theirs.is_guarded and id and id ~= heartbeat and addresses.id(id)
  return true
end

-- A node is the leader if its id is the leader's. Without an id, only its address can tell.
local function set_leader(channel, settings, theirs, leader, leader_id)
  theirs.leader = leader ~= "" and leader
  theirs.leads = theirs.leader
    and (theirs.id == leader_id or not theirs.id and routes.is_self(channel, settings, leader))
  channel:set_identity(theirs)
  return theirs
end

--- Reads the responses to `ask_identity`, see `identity`.
function requests.read_identity(channel, deadline, settings)
  local leader, leader_id = requests.read_leader(channel, deadline)
  if not leader then return nil, leader_id end
  local members, unlisted = requests.read_nodes(channel, deadline)
  if not members and unlisted.fatal then return nil, unlisted end
  local theirs = { name = channel.name, members = members or {}, round_trip = channel.round_trip }
  local is_complete, err = read_ids(channel, deadline, theirs)
  if not is_complete then return nil, err end
  local itself = theirs.id and node_list.find_id(theirs.members, theirs.id)
  theirs.address = itself and itself.address
  theirs.is_forwarded = itself and not routes.is_at(channel, settings, itself.address)
  return set_leader(channel, settings, theirs, leader, leader_id)
end

--- Asks a node who it is, in one round trip, and records that in the channel.
-- @tparam table channel
-- @tparam number deadline on the loop's clock
-- @tparam table settings from dqlite.config.options
-- @treturn table|nil its identity
-- @treturn table|nil the error
function requests.identity(channel, deadline, settings)
  requests.ask_identity(channel)
  return requests.read_identity(channel, deadline, settings)
end

--- Like `identity`, but asks only for the leader if the node has already reported its members.
function requests.update_identity(channel, deadline, settings)
  local theirs = channel.identity
  if not (theirs and node_list.is_cluster(theirs.members)) then
    return requests.identity(channel, deadline, settings)
  end
  requests.send(channel, "LEADER", NO_FIELDS)
  local leader, leader_id = requests.read_leader(channel, deadline)
  if not leader then return nil, leader_id end
  return set_leader(channel, settings, theirs, leader, leader_id)
end

-- ---- leader, membership and node metadata ----

--- Returns the node that this node believes to be the leader.
-- @tparam table channel
-- @tparam number deadline on the loop's clock
-- @treturn table|nil id, address
-- @treturn table|nil the error; "no_leader" if it knows none
function requests.leader(channel, deadline)
  requests.send(channel, "LEADER", {})
  local leader, id = requests.read_leader(channel, deadline)
  if not leader then return nil, id end
  if leader ~= "" then return { id = id, address = leader } end
  return nil, errors.new {
    kind = "no_leader",
    message = "the node has no known leader",
    address = channel.address,
    retryable = true,
  }
end

--- Returns the nodes of the cluster that this node knows.
-- @treturn table|nil list of id, address, role
-- @treturn table|nil the error
function requests.nodes(channel, deadline)
  requests.send(channel, "CLUSTER", { format = 1 })
  return requests.read_nodes(channel, deadline)
end

--- Returns the node's failure domain and weight. Needs libdqlite 1.5 or newer.
-- @treturn table|nil failure_domain, weight
-- @treturn table|nil the error
function requests.describe(channel, deadline)
  local metadata, err = requests.request(channel, "DESCRIBE", { format = 0 }, deadline)
  if not metadata then return nil, err end
  return { failure_domain = metadata.failure_domain, weight = metadata.weight }
end

--- Sets the node's weight. The node forgets it when it stops.
-- @tparam table channel
-- @tparam number deadline
-- @tparam number weight
-- @treturn true|nil
-- @treturn table|nil the error
function requests.set_weight(channel, deadline, weight)
  return requests.change(channel, deadline, "WEIGHT", { weight = weight })
end

--- Sends a request that changes something and is answered with EMPTY.
-- @treturn true|nil
-- @treturn table|nil the error; `ambiguous` if the response was lost
function requests.change(channel, deadline, name, fields)
  local sent, refused = requests.send(channel, name, fields)
  if not sent then return nil, refused end
  local answer, err = channel:reply(deadline, WRITE)
  if not answer then return nil, err end
  return true
end

-- ---- downloading a database (DUMP) ----

local WAL_SUFFIX = "-wal"

-- The collectors of Lua 5.1 and LuaJIT take only one small step for a string, however large it is.
local COLLECTS_LATE = _VERSION == "Lua 5.1"

-- An in-memory stand-in for core.new_file. `receive` needs only the method `write`.
local MemoryFile = {}
MemoryFile.__index = MemoryFile

local function new_memory_file()
  return setmetatable({}, MemoryFile)
end

function MemoryFile:write(bytes)
  self[#self + 1] = bytes
  return true
end

local function not_written(path, reason)
  return nil, errors.new {
    kind = "value",
    message = ("'%s' was not written: %s"):format(errors.visible(path), errors.visible(reason)),
  }
end

-- Writes the files in a DUMP response as their bytes arrive. The timeout restarts for each part.
local function receive(channel, deadline, files, max_size, path, progress)
  local timeout, total, current = deadline - channel.loop.now(), 0, nil
  repeat
    local reply, last = channel:reply(channel.loop.now() + timeout)
    if not reply then return nil, last end
    local bytes, new_file_name = channel.core:part()
    current, total = new_file_name or current, total + #bytes
    if not files[current] then
      return nil, channel:fail("protocol", "the server sent a file from another database")
    elseif total > max_size then
      return nil, channel:fail("protocol",
        ("the database is larger than max_size, %d bytes"):format(max_size))
    end
    local written, _, reason = files[current]:write(bytes)
    if not written then return not_written(path, reason) end
    if path and COLLECTS_LATE then collectgarbage("step", math.ceil(#bytes / 1024)) end
    if progress then progress(total) end
  until last
  return true
end

-- Merges the WAL into the database file, which then replaces any older file at `path`. Returns its
-- size.
local function finish(main, wal, path, hooks)
  local size, _, reason = main:merge(wal)
  local done = size
  if size == 0 then done, reason = false, "there is no such database" end
  if done and hooks.verify then
    reason = hooks.verify(main:descriptor())
    done = not reason
  end
  local stored = done and hooks.store and hooks.store(main:descriptor())
  if stored then return stored end
  if done then done, reason = database_files.make_room(path) end
  if done then done, _, reason = main:finish() end
  if done then return size end
  return not_written(path, reason)
end

local function dump_to(path, channel, deadline, database, max_size, hooks)
  local main, _, reason = core.new_file(path)
  if not main then return not_written(path, reason) end
  local wal
  wal, _, reason = core.new_file(path)
  if not wal then
    main:discard()
    return not_written(path, reason)
  end
  local files = { [database] = main, [database .. WAL_SUFFIX] = wal }
  local size, err = receive(channel, deadline, files, max_size, path, hooks.progress)
  if size then size, err = finish(main, wal, path, hooks) end
  main:discard()
  wal:discard()
  return size and { [database] = size }, err
end

--- Downloads a database file and its WAL (empty since about libdqlite 1.15). Both arrive in one
-- message (docs/internals/protocol.md 2.10). With a path, the message is streamed to disk instead
-- of being held in memory.
-- @tparam table channel
-- @tparam number deadline for the first part of the response; each later part gets the same timeout
-- @tparam string database
-- @tparam number max_size largest total size of the files in bytes
-- @tparam[opt] string path where to write the database, with its WAL merged in
-- @tparam[opt] table hooks used only with `path`. `progress(bytes)` reports the bytes received so
-- far. `verify(fd)` runs before the new file replaces an older one, and returns a reason to reject
-- it, or nil. `store(fd)` may then write `path` itself, and returns the size if it has
-- @treturn table|nil file name -> contents; with `path`, `{ [database] = size }`
-- @treturn table|nil the error
function requests.dump(channel, deadline, database, max_size, path, hooks)
  channel.core:split_files()
  local sent, refused = requests.send(channel, "DUMP", { database = database })
  if not sent then return nil, refused end
  if path then return dump_to(path, channel, deadline, database, max_size, hooks or {}) end
  local files = { [database] = new_memory_file(), [database .. WAL_SUFFIX] = new_memory_file() }
  local done, err = receive(channel, deadline, files, max_size)
  if not done then return nil, err end
  for name, parts in pairs(files) do files[name] = table.concat(parts) end
  return files
end

return requests
