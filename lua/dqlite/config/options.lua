--- The options: their names, valid values and defaults.
-- @module dqlite.config.options

local core = require "dqlite.core"
local errors = require "dqlite.error"
local must = require "dqlite.util.check"
local policy = require "dqlite.policy"
local tls = require "dqlite.config.tls"

local math, pairs, tostring, type = math, pairs, tostring, type
local loaded = package.loaded

local options = {}

local MIB = 1024 * 1024

local in_nginx = rawget(_G, "ngx") ~= nil

-- ---- the tables ----

local CALL = {
  timeout = must.seconds,
  busy_timeout = must.seconds_or_none,
  null = must.anything,
  int64 = must.int64,
  blobs = must.one_of("string", "wrap"),
  dates = must.one_of("null", "raw"),
  array_mt = must.metatable,
  max_rows = must.count,
  max_result_bytes = must.bytes,
  row_types = must.flag,
  idempotent = must.flag,
}

local CONNECT = {
  database = must.text,
  create = must.flag,
  connect_timeout = must.seconds,
  statement_cache = must.count_or_none,
  loop = must.loop,
  max_message_size = must.frame_bytes,
  direct = must.flag,
  redirect = must.redirect,
  dial = must.fn,
  translate = must.fn,
  on_event = must.fn,
  slow_query = must.seconds,
  shared_dict = must.shared_dict,
  pool = must.kept_text,
  pool_size = must.kept_count,
  backlog = must.kept_count_or_none,
  tls = tls.problem,
}
for name, check in pairs(CALL) do CONNECT[name] = check end
CONNECT.row_types, CONNECT.idempotent = nil, nil

local CLUSTER = { refresh = must.flag }
for name, check in pairs(CONNECT) do CLUSTER[name] = check end

-- Options of the fetch calls, of `rows` and of `pipeline`.
local SHAPES = {
  fetch = { consistency = must.one_of("leader", "linearizable") },
  rows = {
    consistency = must.one_of("leader", "linearizable"),
    arrays = must.flag,
    reuse = must.flag,
  },
  pipeline = { arrays = must.flag },
}
for shape, known in pairs(SHAPES) do
  for name, check in pairs(CALL) do known[name] = check end
  known.row_types = shape == "fetch" and known.row_types or nil
end
-- these limit a result that is held as a whole
SHAPES.rows.max_rows, SHAPES.rows.max_result_bytes = nil, nil
SHAPES.rows.idempotent = nil -- only pools use it, and they have no `rows`

options.TRANSACTION = {
  mode = must.one_of("immediate", "deferred", "exclusive", "read"),
  on_error = must.one_of("rollback", "commit"),
}

local RESTORE = { timeout = must.seconds, progress = must.fn, replace = must.flag }

local RETRY = { timeout = must.seconds, retries = must.count_or_none, loop = must.loop }

-- Options that exist, but not for the call at hand.
local ELSEWHERE = {
  consistency = "is for a fetch call",
  backlog = "is for nginx",
  max_age = "is for the fetch calls of a pool, behind a table of parameters",
  stale = "goes with max_age, in a fetch call of a pool",
}

