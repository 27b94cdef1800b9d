--- The options of connections, clusters and calls: their names, valid values and defaults.
-- "Options" are what the user passes; "settings" are validated options with the defaults filled
-- in.
-- @module dqlite.config.options

local check = require "dqlite.util.check"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local policy = require "dqlite.policy"
local tls = require "dqlite.config.tls"

local math, pairs, select, setmetatable, type = math, pairs, select, setmetatable, type
local getmetatable, next, loaded = getmetatable, next, package.loaded

local options = {}

local MIB = 1024 * 1024

local in_nginx = require "dqlite.util.platform".ngx ~= nil

-- ---- valid options ----

local CONSISTENCY = check.one_of("leader", "linearizable")

local CALL = {
  timeout = check.seconds,
  busy_timeout = check.seconds_or_none,
  null = check.anything,
  int64 = check.int64,
  blobs = check.one_of("string", "wrap"),
  dates = check.one_of("null", "raw"),
  array_mt = check.table,
  max_rows = check.count,
  max_result_bytes = check.bytes,
  row_types = check.flag,
  idempotent = check.flag,
}

local CONNECT = {
  database = check.text,
  create = check.flag,
  consistency = CONSISTENCY,
  connect_timeout = check.seconds,
  statement_cache = check.count_or_none,
  loop = check.loop,
  max_message_size = check.frame_bytes,
  direct = check.flag,
  redirect = function(value) return select(2, policy.of(value)) end,
  dial = check.fn,
  translate = check.fn,
  on_event = check.fn,
  slow_query = check.seconds,
  shared_dict = check.shared_dict,
  pool = check.kept_text,
  pool_size = check.kept_count,
  backlog = check.kept_count_or_none,
  tls = tls.problem,
}
for name, each in pairs(CALL) do CONNECT[name] = each end
CONNECT.row_types, CONNECT.idempotent = nil, nil

local CLUSTER = { refresh = check.flag }
for name, each in pairs(CONNECT) do CLUSTER[name] = each end

--- The options of dqlite.connect, and their checks.
options.CLUSTER = CLUSTER

