--- A pool's cache of results, for calls with the option `max_age`. Results stay valid until the
-- next commit. To detect commits, a dedicated connection reads SQLite's `data_version`, which
-- changes whenever another connection commits. One check per `max_age` covers all results, and its
-- age is counted from when the request was sent.
--
-- A "version" is a table that stands for one state of the database and is compared by identity. A
-- new one is created whenever `data_version` or the connection changes. Each result is stored with
-- the version that was current before its statement was sent, and is valid while that one is
-- current. The result of a volatile query (dqlite.pool.volatility) also expires after `max_age`.
-- @module dqlite.pool.cache

local connection = require "dqlite.client.connection"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local lifecycle = require "dqlite.client.lifecycle"
local loops = require "dqlite.loop"
local new_dedicated = require "dqlite.pool.dedicated"
local pool_options = require "dqlite.config.pool_options"
local outages = require "dqlite.pool.outage"
local records = require "dqlite.pool.call_record"
local retry = require "dqlite.client.retry"
local volatility = require "dqlite.pool.volatility"

local math, table, error, getmetatable, next = math, table, error, getmetatable, next
local pcall, setmetatable, tostring, type = pcall, setmetatable, tostring, type
local math_type = math.type -- nil before Lua 5.3

local LEADER_READ, NO_PARAMS = require "dqlite.config.options".LEADER_READ, {}
local until_commit = pool_options.until_commit

local caches = {}

local Cache = {}
Cache.__index = Cache

-- If one caller's query takes longer than this, a caller that waits for it sends its own, in case
-- the first caller's coroutine has died.
local TAKEOVER_SECONDS = 1

local function new_version(seen)
  return {
    seen = seen, -- when it was last confirmed
    needs_catalog = false, -- true once a call depends on whether its query is volatile
    catalog = nil, -- from dqlite.pool.volatility; nil until it has been read
  }
end

--- Creates an empty cache.
-- @tparam table pool
-- @tparam function run_statement runs one on the pool, bypassing the cache (dqlite.pool.calls)
function caches.new(pool, run_statement)
  return setmetatable({
    pool = pool,
    run_statement = run_statement,
    texts = {}, -- SQL text -> method -> parameters -> entry; see `key_of`
    order = {}, -- the same entries, oldest first, at the indexes `first` to `last`
    first = 1,
    last = 0,
    dedicated = new_dedicated(pool), -- keeps the channel of `reader`
    data_version = false, -- the last result of PRAGMA data_version
    reader = false, -- the connection that read `data_version`; the value is per connection
    version = new_version(-math.huge), -- replaced when a commit is detected
    checked_at = -math.huge, -- when the last successful `data_version` query began
    written_at = -math.huge, -- when the pool itself last wrote
    checking_since = false, -- when the `data_version` query in progress began
    check_done = loops.cond(pool.loop), -- wakes the callers that wait for that query
  }, Cache)
end

-- ---- keys ----

-- True if the value can serve directly as a table key: any value that equals it in Lua is also the
-- same value in SQL.
local function is_simple(value)
  local kind = type(value)
  if kind ~= "number" then return kind == "string" end
  if math_type then return math_type(value) == "integer" end
  return value == value
end

local BOXED = getmetatable(core.real(0))

local function text_of_boxed(value)
  local bytes = tostring(value)
  local kind = core.is_list(value) and "list" or value == core.blob(bytes) and "blob"
    or bytes:find "^-?%d+$" and value == core.int64(bytes) and "int64" or "real"
  return kind .. #bytes .. ":" .. bytes
end

-- Numbers for objects, such as the option `array_mt`. Unlike addresses, they are never reused.
local serials, last_serial = setmetatable({}, { __mode = "k" }), 0

-- Serializes a parameter or an option for use in a key.
local function text_of(value)
  local kind = type(value)
  if kind == "string" then return #value .. ":" .. value end
  if kind == "number" then
    return math_type and is_simple(value) and "=" .. value or ("%.17g"):format(value)
  end
  if kind == "boolean" or kind == "cdata" then return tostring(value) end
  if kind == "userdata" and getmetatable(value) == BOXED then return text_of_boxed(value) end
  if not serials[value] then
    last_serial = last_serial + 1
    serials[value] = last_serial
  end
  return "#" .. serials[value]
end

