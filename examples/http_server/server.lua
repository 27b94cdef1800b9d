-- An HTTP server, built on lua-http, that stores a list of items in dqlite. All requests run in one
-- cqueues controller and share a connection pool. While one request waits for the database, the
-- others keep running.
--
--    luajit server.lua [PORT [DATABASE ADDRESS...]]
--
--    GET  /items        returns all items as JSON
--    GET  /items/ID     returns one item
--    POST /items        adds an item, {"name": "bolt", "count": 7}; returns 201 and the item
--
-- Adds its table to the given database, or starts its own node in a temporary directory.
-- On SIGTERM or Ctrl-C, the server finishes the requests in progress and exits.
local cjson = require "cjson.safe"
local condition = require "cqueues.condition"
local cqueues = require "cqueues"
local dqlite = require "dqlite"
local http_headers = require "http.headers"
local http_server = require "http.server"
local signal = require "cqueues.signal"

local unpack = table.unpack or unpack
local port, database, addresses = tonumber(arg[1]) or 8080, arg[2], { unpack(arg, 3) }
if database and (database:find ":%d+$" or not addresses[1]) then
  error("give the database's exact name after the port, and then the addresses", 0)
end

local BODY_MOST = 64 * 1024 -- bytes
local GRACE = 10 -- seconds allowed for requests in progress to finish at shutdown
local TABLE = [[
CREATE TABLE IF NOT EXISTS items (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  name TEXT NOT NULL,
  count INTEGER NOT NULL
)]]

local controller = cqueues.new()
local pool -- created inside the controller, where it can wait

-- ---- responses: a status and a table that is sent as JSON ----

local function refuse(status, message) return status, { error = message } end

local TEMPORARY = { no_leader = true, pool = true, timeout = true }

-- Returns 503 for requests that the client can retry. `ambiguous` means that a write may have been
-- applied.
local function failed(err)
  if err.ambiguous or err.retryable or err.fatal or TEMPORARY[err.kind] then
    return 503, { error = err.message, ambiguous = err.ambiguous }
  end
  io.stderr:write("the database rejected a statement: ", tostring(err), "\n")
  return refuse(500, "the database rejected the request")
end

local function list()
  local rows, err = pool:fetch "SELECT id, name, count FROM items ORDER BY id"
  if not rows then return failed(err) end
  return 200, rows
end

local function show(id)
  local row, err = pool:fetchone("SELECT id, name, count FROM items WHERE id = ?", { id })
  if err then return failed(err) end
  if not row then return refuse(404, "no such item") end
  return 200, row
end

local function add(stream)
  local text = stream:get_body_chars(BODY_MOST + 1, 10)
  local item = text and #text <= BODY_MOST and cjson.decode(text)
  if type(item) ~= "table" or type(item.name) ~= "string" or type(item.count) ~= "number" then
    return refuse(400, 'an item must be {"name": text, "count": number}')
  end
  local done, err = pool:execute("INSERT INTO items (name, count) VALUES (?, ?)",
    { item.name, item.count })
  if not done then return failed(err) end
  return 201, { id = done.last_insert_id, name = item.name, count = item.count }
end

local function answer(stream, method, path)
  local id = path:match "^/items/(%d+)$"
  if method == "GET" and path == "/items" then return list() end
  if method == "POST" and path == "/items" then return add(stream) end
  if method == "GET" and id then return show(tonumber(id)) end
  return refuse(404, "not found")
end

-- ---- HTTP ----

local busy, is_ending = 0, false -- requests in progress; true during shutdown
local idle = condition.new() -- signalled at the end of each request

local function write(stream, status, value)
  local headers, text = http_headers.new(), next(value) and cjson.encode(value) or "[]"
  headers:append(":status", tostring(status))
  headers:append("content-type", "application/json")
  headers:append("content-length", tostring(#text))
  if status == 503 then headers:append("retry-after", "1") end
  if is_ending then headers:append("connection", "close") end
  stream:write_headers(headers, false, 10)
  stream:write_chunk(text, true, 10)
end

-- Serves one request. Without the pcall, lua-http would raise an error out of the controller.
local function serve(_, stream)
  local headers = stream:get_headers(10)
  if not headers then return end
  busy = busy + 1
  local ok, status, value = pcall(answer, stream, headers:get ":method", headers:get ":path")
  if not ok then
    io.stderr:write("a request failed: ", tostring(status), "\n")
    status, value = refuse(500, "the request failed")
  end
  pcall(write, stream, status, value)
  busy = busy - 1
  idle:signal()
end

-- Logs errors on individual connections.
local function note(_, _, what, err)
  io.stderr:write(what, ": ", tostring(err), "\n")
end

-- ---- startup and shutdown ----

local node, dir

local function start_node()
  dir = os.tmpname()
  os.remove(dir) -- tmpname has created a file; the node needs a directory
  node = assert(require "dqlite.node".new { dir = dir, address = "127.0.0.1:0" })
  assert(node:start())
  addresses[1] = node.address
end

local function stop_node()
  if not node then return end
  node:stop()
  os.execute("rm -r '" .. dir .. "'")
end

-- Stops accepting connections, and waits for the requests in progress.
local function finish(server)
  is_ending = true
  server:close()
  local deadline = cqueues.monotime() + GRACE
  while busy > 0 and cqueues.monotime() < deadline do
    cqueues.poll(idle, deadline - cqueues.monotime())
  end
  pool:close()
end

-- Checks whether the table exists first: on newer servers, CREATE TABLE IF NOT EXISTS waits for
-- the write lock even if the table exists.
local function make_table(conn)
  local count, err = conn:fetchval "SELECT count(*) FROM sqlite_schema WHERE name = 'items'"
  if count ~= 0 then return count, err end
  return conn:execute(TABLE)
end

local function run()
  pool = assert(dqlite.create_pool(addresses, {
    database = database or "items",
    timeout = 3, -- how long a request waits for the database, in seconds
    min_size = 0, -- the server can start before the database
    max_size = 8,
    init = make_table,
  }))
  local server = assert(http_server.listen {
    cq = controller,
    host = "127.0.0.1",
    port = port,
    tls = false,
    onstream = serve,
    onerror = note,
  })
  assert(server:listen())
  local _, host, bound = server:localname()
  print(("http://%s:%d/items"):format(host, bound))
  io.stdout:flush()
  signal.listen(signal.SIGTERM, signal.SIGINT):wait()
  finish(server)
end

signal.block(signal.SIGTERM, signal.SIGINT) -- `run` waits for them; other threads inherit this
if not addresses[1] then start_node() end
local is_over = false
controller:wrap(function()
  run()
  is_over = true
end)
repeat assert(controller:step()) until is_over
stop_node()
print "stopped"