--- The sorted names of the options that not every call can override.
options.FIXED = {}
for name in pairs(CLUSTER) do
  if not CALL[name] then options.FIXED[#options.FIXED + 1] = name end
end
table.sort(options.FIXED)

-- The additional options that the fetch methods, `rows` and `pipeline` each accept.
local BY_CALL = {
  fetch = { consistency = CONSISTENCY },
  rows = {
    consistency = CONSISTENCY,
    arrays = check.flag,
    reuse = check.flag,
  },
  pipeline = { consistency = CONSISTENCY, arrays = check.flag },
}
for call_kind, known in pairs(BY_CALL) do
  for name, each in pairs(CALL) do known[name] = each end
  known.row_types = call_kind == "fetch" and known.row_types or nil
end
-- `rows` streams its result, so the limits on buffered results do not apply.
BY_CALL.rows.max_rows, BY_CALL.rows.max_result_bytes = nil, nil
BY_CALL.rows.idempotent = nil -- only pools use it, and they have no `rows`

--- The caching options of a pool's fetch calls.
options.CACHED = { max_age = check.seconds, stale = check.seconds_or_none }

local ANY_CALL = {}
for _, known in pairs { BY_CALL.fetch, BY_CALL.rows, options.CACHED } do
  for name, each in pairs(known) do ANY_CALL[name] = each end
end

--- The options that any call on a statement has.
options.ANY_CALL = ANY_CALL

local check_mode = check.one_of("immediate", "deferred", "exclusive", "read")

options.TRANSACTION = {
  mode = function(mode)
    if mode ~= "optimistic" then return check_mode(mode) end
    return check_mode(mode) .. ' on a connection ("optimistic" needs a pool)'
  end,
  on_error = check.one_of("rollback", "commit"),
}

local ONLY_POOLS = "applies only to pool:transaction, not to a transaction on a connection"
local NOT_IN_TRANSACTION = { timeout = ONLY_POOLS, retries = ONLY_POOLS, idempotent = ONLY_POOLS }

local RESTORE = { timeout = check.seconds, progress = check.fn, replace = check.flag,
  save = check.fn, extensions = check.paths }

local RETRY = { timeout = check.seconds, retries = check.count_or_none, loop = check.loop }

options.DEFAULTS = {
  database = "default",
  create = true,
  consistency = "leader",
  timeout = 15,
  connect_timeout = 2,
  busy_timeout = 5,
  int64 = "string",
  blobs = "string",
  dates = "null",
  max_rows = math.huge,
  max_result_bytes = 256 * MIB,
  max_message_size = 64 * MIB,
  direct = false,
  row_types = false,
  slow_query = 1,
  tls = false,
}

-- ---- telling the options of a statement from its parameters ----

-- Decoded request data never has this metatable. src/lua/value/params.c tests for it too.
local CLASS = check.OPTIONS_CLASS
local Options = { __name = CLASS, __metatable = CLASS }

--- The error for parameters that are passed one by one. If they could be, a table from a request
-- would supply all of them whenever the last expression yields no value.
options.ONE_BY_ONE = "several parameters must be in one table: write (sql, { a, b }) instead of"
  .. " (sql, a, b), and dqlite.null for a value that is NULL"

local PLAIN_OPTIONS = "only dqlite.options can follow the parameters, and several parameters must"
  .. " be in one table, as in fetch(sql, { a, b }, dqlite.options { timeout = 5 })"

--- Returns true for a result of dqlite.options.
function options.is_options(value)
  return getmetatable(value) == CLASS
end

local is_options = options.is_options

--- Implements dqlite.options: returns a validated copy that cannot be mistaken for a parameter.
function options.new(given)
  if type(given) ~= "table" then errors.misuse(check.problem(given, ANY_CALL)) end
  -- A cached read is so cheap that a loop, which ends LuaJIT's trace, would slow it noticeably.
  local first, max_age = next(given)
  if first == "max_age" and next(given, first) == nil and not check.seconds(max_age)
    and not check.may_inherit(given) then
    return setmetatable({ max_age = max_age }, Options)
  end
  return setmetatable(check.options(given, ANY_CALL), Options)
end

-- Returns the first `n` of up to `n + 1` values as a parameter list. It has no field `n`, which a
-- statement with named parameters would take for a name.
local function list_of(n, ...)
  local list = { ... }
  list[n + 1] = nil
  for i = 1, n do
    if list[i] == nil then list[i] = core.null end
  end
  return list
end

--- Splits the arguments that follow a statement, and raises unless they are a table of parameters
-- or a single value, and then options. Nil stands for omitted options only where it could not be
-- the second of two values.
-- @tparam int count how many parameters the statement has
-- @treturn table|nil the parameters; nil if the arguments are at most a single value
-- @treturn table|nil the options
function options.split(count, ...)
  local n, params, opts = select("#", ...), ...
  local is_table = type(params) == "table"
  if is_table and getmetatable(params) == CLASS then
    if n > 1 then errors.misuse "dqlite.options must be the last argument" end
    return {}, params
  end
  if n < 2 then return is_table and params or nil end
  local has_table = is_table or params == nil and count == 0
  if n == 2 and (getmetatable(opts) == CLASS or opts == nil and has_table and count ~= 2) then
    return has_table and (params or {}) or list_of(1, params), opts
  end
  errors.misuse((is_table or n == 2 and type(opts) == "table") and PLAIN_OPTIONS
    or options.ONE_BY_ONE)
end

--- Returns the same arguments, but with several values in a table. Separate values come from the
-- facades, whose originals accept them, and from core.keep_arguments.
function options.gather(...)
  local n = select("#", ...)
  if n < 2 or type((...)) == "table" then return ... end
  local last = select(n, ...)
  if is_options(last) then return list_of(n - 1, ...), last end
  return list_of(n, ...)
end

--- Returns a plain copy of a call's options, without validation. Other values are returned as is.
function options.copy(given)
  return type(given) == "table" and check.copy(given, ANY_CALL) or given
end

--- Takes a statement and its arguments, and returns them with copies in place of the tables. A call
-- must do this before its first wait, during which the application may reuse them.
options.copy_arguments = core.copy_arguments

--- The options of a read that need not be linearizable, whatever its connection's default is.
options.LEADER_READ = options.new { consistency = "leader" }

-- ---- building settings ----

local CR = 13

-- Derives the values that represent NULL from the `null` option. By default, NULL is nil in rows
-- keyed by name and dqlite.null in arrays; the option overrides both.
local function set_null(settings)
  if settings.null == nil then
    settings.null_by_name, settings.null_by_position = nil, core.null
  else
    settings.null_by_name = settings.null
    settings.null_by_position = settings.null
  end
  return settings
end

-- Under nginx, results get cjson's array metatable if it is available, so that an empty result is
-- encoded as a JSON array.
local function default_array_mt()
  local cjson = in_nginx and (loaded.cjson or loaded["cjson.safe"])
  return cjson and cjson.array_mt or nil
end

-- Merges the user's options over base settings, and normalizes `tls` and `redirect`.
local function build_settings(given, base)
  local settings = {}
  for name, value in pairs(base) do settings[name] = value end
  for name, value in pairs(given) do settings[name] = value end
  settings.__index = settings -- per-call settings use this table as their metatable
  -- A name from a file with CRLF line endings would hide the real database behind an empty one.
  if given.create == nil and given.database and given.database:byte(-1) == CR then
    settings.create = false
  end
  if settings.array_mt == nil then settings.array_mt = default_array_mt() end
  if settings.redirect then settings.redirect = policy.of(settings.redirect) end
  if settings.tls or base.tls then
    settings.tls = tls.settings(settings, base ~= options.DEFAULTS and base or nil)
  end
  return set_null(settings)
end

--- Returns the settings of a connection. Raises for unknown names and invalid values.
-- @tparam[opt] table given the user's options
-- @treturn table all settings, defaults included
function options.connect(given)
  return build_settings(check.options(given, CONNECT), options.DEFAULTS)
end

-- ---- caching the settings of the most recent connect ----

-- The most recent options and their (immutable) settings, since most programs pass the same few
-- options to every connect. Options that contain tables or functions are not cached, because the
-- cache would keep those alive.
local cache = { given = nil, settings = nil }

local CACHEABLE_TYPES = { string = true, number = true, boolean = true }

local function is_cached(given)
  return check.is_same(given, cache.given, CLUSTER)
    and cache.settings.array_mt == default_array_mt()
end

local function remember(copy, settings)
  for _, value in pairs(copy) do
    if not (CACHEABLE_TYPES[type(value)] or value == core.null) then return end
  end
  cache = { given = copy, settings = settings }
end

local NONE = {}

--- Returns the settings of a cluster. Raises like `connect`.
-- @tparam[opt] table given options of a connection, and `refresh`
-- @treturn table all settings, defaults included; must not be changed
function options.cluster(given)
  given = given or NONE
  if is_cached(given) then return cache.settings end
  local copy = check.options(given, CLUSTER)
  local settings = build_settings(copy, options.DEFAULTS)
  remember(copy, settings)
  return settings
end

--- Returns the settings of a cluster's connection: the options merged over the cluster's settings.
-- @tparam table given the user's options
-- @tparam table settings the settings of the cluster
-- @treturn table all settings
function options.over(given, settings)
  return build_settings(check.options(given, CONNECT), settings)
end

--- Like `over`, for resty.dqlite. As in lua-resty-mysql, the last of two equal column names wins,
-- and a transaction can be committed after a failed statement.
function options.resty(given, settings)
  local own = options.over(given, settings or options.DEFAULTS)
  own.allows_equal_names = true
  own.has_sqlite_rules = true
  own.allows_strings = true
  return own
end

--- Returns the same settings, except that an unknown "name" is a string, as in SQLite.
function options.allowing_strings(settings)
  local own = setmetatable({ allows_strings = true }, settings)
  own.__index = own
  return own
end

--- Validates the options of `cluster:restore`.
-- @tparam[opt] table given `timeout`, `progress`, `replace`, `save`, `extensions`
-- @treturn table
function options.restore(given)
  return check.options(given, RESTORE)
end

--- Returns the settings of dqlite.retry.
-- @tparam[opt] table given `timeout`, `retries`, `loop`
-- @treturn table
function options.retry(given)
  given = check.options(given, RETRY)
  return {
    timeout = given.timeout or options.DEFAULTS.timeout,
    retries = given.retries or math.huge,
    loop = given.loop,
  }
end

--- Returns the settings of one call, which inherit from those of the connection.
-- @tparam table given the call's options
-- @tparam table settings the settings of the connection
-- @tparam[opt] string call_kind "fetch", "rows" or "pipeline", which take additional options
-- @treturn table all settings
function options.call(given, settings, call_kind)
  local own = setmetatable(check.options(given, BY_CALL[call_kind] or CALL), settings)
  return given.null ~= nil and set_null(own) or own
end

--- Returns the settings of a transaction.
-- @tparam[opt] table given `mode` and `on_error`
-- @treturn table
function options.transaction(given)
  given = check.options(given, options.TRANSACTION, NOT_IN_TRANSACTION)
  return { mode = given.mode or "immediate", on_error = given.on_error or "rollback" }
end

return options
