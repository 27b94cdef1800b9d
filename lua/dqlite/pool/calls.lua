--- The statement methods of a pool, and their retries. Each takes a connection, calls the same
-- method on it, and returns it to the pool. A call that was definitely not applied is retried on
-- another connection until its deadline.
-- @module dqlite.pool.calls

local cache_of = require "dqlite.pool.lifecycle".cache_of
local atomic = require "dqlite.client.atomic"
local calls = require "dqlite.client.calls"
local checkout = require "dqlite.pool.checkout"
local connection = require "dqlite.client.connection"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local eviction = require "dqlite.pool.eviction"
local lifecycle = require "dqlite.client.lifecycle"
local loops = require "dqlite.loop"
local options = require "dqlite.config.pool_options"
local outages = require "dqlite.pool.outage"
local pool_slots = require "dqlite.pool.slots"
local restore_id = require "dqlite.client.last_insert_id".restore
local retry = require "dqlite.client.retry"
local split = require "dqlite.config.options".split
local examined = require "dqlite.client.statement_info".examined

local error, ipairs, pcall, select, type = error, ipairs, pcall, select, type

local shortcuts = {}
local pool_calls = { shortcuts = shortcuts }

local BEGIN = core.wants.BEGIN -- returned by a C call that needs Lua's setup before it can send

local SETUP_FAILED = true -- returned by `take`, after the error, if the `setup` hook failed

local Connection = connection.Connection
local cutoff_of = outages.cutoff
local go_on, give_ready = calls.resume, checkout.give_ready
local take_ready, put_ready = pool_slots.take_ready, pool_slots.put_ready

-- ---- borrowing a connection, and retrying a call ----

-- Runs the `setup` hook, and returns the connection to the pool if the hook fails.
local function set_up(pool, conn, deadline, limit)
  local ok, done, err = pcall(checkout.run_user, pool, pool.options.setup, conn, deadline)
  conn:set_limit(limit)
  if ok and done then return conn end
  pcall(checkout.give, pool, conn, false)
  if not ok then error(done, 0) end
  return nil, err, SETUP_FAILED
end

--- Takes a connection from the pool and runs `setup` on it.
-- @tparam table pool already bound to a loop
-- @tparam number now the loop's current time
-- @tparam number deadline covers waiting, connecting and `setup`
-- @tparam number|false cutoff fail fast if an outage began before this time; false for never
-- @tparam[opt] number limit the deadline for all calls on the connection
-- @tparam[opt] boolean is_internal true if the application will never see the connection
-- @tparam[opt] boolean is_read true if the call will not wait for the write lock
-- @treturn table|nil
-- @treturn table|nil the error
-- @treturn boolean|nil true if a connection was obtained but `setup` failed
function pool_calls.take(pool, now, deadline, cutoff, limit, is_internal, is_read)
  limit = limit or false
  eviction.sweep(pool, now)
  local slot, err = pool.queue:take(now, deadline, cutoff, nil, is_read)
  if not slot then return nil, err end
  local conn
  conn, err = checkout.lease(pool, slot, deadline, cutoff, is_internal and not pool.options.setup,
    limit)
  if not (conn and pool.options.setup) then return conn, err end
  return set_up(pool, conn, deadline, limit)
end

--- Returns a connection to the pool, then returns or re-raises the outcome of its use.
-- @tparam table pool
-- @tparam table conn
-- @tparam boolean is_internal true if the application has never seen the connection
-- @tparam boolean ok the first result of pcall; the other results follow
function pool_calls.give_back(pool, conn, is_internal, ok, ...)
  -- `setup` may have kept a reference to the connection object, so the next user gets a new one.
  is_internal = is_internal and not pool.options.setup
  if not ok then
    pcall(checkout.give, pool, conn, is_internal)
    error((...), 0)
  end
  checkout.give(pool, conn, is_internal)
  return ...
end

--- Runs a function and returns the connection to the pool when the function or its coroutine ends.
-- @tparam table pool
-- @tparam table conn
-- @tparam function fn
-- @param ... its arguments
-- @return the function's results; its errors are re-raised
function pool_calls.with(pool, conn, fn, ...)
  pool_slots.mark_scoped(conn.lease)
  return pool_calls.give_back(pool, conn, false, pcall(fn, ...))
end

-- Takes a connection for a call, waiting at most `acquire_timeout`.
local function take(pool, now, deadline, cutoff, ...)
  return pool_calls.take(pool, now, pool.queue:limit(now, deadline), cutoff, deadline, ...)
end

-- Returns a call's deadline and its cutoff (the call fails fast if an outage began before that
-- time). Both derive from its timeout. Invalid options are reported later, by the call itself.
local function limits_of(pool, opts)
  pool:bind()
  local now, seconds = pool.loop.now(), lifecycle.timeout_of(opts, pool.settings)
  return now + seconds, cutoff_of(now, seconds)
