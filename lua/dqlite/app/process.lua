--- The child process of dqlite.app. It makes this machine a member of the cluster, runs the node,
-- and gives all members their roles while its node leads. Whenever its state changes it prints a
-- line for the host: "waiting <for whom>", "ready <id>" or "failed <why>". The host sends commands,
-- and closes the pipe to end the process.
--
-- The app's directory has `member` (the node's id and address, and the addresses that it was
-- started with), `cluster.yaml` (the members, as go-dqlite writes them) and `data`, which is the
-- node's own.
-- @module dqlite.app.process

local addresses = require "dqlite.util.address"
local core = require "dqlite.core"
local clusters = require "dqlite.cluster"
local membership = require "dqlite.app.membership"
local node = require "dqlite.node"
local node_core = require "dqlite.node_core"
local roles = require "dqlite.app.roles"
local stores = require "dqlite.store"
local tls = require "dqlite.config.tls"
local wire = require "dqlite.wire"

local io, os, table, assert, error, ipairs = io, os, table, assert, error, ipairs
local pcall, tostring = pcall, tostring
local load = rawget(_G, "loadstring") or load

local process = {}

-- These end when they get a snapshot that 1.16 or an older version has written.
local UNFIT = { ["1.18.3"] = true, ["1.18.4"] = true }

local PATIENCE = 5 -- seconds for a question to the cluster
local ONE = 1 -- and for a node to accept a connection
local INTERVAL = 3 -- seconds between two looks at the roles
local LOST = 30 -- seconds without a leader after which a member without data begins anew

local config -- what the host has said
local id -- of the node, once that is a member
local endpoint -- for TLS; older than what uses it, and so collected later
local stand_in = false -- answers on the node's address until the node starts
local server -- the node

-- ---- the host ----

local function tell(state, text)
  io.stdout:write(state, " ", (text:gsub("%c+", " ")), "\n")
  io.stdout:flush()
end

-- This process reaches its own node also while nobody knows the machine's name yet.
local function translate(address)
  if address ~= config.address or not addresses.is_name(address) then return address end
  return (config.bind_address:gsub("^%[::%]", "127.0.0.1"))
end

local function open(where, refresh)
  return assert(clusters.new(where,
    { loop = "blocking", timeout = PATIENCE, connect_timeout = ONE, refresh = refresh,
      tls = config.tls, translate = translate }))
end

-- Another voter takes over the leadership, if this node has it.
local function resign(cluster)
  local leader = cluster:node(config.address):leader()
  if not leader or leader.id ~= id then return end
  for _, each in ipairs(cluster:nodes() or {}) do
    if each.id ~= id and each.role == "voter" and cluster:transfer(each.id) then return end
  end
end

-- The host may have ended without a word: others can write again as soon as another node leads.
local function stop()
  if stand_in then stand_in:stop() end
  if server then
    pcall(resign, open(config.address))
    server:stop()
  end
  os.exit(0, true)
end

-- To end would not help: the host starts the process again.
local function give_up(message, ...)
  tell("failed", message:format(...))
  while node_core.command(60) ~= nil do end
  stop()
end

-- ---- what membership needs ----

local world = {}

local function path(name)
  return config.dir .. "/" .. name
end

local function find(nodes, wanted)
  for _, each in ipairs(nodes) do
    if each.id == wanted then return each end
  end
end

-- Finds the node with the address of this machine.
local function find_here(nodes)
  for _, each in ipairs(nodes) do
    if addresses.same(each.address, config.address) then return each end
  end
end

-- Ends the process for a reason that the host will show: assert() would add a position.
local function expect(value, reason)
  if not value then error(reason, 0) end
  return value
end

-- The names of the node's files. Few of them hold anything that the cluster has agreed on.
local function files()
  local names, kind, reason = core.list_files(path "data")
  return kind == "missing" and {} or expect(names, reason)
end

local function is_empty(name)
  local file = expect(io.open(path("data/" .. name), "rb"))
  local head, reason = file:read(8)
  file:close()
  expect(head or not reason, reason)
  return not head or not head:find "[^%z]"
end

-- Has the node a log? That begins with its first entry, or with a snapshot.
local function has_log()
  for _, name in ipairs(files()) do
    local is_segment = name:find "^%d+%-%d+$" or name:find "^open%-"
    if name:find "^snapshot%-" or is_segment and not is_empty(name) then return true end
  end
  return false
