--- The options: their names, valid values and defaults.
-- @module dqlite.config.options

local check = require "dqlite.util.check"
local core = require "dqlite.core"
local policy = require "dqlite.policy"
local tls = require "dqlite.config.tls"

local math, pairs, select, setmetatable, type = math, pairs, select, setmetatable, type
local loaded = package.loaded

local options = {}

local MIB = 1024 * 1024

local in_nginx = rawget(_G, "ngx") ~= nil

-- ---- the tables ----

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

--- The names of the options that a single call cannot change, in order.
options.FIXED = {}
for name in pairs(CLUSTER) do
  if not CALL[name] then options.FIXED[#options.FIXED + 1] = name end
end
table.sort(options.FIXED)

-- Options of the fetch calls, of `rows` and of `pipeline`.
local SHAPES = {
  fetch = { consistency = check.one_of("leader", "linearizable") },
  rows = {
    consistency = check.one_of("leader", "linearizable"),
    arrays = check.flag,
    reuse = check.flag,
  },
  pipeline = { arrays = check.flag },
}
for shape, known in pairs(SHAPES) do
  for name, each in pairs(CALL) do known[name] = each end
  known.row_types = shape == "fetch" and known.row_types or nil
end
-- these limit a result that is held as a whole
SHAPES.rows.max_rows, SHAPES.rows.max_result_bytes = nil, nil
SHAPES.rows.idempotent = nil -- only pools use it, and they have no `rows`

options.TRANSACTION = {
  mode = check.one_of("immediate", "deferred", "exclusive", "read"),
  on_error = check.one_of("rollback", "commit"),
}

local RESTORE = { timeout = check.seconds, progress = check.fn, replace = check.flag }

local RETRY = { timeout = check.seconds, retries = check.count_or_none, loop = check.loop }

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

-- The option `null` is for rows by name and by position. Without it, each has its own default.
local function set_null(settings)
  if settings.null == nil then
    settings.null_by_name, settings.null_by_position = nil, core.null
  else
    settings.null_by_name = settings.null
    settings.null_by_position = settings.null
  end
  return settings
end

-- Under nginx, results get cjson's metatable for arrays, if cjson is loaded and has it. So even
-- empty results are encoded as arrays.
local function default_array_mt()
  local cjson = in_nginx and (loaded.cjson or loaded["cjson.safe"])
  return cjson and cjson.array_mt or nil
end

-- Returns the user's options over other settings, with TLS and the policy in the form that is used.
local function complete(given, base)
  local settings = {}
  for name, value in pairs(base) do settings[name] = value end
  for name, value in pairs(given) do settings[name] = value end
  settings.__index = settings -- it is the metatable of the settings of its calls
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
  return complete(check.options(given, CONNECT), options.DEFAULTS)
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
  local settings = complete(check.options(given, CLUSTER), options.DEFAULTS)
  remember(given, settings)
  return settings
end

--- The settings of a connection that a cluster makes.
-- @tparam table given the user's options
-- @tparam table settings the cluster's
-- @treturn table all settings
function options.over(given, settings)
  return complete(check.options(given, CONNECT), settings)
end

--- The options of `cluster:restore`.
-- @tparam[opt] table given `timeout`, `progress`, `replace`
-- @treturn table
function options.restore(given)
  return check.options(given, RESTORE)
end

--- The options of dqlite.retry.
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

--- The settings of one call.
-- @tparam table given the call's options
-- @tparam table settings the connection's
-- @tparam[opt] string shaped "fetch", "rows" or "pipeline", which have further options
-- @treturn table all settings
function options.call(given, settings, shaped)
  local own = setmetatable({}, settings)
  for name, value in pairs(check.options(given, SHAPES[shaped] or CALL)) do own[name] = value end
  return given.null ~= nil and set_null(own) or own
end

--- The settings of a transaction.
-- @tparam[opt] table given `mode` and `on_error`
-- @treturn table
function options.transaction(given)
  given = check.options(given, options.TRANSACTION)
  return { mode = given.mode or "immediate", on_error = given.on_error or "rollback" }
end

return options