local function text_of_all(values)
  local parts = {}
  for name, value in next, values do
    parts[#parts + 1] = (type(name) == "number" and name or text_of(name)) .. "=" .. text_of(value)
  end
  table.sort(parts)
  return table.concat(parts, "\1")
end

-- Results are indexed by SQL text, method name and parameter key. A single string or integer
-- parameter is used directly as the key; any other parameters are serialized to a string.
-- Serialized keys are stored under these alternative method names, so that they cannot collide with
-- direct keys. Options that affect the result are appended to the name.
local GROUPS = { fetch = "fetch all", fetchall = "fetchall all", fetchone = "fetchone all",
  fetchval = "fetchval all", fetchcol = "fetchcol all", query = "query all" }

local function key_of(name, params)
  local position, first = next(params)
  if position == nil then return GROUPS[name], "" end
  if position == 1 and is_simple(first) and next(params, 1) == nil then return name, first end
  return GROUPS[name], text_of_all(params)
end

local function find(self, text, name, key)
  local by_name = self.texts[text]
  local by_key = by_name and by_name[name]
  return by_key and by_key[key]
end

local function add(self, entry)
  local by_name = self.texts[entry.text] or {}
  local by_key = by_name[entry.name] or {}
  self.texts[entry.text], by_name[entry.name], by_key[entry.key] = by_name, by_key, entry
end

local function remove(self, entry)
  local by_name = self.texts[entry.text]
  by_name[entry.name][entry.key] = nil
  if not next(by_name[entry.name]) then by_name[entry.name] = nil end
  if not next(by_name) then self.texts[entry.text] = nil end
end

-- ---- detecting commits with PRAGMA data_version ----

local READ_VERSION = "PRAGMA data_version"

-- Returns the connection and its `data_version`; or closes it, and returns nil and the error.
local function query_version(conn, deadline)
  conn:set_limit(deadline)
  local data_version, err = conn:fetchval(READ_VERSION, NO_PARAMS, LEADER_READ)
  if data_version then return conn, data_version end
  conn:close()
  return nil, err
end

-- A call that can fall back on a stale result does so instead of retrying.
local function may_retry(pool, err, call)
  return retry.is_lost(err) and call.cutoff ~= outages.FALLBACK and pool:is_open()
    and not pool.outage:rejects(call)
end

-- Reads `data_version` on a new connection, and retries like any other read (dqlite.pool.borrow): a
-- failure to connect is final unless the call has already lost a connection.
local function reconnect(pool, call, was_lost)
  local tries = 0
  while true do
    local channel, result = pool.outage:connect(call)
    local conn = channel and connection.new(channel, pool.settings)
    if conn then conn, result = query_version(conn, call.deadline) end
    if conn then return conn, result end
    tries, was_lost = tries + 1, was_lost or channel ~= nil
    local again = was_lost and may_retry(pool, result, call)
    if not (again and retry.pause(pool.loop, tries, call.deadline)) then return nil, result end
    pool.observer:retried(result, tries)
  end
end

-- Reads the catalog of the current version, and then `data_version` again to prove that it is that
-- version's. This waits until a version has passed a check, so frequent commits do not cause it.
local function read_catalog(version, before, conn, deadline)
  local catalog = volatility.read_catalog(conn)
  local kept, after = query_version(conn, deadline)
  if after == before then version.catalog = catalog end
  return kept, after
end

-- Reads `data_version`, on the previous connection if that still goes to the leader. Returns the
-- connection and the value, or nil and an error.
local function read_version(self, call)
  local pool, conn = self.pool, self.reader
  local limit = pool.outage:check_limit(call)
  if not self.dedicated:take(limit) then return reconnect(pool, call, false) end
  local version, before = self.version, self.data_version
  local kept, data_version = query_version(conn, limit)
  if data_version == before and version.needs_catalog and version.catalog == nil then
    kept, data_version = read_catalog(version, data_version, conn, limit)
  end
  if kept then return kept, data_version end
  return reconnect(pool, call, true)
end

local function check_version(self, now, call)
  self.checking_since = now
  local ok, conn, data_version = pcall(read_version, self, call)
  self.checking_since = false
  self.check_done:signal()
  if not ok then error(conn, 0) end
  if not conn then return nil, data_version end
  if self.data_version ~= data_version or self.reader ~= conn then
    self.version = new_version(now)
  end
  self.reader, self.data_version = conn, data_version
  self.version.seen = math.max(self.version.seen, now)
  self.checked_at = math.max(self.checked_at, now)
  self.dedicated:put(conn.channel)
  return true
end

-- Waits for another caller's query, which began at `began`. Returns true, or nil and an error.
local function wait(pool, done, began, call)
  local outage = pool.outage
  if outage:rejects(call) then return outage:reject() end
  if pool.loop.now() >= call.deadline then
    return nil, outage:error() or errors.new {
      kind = "timeout",
      message = "the leader did not confirm or refresh the cached result in time",
      retryable = true,
    }
  end
  done:wait(math.min(outage:limit(call), began + TAKEOVER_SECONDS))
  return true
end

-- Ensures that `data_version` was read at the time `since` or later, by querying it or by waiting
-- for another caller's query. Returns true, or nil and an error.
local function ensure_checked(self, since, call)
  local loop = self.pool.loop
  while self.checked_at < since do
    local now = loop.now()
    if not self.checking_since or now - self.checking_since > TAKEOVER_SECONDS then
      return check_version(self, now, call)
    end
    local ok, err = wait(self.pool, self.check_done, self.checking_since, call)
    if not ok then return nil, err end
    if not self.checking_since then self.check_done:signal() end -- wake the next waiter
  end
  return true
end

--- Forces a version check before the next cached result is used. Call it whenever the pool may have
-- written.
function Cache:invalidate()
  self.written_at = self.pool.loop.now()
end

--- True if the cache has a connection, idle or in use.
function Cache:is_connected()
  return self.reader and self.reader.channel:is_open()
end

--- Closes the cache's connection if it is idle, or if nginx has discarded the caller that used it.
function Cache:close_idle()
  self.dedicated:close()
  if self.reader and self.reader.channel:was_left() then self.reader.channel:close() end
end

-- ---- storing and looking up results ----

local function new_entry(text, name, key)
  return {
    text = text, name = name, key = key,
    value = nil,
    version = false, -- the version to which `value` belongs; false until there is a result
    sent = -math.huge, -- when the query for `value` began
    is_stable = nil, -- true if only a commit can change the result; nil until that is known
    run = false, -- the query in progress, with its `version`, `began` and the condition `done`
  }
end

-- Adds an entry and returns it, or returns the one that another caller has added for the same key.
local function store(self, entry)
  local found = find(self, entry.text, entry.name, entry.key)
  if found then return found end
  self.last = self.last + 1
  self.order[self.last] = entry
  add(self, entry)
  if self.last - self.first >= self.pool.options.max_cached then
    remove(self, self.order[self.first])
    self.order[self.first], self.first = nil, self.first + 1
  end
  return entry
end

-- Below, `read` is a table with `name`, `params`, `opts` (without the cache's options), `began`,
-- `timeout`, `stale`, `since` (the result must have been valid at that time or later) and
-- `until_commit` (see dqlite.config.pool_options).

-- Returns the last time at which a result is known to have been valid. The cache's connection
-- cannot see temporary tables and views, so any query may be volatile in a pool that has them.
local function valid_at(self, entry, read)
  local version = entry.version
  if entry.is_stable == nil and version.catalog then
    entry.is_stable = not self.pool.slots.has_temporary
      and volatility.is_stable(entry.text, version.catalog)
  end
  if entry.is_stable or read.until_commit then return math.max(entry.sent, version.seen) end
  return entry.sent
end

local function is_valid(self, entry, read, version)
  return entry.version == version and valid_at(self, entry, read) >= read.since
end

-- Runs the statement, stores its result, and wakes the callers that wait for it.
local function refresh(self, entry, read, call)
  local version, began = self.version, self.pool.loop.now()
  local run = entry.run and entry.run.version == version and entry.run
    or { version = version, began = began, done = false, outcome = false }
  entry.run, run.began = run, began
  local ok, value, err = pcall(self.run_statement, self.pool, call, read.name,
    entry.text, read.params, read.opts)
  if entry.run == run then entry.run = false end
  run.outcome = ok and err == nil and "succeeded" or "failed"
  if run.done then run.done:signal() end
  if not ok then error(value, 0) end
  if err ~= nil then return nil, err end
  if began >= entry.sent then
    entry.value, entry.version, entry.sent, entry.is_stable = value, version, began, nil
  end
  return value
end

local function can_join(self, run)
  return run and run.version == self.version
    and self.pool.loop.now() < run.began + TAKEOVER_SECONDS
end

-- Waits for another caller's run of the statement, if there is one; otherwise runs it. An error is
-- not shared, since it may be due to that caller's options.
local function join_or_refresh(self, entry, read, call)
  while can_join(self, entry.run) do
    local run = entry.run
    self.pool.queue:unblock()
    run.done = run.done or loops.cond(self.pool.loop)
    local ok, err = wait(self.pool, run.done, run.began, call)
    if not ok then return nil, err end
    if run.outcome then run.done:signal() end -- wake the next waiter
    if is_valid(self, entry, read, run.version) or is_valid(self, entry, read, self.version) then
      return entry.value
    end
    if run.outcome == "failed" then break end
  end
  return refresh(self, entry, read, call)
end

-- Returns the cached result if it is still valid; otherwise a new one.
local function run(self, entry, read, call)
  local ok, err = ensure_checked(self, read.since, call)
  if not ok then return nil, err end
  if not read.until_commit then self.version.needs_catalog = true end
  entry = store(self, entry)
  if is_valid(self, entry, read, self.version) then return entry.value end
  return join_or_refresh(self, entry, read, call)
end

-- True if the cached result was last known to be valid at most `stale` seconds before the call, so
-- that it may be returned if the leader is unreachable.
local function may_be_stale(self, entry, read)
  return entry.version and read.began - valid_at(self, entry, read) <= read.stale
end

local function new_fallback_call(read, seconds)
  return records.set_wait(records.new(read.began, seconds), read.began + seconds, outages.FALLBACK)
end

-- True if the leader seems reachable, judging by a trivial query with a short timeout. The call's
-- own statement cannot serve as the test, because it may be slow even on a healthy leader.
local function is_leader_up(self, entry, read)
  local pool = self.pool
  local call = new_fallback_call(read, math.min(outages.FALLBACK_AFTER_SECONDS, read.timeout))
  if not ensure_checked(self, read.since, call) then
    return pool.outage:last_contact() > read.began and not pool.outage:error()
  end
  if is_valid(self, entry, read, self.version) or self.checked_at >= read.began then return true end
  local _, err = self.run_statement(pool, call, "fetchval", "SELECT 1", NO_PARAMS, LEADER_READ)
  return not (err and err.fatal)
end

local function run_or_stale(self, entry, read)
  if not is_leader_up(self, entry, read) then return entry.value end
  local value, err = run(self, entry, read, new_fallback_call(read, read.timeout))
  if err == nil then return value end
  if errors.cause_of(err) == "oversized" then return nil, err end
  if err.fatal or err.kind == "timeout" then return entry.value end
  return nil, err
end

--- The fast path: returns the entry for a call if it is valid without a version check. Handles only
-- calls with no other options than `max_age` and `stale`.
-- @tparam string name "fetch", "fetchval", ...
-- @tparam string text
-- @tparam table params
-- @tparam table opts from dqlite.options, with `max_age`
-- @treturn table|nil the entry, whose `value` is the result
function Cache:find_valid(name, text, params, opts)
  local max_age, other = opts.max_age, next(opts, (next(opts)))
  if other and opts.stale then other = next(opts, other) end
  if other or type(max_age) ~= "number" then return nil end
  local group, key = key_of(name, params)
  local entry, checked_at = find(self, text, group, key), self.checked_at
  if not (entry and entry.version == self.version and checked_at >= self.written_at) then
    return nil
  end
  local since = self.pool.loop.now() - max_age
  if checked_at >= since and (entry.is_stable or until_commit[opts] or entry.sent >= since) then
    return entry
  end
end

--- Runs a call whose result is not cached or may be out of date.
-- @tparam string name "fetch", "fetchval", ...
-- @tparam string text
-- @tparam table params
-- @tparam table opts with `max_age`
-- @return the call's result; a table is the cache's own, and must be copied for the application
-- @treturn dqlite.error|nil the error
function Cache:call(name, text, params, opts)
  local pool, max_age = self.pool, opts.max_age
  local others, stale, shape = pool_options.cached(opts, pool.settings)
  if others.consistency == "linearizable" or not pool:is_open() then
    return pool[name](pool, text, params, others)
  end
  local group, key = key_of(name, params)
  if shape then group = group .. "\1" .. text_of_all(shape) end
  local entry, now = find(self, text, group, key) or new_entry(text, group, key), pool.loop.now()
  local read = { name = name, params = core.copy(params), opts = others, began = now,
    timeout = lifecycle.timeout_of(opts, pool.settings), stale = stale,
    since = math.max(self.written_at, now - max_age), until_commit = until_commit[opts] }
  if may_be_stale(self, entry, read) then return run_or_stale(self, entry, read) end
  return run(self, entry, read, records.new(now, read.timeout))
end

return caches