options.DEFAULTS = {
  database = "default",
  create = true,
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

--- Raises for unknown names and invalid values.
-- @param given the user's options
-- @tparam table known option name -> check
function options.check(given, known)
  if type(given) ~= "table" then
    errors.misuse(("options are a table, such as { timeout = 5 }, not a %s"):format(type(given)))
  end
  for name, value in pairs(given) do
    local wanted, inside
    if known[name] then
      wanted, inside = known[name](value)
    elseif ELSEWHERE[name] then
      errors.misuse(("option '%s' %s"):format(name, ELSEWHERE[name]))
    else
      errors.misuse(("unknown option '%s'"):format(tostring(name)))
    end
    if wanted then
      local path = inside and name .. "." .. inside or name
      errors.misuse(("option '%s' must be %s"):format(path, wanted))
    end
  end
end

local check = options.check

-- The option `null` is for rows by name and by position. Without it, each has its own default.
local function settle_null(settings)
  if settings.null == nil then
    settings.null_by_name, settings.null_by_position = nil, core.null
  else
    settings.null_by_name = settings.null
    settings.null_by_position = settings.null
  end
  return settings
end

-- Makes the copy with one constructor, since a table that grows field by field is reallocated again
-- and again.
local function copy(from)
  return {
    array_mt = from.array_mt,
    arrays = from.arrays,
    backlog = from.backlog,
    blobs = from.blobs,
    busy_timeout = from.busy_timeout,
    connect_timeout = from.connect_timeout,
    consistency = from.consistency,
    create = from.create,
    database = from.database,
    dates = from.dates,
    dial = from.dial,
    direct = from.direct,
    int64 = from.int64,
    loop = from.loop,
    max_message_size = from.max_message_size,
    max_result_bytes = from.max_result_bytes,
    max_rows = from.max_rows,
    null = from.null,
    null_by_name = nil, -- the value that stands for NULL in a row by name
    null_by_position = nil, -- and in one by position
    on_event = from.on_event,
    pool = from.pool,
    pool_size = from.pool_size,
    redirect = from.redirect, -- a function
    refresh = from.refresh,
    reuse = from.reuse,
    shared_dict = from.shared_dict,
    row_types = from.row_types,
    slow_query = from.slow_query,
    statement_cache = from.statement_cache,
    timeout = from.timeout,
    tls = from.tls,
    translate = from.translate,
  }
end

local function merge(given, base)
  local settings = copy(base)
  for name, value in pairs(given) do settings[name] = value end
  return settle_null(settings)
end

-- Under nginx, results get cjson's metatable for arrays, if cjson is loaded and has it. So even
-- empty results are encoded as arrays.
local function default_array_mt()
  local cjson = in_nginx and (loaded.cjson or loaded["cjson.safe"])
  return cjson and cjson.array_mt or nil
end

local function from_defaults(given)
  local settings = merge(given, options.DEFAULTS)
  if settings.array_mt == nil then settings.array_mt = default_array_mt() end
  return settings
end

local function settle_tls(settings, base)
  if settings.tls or base and base.tls then settings.tls = tls.settle(settings, base) end
  return settings
end

--- Returns the settings of a connection. Raises for unknown names and invalid values.
-- @tparam[opt] table given the user's options
-- @treturn table all settings, defaults included
function options.connect(given)
  check(given or {}, CONNECT)
  return settle_tls(from_defaults(given or {}))
end

local function with_policy(settings)
  if settings.redirect then settings.redirect = policy.of(settings.redirect) end
  return settings
end

-- ---- a cache ----

-- The last options and the settings made from them, which nobody changes: most programs connect
-- with the same few options each time. Options with tables or functions are not cached, as this
-- would keep them alive.
local recent = { given = {}, count = 0, settings = nil }

local PLAIN = { string = true, number = true, boolean = true }

local function is_recent(given)
  local last, count = recent.given, 0
  for name, value in pairs(given) do
    if last[name] ~= value then return false end
    count = count + 1
  end
  local settings = recent.settings
  return count == recent.count and settings ~= nil and settings.array_mt == default_array_mt()
end

local function remember(given, settings)
  local copied, count = {}, 0
  for name, value in pairs(given) do
    if not (PLAIN[type(value)] or value == core.null) then return end
    copied[name] = value
    count = count + 1
  end
  recent = { given = copied, count = count, settings = settings }
end

local NONE = {}

--- Returns the settings of a cluster. Raises like `connect`.
-- @tparam[opt] table given options of a connection, and `refresh`
-- @treturn table all settings, defaults included; must not be changed
function options.cluster(given)
  given = given or NONE
  if type(given) == "table" and is_recent(given) then return recent.settings end
  check(given, CLUSTER)
  local settings = with_policy(settle_tls(from_defaults(given)))
  remember(given, settings)
  return settings
end

--- The settings of a connection that a cluster makes.
-- @tparam table given the user's options
-- @tparam table settings the cluster's
-- @treturn table all settings
function options.over(given, settings)
  check(given, CONNECT)
  return with_policy(settle_tls(merge(given, settings), settings))
end

--- The options of `cluster:restore`.
-- @tparam[opt] table given `timeout`, `progress`, `replace`
-- @treturn table
function options.restore(given)
  options.check(given or {}, RESTORE)
  return given or {}
end

--- The options of dqlite.retry.
-- @tparam[opt] table given `timeout`, `retries`, `loop`
-- @treturn table
function options.retry(given)
  check(given or {}, RETRY)
  given = given or {}
  return {
    timeout = given.timeout or options.DEFAULTS.timeout,
    retries = given.retries or math.huge,
    loop = given.loop,
  }
end

--- The settings of one call.
-- @tparam table given the call's options
-- @tparam table settings the connection's
-- @tparam[opt] string shaped "fetch", "rows" or "pipeline", which have further options
-- @treturn table all settings
function options.call(given, settings, shaped)
  check(given, SHAPES[shaped] or CALL)
  return merge(given, settings)
end

--- The settings of a transaction.
-- @tparam[opt] table given `mode` and `on_error`
-- @treturn table
function options.transaction(given)
  check(given or {}, options.TRANSACTION)
  given = given or {}
  return { mode = given.mode or "immediate", on_error = given.on_error or "rollback" }
end

return options
