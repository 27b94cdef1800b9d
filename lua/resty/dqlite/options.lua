--- Converts the options of resty.dqlite's `db:connect` to those of dqlite.connect, and finds the
-- pool for them.
-- @module resty.dqlite.options

local accept_strings = require "dqlite.leader.endpoints".accept_strings
local check = require "dqlite.util.check"
local clusters = require "dqlite.cluster"
local dqlite = require "dqlite"
local options = require "dqlite.config.options"
local tls = require "dqlite.config.tls"

local math, pairs, setmetatable, tonumber, type = math, pairs, setmetatable, tonumber, type
local loaded = package.loaded

local resty_options = {}

local DAY_SECONDS = 86400

local TRANSLATED = {
  host = check.text, port = check.number, path = check.text, cluster = check.nodes,
  compact_arrays = check.flag, max_packet_size = check.number,
  ssl = check.flag, ssl_verify = check.flag, ssl_server_name = check.text, tls = tls.problem,
}

local PASSED_THROUGH = {
  database = true, create = true, direct = true, pool = true, pool_size = true, backlog = true,
  shared_dict = true, array_mt = true, consistency = true,
}

-- These lua-resty-mysql options are ignored: dqlite has no users, and text is always UTF-8.
local KNOWN = { user = check.anything, password = check.anything, charset = check.anything }
for name in pairs(PASSED_THROUGH) do KNOWN[name] = check.anything end
for name, each in pairs(TRANSLATED) do KNOWN[name] = each end

local NUMERIC = { port = true, pool_size = true, backlog = true, max_packet_size = true }

--- Converts a numeric string to a number, as cosockets do: nginx variables and environment
-- variables are always strings.
-- @param value
-- @return the number; any other value unchanged, so that the usual check refuses it
function resty_options.number(value)
  return type(value) == "string" and tonumber(value) or value
end

-- Returns a copy of the options with numeric strings converted, or nil and an error message.
local function check_options(given)
  if type(given) ~= "table" then
    return nil, [[connect takes a table, such as { host = "10.0.0.1", port = 9001 }]]
  end
  local opts = check.copy(given, KNOWN)
  for name in pairs(NUMERIC) do opts[name] = resty_options.number(opts[name]) end
  local err = check.problem(opts, KNOWN)
  if not err and opts.tls ~= nil and opts.ssl == not opts.tls then
    err = "options 'tls' and 'ssl' contradict each other: remove 'ssl'"
  end
  return not err and opts or nil, err
end

local function where_of(opts)
  if opts.cluster then return opts.cluster end
  if opts.path then return (opts.path:gsub("^unix:", "")) end
  local host, port = opts.host, opts.port
  if not (host and port) then return nil, "connect takes host and port, path, or cluster" end
  if port % 1 ~= 0 then return nil, "option 'port' must be a whole number" end
  if host:find(":", 1, true) and host:sub(1, 1) ~= "[" then host = "[" .. host .. "]" end
  return ("%s:%d"):format(host, port)
end

-- The options of lua-resty-mysql are defaults for the fields of `tls`.
local function tls_of(opts)
  if not (opts.ssl or opts.tls) then return nil end
  local merged = { verify = opts.ssl_verify, server_name = opts.ssl_server_name }
  if type(opts.tls) == "table" then
    for name, value in pairs(check.copy(opts.tls, tls.FIELDS)) do merged[name] = value end
  end
  return merged
end

-- Returns the options for dqlite.connect. A single node gets the whole connect timeout. In a
-- cluster each node gets less, so that one that hangs leaves time for the others.
local function translate(opts, seconds)
  local per_node = options.DEFAULTS.connect_timeout
  local given = {
    null = dqlite.null,
    timeout = DAY_SECONDS, -- each call sets its own deadline
    connect_timeout = opts.cluster and math.min(seconds, per_node) or seconds,
    max_message_size = opts.max_packet_size,
    tls = tls_of(opts),
  }
  for name, value in pairs(opts) do
    if PASSED_THROUGH[name] then given[name] = value end
  end
  return given
end

-- ---- a cache of the last options ----

-- Caches the most recent connect options and their pool, by database name; entries are weak. A
-- handler passes the same options in every request, and validating them each time would take a
-- tenth of its running time.
local recent = setmetatable({}, { __mode = "v" })
-- luacheck: ignore 241
local anchor = {} -- keeps the most recent entry from being collected

local function is_list(value)
  return type(value) == "table" and type(value[1]) == "string"
end

local function copy(opts)
  local made = check.copy(opts, KNOWN)
  if is_list(made.cluster) then made.cluster = check.copy(made.cluster, {}) end
  if type(made.tls) == "table" then made.tls = check.copy(made.tls, tls.FIELDS) end
  return made
end

local NESTED, NESTED_WITH_LIST = { tls = tls.FIELDS }, { tls = tls.FIELDS, cluster = {} }

local function matches(last, opts, seconds)
  return seconds == last.seconds and loaded.cjson == last.cjson
    and check.is_same(opts, last.opts, KNOWN, is_list(opts.cluster) and NESTED_WITH_LIST or NESTED)
end

--- Returns the worker's pool for the options. Raises if a value is invalid.
-- @param opts the argument of `db:connect`
-- @tparam number seconds the connect timeout
-- @treturn table|nil
-- @treturn string|table|nil the error
function resty_options.pool(opts, seconds)
  local last = type(opts) == "table" and recent[opts.database or ""]
  if last and matches(last, opts, seconds) then return last.pool end
  local valid, invalid = check_options(opts)
  if not valid then return nil, invalid end
  local where, missing = where_of(valid)
  if not where then return nil, missing end
  local pool, err = accept_strings(clusters.resty_pool)(where, translate(valid, seconds))
  if not pool or pool.manager.only_user or pool.manager.is_private then return pool, err end
  anchor[1] = { opts = copy(opts), seconds = seconds, cjson = loaded.cjson, pool = pool }
  recent[opts.database or ""] = anchor[1]
  return pool
end

return resty_options
