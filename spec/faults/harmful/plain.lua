--- A client that refuses nothing, for a single guarded node in a process of its own.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local eventually = require "spec.support.eventually"
local session = require "dqlite.session"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"
local wire = require "dqlite.wire"

local plain = {}

--- Opens a database. Raises if the node is not guarded.
-- @tparam table server a node
-- @tparam[opt="test"] string database
-- @treturn table a raw session
function plain.open(server, database)
  local raw = assert(session.connect(server.address, { timeout = watchdog.SECONDS }))
  assert(raw:request("CLIENT", { id = core.extensions.ASK_CLUSTER }))
  assert(raw:request("OPEN", { database = database or "test" }))
  assert(raw.channel.core:is_guarded(), "the node is not guarded")
  return raw
end

--- Returns the last message of an answer, which may be a FAILURE.
function plain.request(raw, name, fields)
  assert(raw:send(name, fields))
  local message
  repeat message = assert(raw:receive()) until message.last
  return message
end

--- Sends a query whose answer is not awaited, and lets the node begin with it.
function plain.begin(raw, sql)
  local channel = raw.channel
  assert(raw:send("QUERY_SQL", { sql = sql }))
  assert(channel.stream:send(channel.core, channel.loop.now() + watchdog.SECONDS))
  core.sleep(0.05)
end

local function prepared(way)
  return function(raw, sql)
    local statement = plain.request(raw, "PREPARE", { sql = sql })
    return statement.stmt and plain.request(raw, way, { stmt = statement.stmt }) or statement
  end
end

function plain.execute(raw, sql)
  return plain.request(raw, "EXEC_SQL", { sql = sql })
end

function plain.query(raw, sql)
  return plain.request(raw, "QUERY_SQL", { sql = sql })
end

--- All ways to run a statement
plain.ways = { plain.execute, plain.query, prepared "EXEC", prepared "QUERY" }

--- Sends bytes on a new connection, which the node may not answer as a server does.
-- @tparam table server a node
-- @tparam string|{string,...} bytes without the handshake; or pieces that begin with it, and are
-- sent with pauses between them
-- @int[opt] wanted how many answers to wait for. Left out, the client closes its half of the
-- connection, and waits until the node does, too
-- @treturn {table,...} the answers, also if the node closes the connection before
-- @treturn boolean has it?
-- @treturn string the answers as they came
function plain.talk(server, bytes, wanted)
  local socket, decoder = uv.new_tcp(), wire.decoder "response"
  local answers, is_closed, received = {}, false, ""
  local host, port = server.address:match "^(.*):(%d+)$"
  socket:connect(host, tonumber(port), function(err)
    assert(not err, err)
    socket:nodelay(true)
    for i, piece in ipairs(type(bytes) == "table" and bytes or { wire.HANDSHAKE .. bytes }) do
      if i > 1 then uv.sleep(1) end
      socket:write(piece)
    end
    if not wanted then socket:shutdown() end
    socket:read_start(function(_, chunk)
      is_closed = not chunk
      if not chunk then return end
      received = received .. chunk
      decoder:feed(chunk)
      for message in function() return decoder:next() end do answers[#answers + 1] = message end
    end)
  end)
  eventually("the node answers", function()
    uv.run "nowait"
    return is_closed or wanted and #answers >= wanted
  end)
  socket:close()
  uv.run "nowait"
  return answers, is_closed, received
end

--- Starts a node before each test. `take` is called with it.
function plain.around(take)
  local busted = require "busted"
  busted.before_each(function() take(cluster.start({ nodes = 1 }).nodes[1]) end)
  busted.after_each(cluster.stop_all)
end

return plain