end

local function is_idempotent(opts)
  return type(opts) == "table" and opts.idempotent or false
end

local function silently(conn, method, ...)
  local ok, value, err = conn:pcall_silently(method, conn, ...)
  if not ok then error(value, 0) end
  return value, err
end

local RUNS_STATEMENT = {}
for _, name in ipairs(calls.NAMES) do RUNS_STATEMENT[Connection[name]] = true end

-- True if a call needs no write lock. A linearizable read does on a node that cannot confirm it.
local function only_reads(pool, method, text, ...)
  if method == silently then return only_reads(pool, text, ...) end
  local _, opts = ...
  return RUNS_STATEMENT[method] and examined[text].is_read and (pool.slots.all_confirm
    or (type(opts) == "table" and opts.consistency or pool.settings.consistency) == "leader")
end

-- Calls a method on a pooled connection until it succeeds, fails permanently, or times out. If the
-- very first attempt cannot connect, there is no retry. If the method returns both a result and an
-- error, as a pipeline can, the error only triggers a retry; without one, the result is returned.
-- * `err`: the error of an earlier attempt, if any.
-- * `may_repeat`: retry if the call was definitely not applied.
-- * `once_more`: also retry once if the outcome is unknown.
local function run(pool, deadline, cutoff, err, may_repeat, once_more, method, ...)
  local tries, was_lost, result = err and 1 or 0, err ~= nil, nil
  local is_read = only_reads(pool, method, ...)
  while true do
    if err then
      local again = was_lost and may_repeat and retry.is_lost(err)
      if once_more and retry.is_in_doubt(err) then again, once_more = true, false end
      if not again or not retry.pause(pool.loop, tries, deadline) then
        if result ~= nil then return result end
        return nil, err
      end
      pool.observer:retried(err, tries)
    end
    tries = tries + 1
    local conn, refused
    conn, err, refused = take(pool, pool.loop.now(), deadline, cutoff, true, is_read)
    was_lost, result = was_lost or conn or refused, nil
    if conn then
      result, err = pool_calls.give_back(pool, conn, true, pcall(method, conn, ...))
      if err == nil then return restore_id(pool, result) end
    elseif pool.outage:rejects(deadline, cutoff) then
      return nil, err
    end
  end
end

-- ---- pool:fetch, pool:execute, etc.: borrow a connection for one call ----

-- Raises for a statement whose effect would be lost when its connection returns to the pool: an
-- open transaction is rolled back, and a connection with changed settings is closed.
local function refuse_stateful(info)
  local subject = info.kind == "define" and info.verb .. " on a temporary object" or info.verb
  errors.misuse(subject .. " cannot run through a pool, where the next statement may use another"
    .. " connection: " .. (info.control and "use pool:transaction"
      or "use the pool's `init` option for all connections, or pool:with for one"))
end

-- Handles a failure on the fast path (`take_ready`): returns the connection to the pool, then
-- re-raises a Lua error, or retries the call within its original deadline if that is safe.
local function recover(pool, name, conn, ok, raised, err, ...)
  pool_calls.give_back(pool, conn, true, ok, raised)
  local _, params, opts = ...
  local began, deadline = conn.core:times()
  local seconds = lifecycle.timeout_of(type(params) == "table" and opts, pool.settings)
  return run(pool, deadline, cutoff_of(began, seconds), err, true, is_idempotent(opts),
    Connection[name], ...)
end

-- Reports the end of a statement whose start the queue has reported. Takes the results of pcall.
local function report_end(pool, call, ok, value, err)
  pool.queue:report_end(call, not ok and errors.describe(value) or err)
  if not ok then error(value, 0) end
  if err then return nil, err end
  return value
end

local function run_plan(conn, _, plan)
  return atomic.perform(conn, plan)
end

-- Runs a statement on a shared connection, and on its own if the sender gives it back.
local function run_shared(pool, sender, deadline, cutoff, name, text, ...)
  local params, opts = ...
  local state, value, err, unreported
  if type(params) == "table" and select("#", ...) == 2 then
    local settings = name == "atomic" and params.settings
      or opts ~= nil and sender:settings_for(opts)
    state, value, err, unreported =
      pool.queue:submit(sender, deadline, cutoff, settings, name, text, params)
  else
    state, value, err, unreported =
      pool.queue:submit(sender, deadline, cutoff, false, name, text, ...)
  end
  if state == "done" and err then return nil, err end
  if state == "done" then return restore_id(pool, value) end
  local method = name == "atomic" and run_plan or Connection[name]
  if not unreported then
    return run(pool, deadline, cutoff, err, true, is_idempotent(opts), method, text, ...)
  end
  return report_end(pool, unreported,
    pcall(run, pool, deadline, cutoff, nil, true, is_idempotent(opts), silently, method, text, ...))