end

function world.save(state)
  local text = ("%s %s\n%s\n"):format(state.id or "0", config.address,
    table.concat(state.members, "\n"))
  local done, _, reason = core.replace_file(path "member", text)
  expect(done, reason)
end

-- Writes the file `member` anew, from what the cluster has said about this machine.
local function restore_member()
  local known = stores.yaml(path "cluster.yaml"):get() or {}
  local member, members = find_here(known), {}
  if not member or member.id == "0" then
    give_up("%s is damaged, and cluster.yaml beside it does not name the node", path "member")
  end
  for i, each in ipairs(known) do members[i] = each.address end
  world.save { id = member.id, members = members }
  return expect(core.read_file(path "member", 65536))
end

function world.load()
  local text, kind, reason = core.read_file(path "member", 65536)
  if kind == "missing" and not has_log() then return nil end
  if kind ~= "missing" then expect(text, reason) end
  if not (text or ""):find "^%d+ %S+\n" then text = restore_member() end
  local saved, address, rest = text:match "^(%d+) (%S+)\n(.*)$"
  if not addresses.same(address, config.address) then
    give_up("%s belongs to the node at %s, which keeps its address. Another machine begins with an"
      .. " empty directory. If all have new addresses, see `luadqlite recover --help`", config.dir,
      address)
  end
  local members = {}
  for each in rest:gmatch "%S+" do members[#members + 1] = each end
  return { id = saved ~= "0" and has_log() and saved or nil, members = members }
end

function world.report(text)
  tell("waiting", text)
end

function world.pause(seconds)
  local command = node_core.command(seconds)
  if command == nil then stop() end
  return command
end

-- Tries until it works: who has the port or the directory may be about to let go of it.
local function insist(try, ...)
  while true do
    local done, reason = try(...)
    if done then return done end
    world.report(reason)
    world.pause(0.2)
  end
end

function world.ask(address)
  local nodes, err = open(address):node(address):nodes()
  return nodes, err and err.message
end

local function connect_to_itself()
  local is_name = addresses.is_name(config.address) -- which its certificate has to have
  local nodes, reason = world.ask(is_name and config.address or config.bind_address)
  return nodes, reason and "this machine cannot connect to itself: " .. reason
end

function world.wait_here(nodes)
  stand_in = insist(node_core.stand_in, config.bind_address, {
    [wire.messages.requests.CLUSTER.number] = wire.encode("SERVERS", { servers = nodes }),
    [wire.messages.requests.LEADER.number] = wire.encode("SERVER", { id = "0", address = "" }),
    default = wire.encode("FAILURE", { code = 1, message = "this node waits for the others" }),
  }, endpoint)
  -- a certificate that the others would refuse is best noticed on its own machine
  if endpoint then insist(connect_to_itself) end
end

-- Is the leader an earlier machine with this address? Nobody can reach it there any more.
local function leads_elsewhere(known)
  for _, address in ipairs(known) do
    local leader = open(address):node(address):leader()
    if leader and addresses.same(leader.address, config.address) then return true end
  end
  return false
end

function world.join(new, known)
  local cluster = open(known)
  local nodes, err = cluster:nodes()
  if not nodes and leads_elsewhere(known) then
    return nil, "another machine leads the cluster under this address: stop it"
  end
  if not nodes then return nil, err end
  if find(nodes, new) then return true end
  local earlier = find_here(nodes)
  if earlier then
    local removed, failed = cluster:remove(earlier.id)
    if not removed then return nil, failed end
  end
  return cluster:add { id = new, address = config.address, role = "spare" }
end

local function start()
  local started, err = server:start()
  if not started and not err.retryable then error(err, 0) end
  return started, err and err.message
end

function world.start(new)
  if stand_in then stand_in:stop() end
  stand_in = false
  if not has_log() then
    for _, name in ipairs(files()) do os.remove(path("data/" .. name)) end
  end
  local settings = {
    id = new,
    address = config.address,
    bind_address = config.bind_address,
    dir = path "data",
    failure_domain = config.failure_domain,
    latency = config.latency,
    statement_timeout = config.statement_timeout,
    transaction_size = config.transaction_size,
    idle_in_transaction_timeout = config.idle_in_transaction_timeout,
    tls = config.tls,
  }
  -- libdqlite would go on without the entries that it cannot read
  if node.features.auto_recovery then settings.auto_recovery = false end
  world.report "the node starts"
  server = assert(node.new(settings))
  insist(start)
end

-- ---- a member ----

-- Gives a role to the first candidate that can take it.
local function assign(cluster, nodes, role, candidates)
  for _, candidate in ipairs(candidates) do
    if cluster:assign(candidate, role) then
      find(nodes, candidate).role = role
      return true
    end
  end
end

local function adjust_roles(cluster, leader)
  local nodes = cluster:health().nodes
  local role, candidates = roles.adjust(nodes, leader.id, config)
  while role and assign(cluster, nodes, role, candidates) do
    role, candidates = roles.adjust(nodes, leader.id, config)
  end
end

-- Another member takes over the role, and one that votes the leadership.
local function hand_over(cluster)
  local nodes = cluster:health().nodes
  local me = find(nodes, id)
  local is_replaced = me and assign(cluster, nodes, me.role, roles.handover(nodes, id))
  resign(cluster)
  if is_replaced then cluster:assign(id, "spare") end
end

local function obey(cluster, command)
  local number = command:match "^handover (%d+)$"
  if not number then return end
  pcall(hand_over, cluster)
  tell("released", number)
end

-- Was this machine begun without the others, and has one of them a cluster, too? Then the data of
-- one of the two have to go, and only people know which.
local function is_divided(nodes)
  for _, address in ipairs(not nodes[2] and config.members or {}) do
    local others = world.ask(address) or {}
    if others[1] and not find_here(others) then
      world.report(("%s belongs to another cluster: empty the directory there, or %s here"):format(
        address, config.dir))
      return true
    end
  end
  return false
end

-- Do the nodes of the cluster, if they are known, include this one? If not, and it has no log, its
-- cluster may be lost: the next process looks again.
local function is_member(nodes, began)
  if nodes and find(nodes, id) then return not is_divided(nodes) end
  if not has_log() and (nodes or core.now() - began > LOST) then error("the cluster is gone", 0) end
  if nodes then
    world.report(("this machine was removed from the cluster: empty %s to join it again"):format(
      config.dir))
  end
  return false
end

local function serve(cluster)
  local began, is_ready = core.now(), false
  while true do
    local leader, err = cluster:leader()
    local nodes = leader and cluster:nodes()
    if not leader and not is_ready then world.report(err.message) end
    if nodes and not find(nodes, id) then is_ready = false end
    if not is_ready and is_member(nodes, began) then
      -- a new member looks after its own role, since programs in Go do that every 30 s only
      adjust_roles(cluster, leader)
      tell("ready", id)
      is_ready = true
    elseif leader and leader.id == id then
      adjust_roles(cluster, leader)
    end
    local command = world.pause(leader and INTERVAL or ONE)
    if command then obey(cluster, command) end
  end
end

-- ---- the process ----

local function lock()
  local handle = node_core.handle()
  insist(function()
    local locked, reason = handle:lock(config.dir, true)
    if locked == nil then give_up("%s", reason) end
    return locked and handle, "another node runs on " .. config.dir
      .. ": stop it, or give this one a directory of its own"
  end)
  return handle
end

-- The members, as they were seen last.
local function open_store(members)
  local store = stores.yaml(path "cluster.yaml")
  local known = store:get() or {}
  for _, address in ipairs(members) do known[#known + 1] = { address = address } end
  assert(store:set(known))
  return store
end

local function make_endpoint()
  local made, err = tls.endpoint(config.tls)
  return made, err and err.message
end

--- Runs until the host ends it. The first line from there is Lua code that returns the options, as
-- dqlite.app has checked them: other users can see arguments, but not this.
function process.run()
  node_core.outlive_host()
  node_core.leave_on_crash()
  config = load(node_core.command(PATIENCE) or stop())()
  if UNFIT[node.version] then
    give_up("libdqlite %s ends on data of older versions: use 1.18.5 or newer", node.version)
  end
  local held = lock()
  endpoint = config.tls and insist(make_endpoint)
  world.address, world.members = config.address, config.members
  world.id = node.generate_id(config.address)
  local _, err = pcall(function()
    id = membership.run(world)
    serve(open(open_store(config.members or { config.address }), true))
  end)
  held:stop()
  tell("waiting", tostring(err))
  os.exit(1, true)
end

return process
