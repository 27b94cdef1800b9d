--- Reads the first argument of dqlite.connect: an address, a list of addresses, or a store.
-- Connections to the same addresses share a cluster object, and what it has learned about the
-- nodes.
-- @module dqlite.leader.endpoints

local connection_string = require "dqlite.util.connection_string"
local coroutines = require "dqlite.util.coroutine"
local errors = require "dqlite.error"
local fork = require "dqlite.util.fork"
local loops = require "dqlite.loop"
local addresses = require "dqlite.util.address"
local node_list = require "dqlite.util.node_list"
local numbers = require "dqlite.util.number"
local stores = require "dqlite.store"
local tls = require "dqlite.config.tls"

local table, ipairs, pairs, setmetatable, type = table, ipairs, pairs, setmetatable, type
local current_process, getmetatable, next = fork.current, getmetatable, next

local endpoints = {}

local function list_of(where)
  if type(where) == "string" then return { where } end
  if type(where) == "table" and where.get == nil and where[1] ~= nil then return where end
end

local function is_store(where)
  local kind = type(where)
  return (kind == "table" or kind == "userdata") and type(where.get) == "function"
end

local function string_key(given)
  for key in next, given do
    if type(key) == "string" then return key end
  end
end

-- Raises for `{ address, database = "shop" }` and for `{ address, { database = "shop" } }`.
local function check_no_options(list)
  local final = list[#list]
  local may_be_options = list_of(list[1]) and type(final) == "table" and not final.address
  local key = string_key(list) or may_be_options and string_key(final)
  if not key then return end
  errors.misuse(("the list of addresses has the key '%s': options belong outside that list, as in"
    .. " the second argument of dqlite.connect"):format(errors.visible(key)))
end

--- Parses the first argument of dqlite.connect. Raises unless it is an address, a list of addresses
-- or a node store.
-- @param where
-- @treturn table|nil a table with either `store` or `nodes`, a list
-- @treturn table|nil an error of kind "value" for a malformed address
function endpoints.read(where)
  if type(where) == "string" then
    local refusal = addresses.refusal(where)
    if refusal then return nil, refusal end
    return { nodes = { { address = where } } }
  end
  local list = list_of(where)
  if not list and is_store(where) then return { store = where } end
  if not list then
    local given = type(where) == "table" and "this table" or type(where)
    errors.misuse('dqlite connects to an address such as "127.0.0.1:9001", a list of addresses,'
      .. " a store or a cluster, not to " .. given)
  end
  check_no_options(list)
  for _, address in ipairs(list) do
    local refusal = addresses.refusal(address)
    if refusal then return nil, refusal end
  end
  local nodes, err = node_list.read(list)
  if not nodes then errors.misuse("the list of addresses: " .. err) end
  return { nodes = nodes }
end

-- ---- connection strings ----

local last = {} -- the last string and its parts, since a program usually repeats the same one

local function expand(where)
  if type(where) ~= "string" then return connection_string.expand(where) end
  if where ~= last.text then
    local list, database = connection_string.parse(where)
    if not list then return nil, database end
    last = { text = where, nodes = list[2] and list or list[1], database = database }
  end
  return last.nodes, last.database
end

-- Returns a copy of the options with the database of a URL, or nil and an error. Invalid options
-- are left to their own check.
local function with_database(opts, database)
  if opts and type(opts) ~= "table" then return opts end
  local all = setmetatable({ database = opts and opts.database or database },
    opts and getmetatable(opts) and { __index = opts } or nil)
  for name, value in pairs(opts or {}) do all[name] = value end
  if type(all.database) ~= "string" then return all end
  local agrees, err = connection_string.check_database(database, all.database)
  return agrees and all, err
end

--- Wraps `fn(where, opts)` so that `where` can be or contain connection strings. `fn` then receives
-- one address or a list, and the database among the options.
-- @tparam function fn
-- @treturn function returns the results of `fn`, or nil and an error of kind "value"
function endpoints.accept_strings(fn)
  return function(where, opts)
    local nodes, database = expand(where)
    if not database then return fn(nodes, opts) end
    if not nodes then return nil, database end
    local all, err = with_database(opts, database)
    if not all then return nil, err end
    return fn(nodes, all)
  end
end

-- ---- reading a store ----

local function read_into(reading, store)
  reading.list, reading.err = stores.read(store)
  reading.is_over = true
  reading.ended:signal()
end

--- Reads a store. A custom store may block, but must not hold up the leader search for long.
-- @tparam table store
-- @tparam table loop
-- @tparam number seconds the timeout; enforced only on loops that run background coroutines
-- @treturn table|nil list of nodes
-- @treturn table|nil the error; "timeout" if the store did not respond in time
function endpoints.read_store(store, loop, seconds)
  if store.quick then return store:get() end
  if not loops.can_spawn(loop) then return stores.read(store) end
  local reading = { ended = loops.cond(loop) }
  loop.start(coroutines.bind(read_into, reading, store))
  reading.ended:wait(loop.now() + seconds)
  if reading.is_over then return reading.list, reading.err end
  return nil, errors.new {
    kind = "timeout",
    message = ("the store did not respond within %s s"):format(numbers.format("%g", seconds)),
  }
end

-- ---- sharing cluster objects ----

local shared = setmetatable({}, { __mode = "k" }) -- loop -> key -> cluster

-- Creates a loop's table of shared clusters. Its values are weak, so unused clusters are collected.
-- Under nginx they are strong, because nothing else refers to a cluster between requests.
local function share(loop)
  shared[loop] = setmetatable({}, { __mode = not loop.is_per_worker and "v" or nil })
  return shared[loop]
end

--- Returns a string that identifies a list of addresses.
-- @param where the argument of dqlite.connect
-- @treturn string|nil nil for a store, or for anything but a list of strings
function endpoints.key(where)
  local list = list_of(where)
  if not (list and node_list.count(list)) then return nil end
  for _, address in ipairs(list) do
    if type(address) ~= "string" then return nil end
  end
  return type(where) .. "\n" .. table.concat(list, "\n")
end

-- Returns the key under which connections share a cluster object, or nil if it must not be shared
-- because it has a store or its settings contain functions. A plain address can be its own key: all
-- other keys contain a line break, so they cannot collide.
local function key_of(where, settings)
  local has_functions = settings.dial or settings.translate or settings.redirect
    or settings.on_event
  if has_functions then return nil end
  if type(where) == "string" and not settings.tls and not settings.shared_dict then return where end
  local key = endpoints.key(where)
  if not key then return nil end
  if settings.shared_dict then key = ("%s\nin %s"):format(key, settings.shared_dict) end
  return settings.tls and key .. "\n" .. tls.identity(settings) or key
end

--- Returns the cluster for these nodes; an existing one, if it can be shared.
-- @tparam string|table where an address, a list of them, or a store
-- @tparam table settings from dqlite.config.options
-- @tparam function new the cluster constructor; called with `where`, `settings` and, if the cluster
-- will be shared, the loop
-- @treturn table|nil the cluster
-- @treturn table its loop; or an error of kind "value" for a malformed address
function endpoints.cluster(where, settings, new)
  local loop = loops.select(settings.loop)
  local known, key = shared[loop] or share(loop), key_of(where, settings)
  local cluster = known[key]
  if cluster and cluster.process == current_process() then return cluster, loop end
  local made, err = new(where, settings, key and loop)
  if not made then return nil, err end
  if key then known[key] = made end
  return made, loop
end

return endpoints