end

-- Runs a statement method with an explicit deadline, which must not be later than the timeout in
-- the call's options allows.
local function run_until(pool, deadline, cutoff, name, text, ...)
  local info, _, opts = examined[text], ...
  local sender = info.can_multiplex and pool.reads
    or info.can_batch and not (type(opts) == "table" and opts.consistency) and pool.writes
  if sender and sender:accepts(info) then
    return run_shared(pool, sender, deadline, cutoff, name, text, ...)
  end
  pool:bind()
  return run(pool, deadline, cutoff, nil, true, is_idempotent(opts), Connection[name], text, ...)
end

--- Runs a call with its own timeout and no other options.
-- @tparam table pool
-- @tparam number seconds at most the pool's `timeout`
-- @tparam string name the method: "fetch", "execute", ...
-- @tparam string text a statement whose info is not `is_stateful`
-- @param ... its parameters
-- @return what the call returns
function pool_calls.within(pool, seconds, name, text, ...)
  if not pool.loop then pool:bind() end
  local now = pool.loop.now()
  return run_until(pool, now + seconds, cutoff_of(now, seconds), name, text, ...)
end

-- Serves a read with the option `max_age` through the pool's result cache, created on first use.
local function fetch_cached(self, name, text, params, opts)
  local cache = self.cache
  local entry = cache and cache:find_valid(name, text, params, opts)
  if entry then return entry.value end
  local info = examined[text]
  if info.problem or info.kind == "unknown" then -- let the call report what is wrong with the SQL
    local deadline, cutoff = limits_of(self, opts)
    return run(self, deadline, cutoff, nil, true, false, Connection[name], text, params)
  elseif name == "execute" or not info.is_read then
    errors.misuse "option 'max_age' applies only to fetch calls whose statement writes nothing"
  end
  self:bind()
  return cache_of(self, run_until):call(name, text, params, opts)
end

for _, name in ipairs(calls.NAMES) do
  local call = core.call[name]
  shortcuts[name] = function(self, text, ...)
    local slots = self.slots or errors.check_self(self)
    local info, params, opts = examined[text], ...
    if info.is_stateful then refuse_stateful(info) end
    local count = info.params
    if (opts ~= nil or count ~= 1 and (count > 1 or params)) -- spares most calls the next tests
      and (type(params) == "table" or select(count + 1, ...)) then
      params, opts = split(count, ...)
      if type(opts) == "table" and opts.max_age ~= nil then
        return fetch_cached(self, name, text, params, opts)
      end
      -- The routes below expect options to follow a parameter table.
      if opts and params ~= ... then return shortcuts[name](self, text, params, opts) end
    end
    if slots.used_count >= self.multiplex_from and info.can_multiplex
      and self.reads:accepts(info) then
      local now, seconds = self.loop.now(), lifecycle.timeout_of(opts, self.settings)
      return run_shared(self, self.reads, now + seconds, cutoff_of(now, seconds), name, text, ...)
    end
    local conn, slot
    if not (info.can_batch and self.writes and self.writes:is_active()) then
      conn, slot = take_ready(slots, self.cluster.changes)
    end
    if conn then
      local want, result, err = call(conn.core, text, ...)
      if not want and info.is_read then
        put_ready(slots, slot, conn)
        return result
      elseif want ~= BEGIN or loops.can_wait(self.loop) then
        local ok = true
        if want then ok, result, err = pcall(go_on, conn, name, want, result, err, text, ...) end
        if not ok or err then return recover(self, name, conn, ok, result, err, text, ...) end
        give_ready(self, conn)
        if want and info.writes then return restore_id(self, result) end
        return result
      end
      checkout.give(self, conn, true)
    end
    local deadline, cutoff = limits_of(self, type(params) == "table" and opts)
    return run_until(self, deadline, cutoff, name, text, ...)
  end
end

shortcuts.fetch_arrays = shortcuts.fetchall

-- Runs a connection method with retries. `opts` are the call's options, `...` its arguments.
local function run_with(pool, opts, may_repeat, method, ...)
  local deadline, cutoff = limits_of(pool, opts)
  return run(pool, deadline, cutoff, nil, may_repeat, is_idempotent(opts), method, ...)
end

function shortcuts.executemany(self, text, list, opts)
  if type(list) ~= "function" then
    return run_with(self, opts, true, Connection.executemany, text, list, opts)
  end
  -- An iterator may yield and cannot be restarted, so there is no retry.
  local deadline, cutoff = limits_of(self, opts)
  local conn, err = take(self, self.loop.now(), deadline, cutoff, false)
  if not conn then return nil, err end
  return pool_calls.with(self, conn, Connection.executemany, conn, text, list, opts)
end

-- Runs a pipeline. To trigger a retry, it also returns a statement's error if the connection was
-- lost and either no write was applied or the pipeline is idempotent.
local function pipeline(conn, list, opts)
  local results, err = Connection.pipeline(conn, list, opts)
  local may_repeat_all = is_idempotent(opts)
  for i, result in ipairs(results or {}) do
    local failed = result.error
    if retry.is_lost(failed) or may_repeat_all and retry.is_in_doubt(failed) then
      err = err or failed
    elseif not may_repeat_all and (failed or not examined[list[i][1]].is_read) then
      return results
    end
  end
  return results, err
end

-- The connection reports malformed entries and transaction control, which no pipeline accepts.
local function check_entries(list)
  local previous
  for _, entry in ipairs(list) do
    local text = type(entry) == "table" and entry[1]
    local info = text ~= previous and type(text) == "string" and examined[text]
    if info and info.is_stateful and not info.control then refuse_stateful(info) end
    previous = text
  end
end

local function restore_ids(pool, results, err)
  if not results then return nil, err end
  for i = 1, #results do restore_id(pool, results[i]) end
  return results
end

function shortcuts.pipeline(self, list, opts)
  if type(list) == "table" then check_entries(list) end
  return restore_ids(self, run_with(self, opts, true, pipeline, list, opts))
end

function shortcuts.atomic(self, list, opts)
  errors.check_self(self)
  local plan, err = atomic.plan(list, opts, self.settings)
  if not plan then return nil, err end
  if not plan.can_group then check_entries(list) end
  if not (plan.can_group and self.writes and self.writes:accepts()) then
    return restore_ids(self, run_with(self, opts, true, atomic.perform, plan))
  end
  local deadline, cutoff = limits_of(self, opts)
  return restore_ids(self,
    run_shared(self, self.writes, deadline, cutoff, "atomic", plan.texts[1], plan, opts))
end

-- A script must not leave a transaction open, because the pool would silently roll it back.
local function script(conn, text, opts)
  local done, err = Connection.script(conn, text, opts)
  if done and conn:in_transaction() then
    errors.misuse "the script leaves a transaction open, which is rolled back: end it with COMMIT"
  end
  return done, err
end

-- A failed script may have been partly applied, so it is retried only if it is idempotent.
function shortcuts.script(self, text, opts)
  return run_with(self, opts, is_idempotent(opts), script, text, opts)
end

function shortcuts.ping(self)
  return run_with(self, nil, true, Connection.ping)
end

-- ---- transactions ----

--- Runs a function with a connection, and retries while `should_retry` agrees and time remains. A
-- failure to get the first connection is not retried.
-- @tparam table pool
-- @tparam function fn called with the connection; runs a transaction
-- @tparam number seconds the timeout for all attempts together
-- @tparam number retries the maximum number of retries
-- @tparam function should_retry called with the error, and with true if an outage makes the call
-- fail fast
-- @return what `fn` returns
function pool_calls.transact(pool, fn, seconds, retries, should_retry)
  pool:bind()
  local loop, has_connected, is_rejected = pool.loop, false, false
  local began = loop.now()
  local deadline, cutoff = began + seconds, cutoff_of(began, seconds)
  local function try()
    local conn, err, refused = take(pool, loop.now(), deadline, cutoff, false)
    is_rejected = not conn and pool.outage:rejects(deadline, cutoff)
    has_connected = has_connected or conn ~= nil or refused
    if not conn then return nil, err end
    return pool_calls.with(pool, conn, fn, conn)
  end
  local function may_repeat(problem) return has_connected and should_retry(problem, is_rejected) end
  return retry.loop(loop, try, deadline, retries, may_repeat, pool.observer)
end

--- See Pool:transaction.
function pool_calls.transaction(pool, fn, opts)
  errors.check_self(pool)
  if type(fn) ~= "function" then
    errors.misuse("a transaction requires a function, not a " .. type(fn))
  end
  local conn_opts, seconds, retries, once_more = options.transaction(opts,
    pool.settings.timeout, pool.options.retries)
  local function should_retry(problem, is_rejected)
    if is_rejected then return false end
    if retry.is_undone(problem) then return true end
    if not (once_more and retry.is_in_doubt(problem)) then return false end
    once_more = false
    return true
  end
  local function apply(conn) return conn:transaction(fn, conn_opts) end
  return pool_calls.transact(pool, apply, seconds, retries, should_retry)
end

return pool_calls
