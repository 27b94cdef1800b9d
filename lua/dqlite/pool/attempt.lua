--- One run of an optimistic transaction's function, whose statements are collected in a list
-- (docs/internals/group-commit.md, "Optimistic transactions"). Anything unusual ends it with the
-- verdict LOCK, so no rule about errors is repeated here.
-- @module dqlite.pool.attempt

local calls = require "dqlite.client.calls"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local examined = require "dqlite.client.statement_info".examined
local lazy = require "dqlite.pool.lazy_result"
local loops = require "dqlite.loop"
local options = require "dqlite.config.options"
local own_rowid = require "dqlite.client.own_rowid"
local strict = require "dqlite.client.strict"
local trial = require "dqlite.client.trial"

local math, error, ipairs, pcall, rawget = math, error, ipairs, pcall, rawget
local getinfo, setmetatable, type = debug.getinfo, setmetatable, type
local running, check_params, copy = loops.running, core.check_params, core.copy

local extensions = core.extensions
local TRIAL, READS = extensions.LIST_TRIAL, extensions.LIST_TRIAL + extensions.LIST_READS
local MAX_TRIALS = 10 -- each repeats all earlier statements
local MIN_WAIT_SECONDS = 0.05 -- a faster response has not waited for the lock
local BUSY_STEPS = 8
local COUNT_OFFSET = 9 -- in the body of a RESULT
local ATTEMPT = {} -- the key of an attempt in its `tx`

local Verdict = { __tostring = function() return "the optimistic transaction will run again" end }
local CONFLICT, LOCK = setmetatable({}, Verdict), setmetatable({}, Verdict)

--- An attempt is reused, for the next run of its function and then for other transactions.
---@class dqlite.pool.Attempt: dqlite.client.TrialPlan
---@field manager dqlite.pool.Optimistic
---@field plan dqlite.pool.TransactionPlan that of the whole transaction
---@field began number when that began
---@field settings table
---@field busy_left number? of `busy_timeout`, once it has waited for the lock
---@field waited number seconds for which it has waited for responses
---@field counted_in dqlite.pool.Congestion|false while it waits for one
---@field owner thread|false false between transactions
---@field request any in nginx, identifies the caller's request
---@field note_writes function|false in nginx, from `monitor_writes`
---@field has_noted boolean it has called that for a write of the application
---@field kind table|false the info of the application's first statement
---@field outer false? the scope of its coroutine before the run
---@field sent_at number
---@field changed string? after a conflict, the statement whose result was different
---@field texts string[] the statements that events have not reported yet
---@field lazy_results table[] those of dqlite.pool.lazy_result
---@field confirmed integer how many statements the latest responses cover
---@field trials integer
---@field writes boolean
---@field is_sending boolean
---@field uses_pool boolean the function may have made a call through the pool
---@field verdict table|false why the run does not count: CONFLICT, LOCK, or the caller's error
local Attempt = { CONFLICT = CONFLICT, LOCK = LOCK }
Attempt.__index = Attempt

---@param manager dqlite.pool.Optimistic
---@return dqlite.pool.Attempt
function Attempt.new(manager)
  return setmetatable({ manager = manager, infos = {}, params = {}, expected = {}, answers = {},
    bodies = {}, lazy_results = {}, texts = {}, can_group = true,
    enqueue = trial.enqueue, receive = trial.receive, run_refused = trial.refuse }, Attempt)
end

local function set_busy_timeout(self, seconds)
  local settings, timeout = self.manager.pool.settings, self.plan.timeout
  self.settings = not seconds and timeout <= settings.timeout and settings
    or setmetatable({ timeout = timeout, busy_timeout = seconds }, settings)
end

--- Takes on the caller's transaction.
---@param plan dqlite.pool.TransactionPlan
---@param began number
function Attempt:open(plan, began)
  local pool = self.manager.pool
  local context, monitor = pool.loop.context, pool.loop.monitor_writes
  self.plan, self.began, self.request = plan, began, context and context()
  self.note_writes = monitor and (self.note_writes or monitor(pool.settings.database))
  set_busy_timeout(self)
  self.busy_left, self.waited, self.counted_in = nil, 0, false
  self.owner = running()
end

---@param self dqlite.pool.Attempt
---@param now number
---@param is_served boolean
local function stop_waiting(self, now, is_served)
  local congestion = self.counted_in
  if congestion then congestion:remove(self, now, is_served) end
  self.counted_in = false
end

--- Ends the transaction, even if its coroutine is closed.
function Attempt:__close()
  if not self.owner then return end
  self.owner, self.request = false, nil
  if self.counted_in then stop_waiting(self, self.manager.pool.loop.now(), false) end
  self.manager:close(self)
end

--- Returns the attempt of a function's connection, until that function ends.
---@param tx table|false|nil
---@return dqlite.pool.Attempt|false|nil
function Attempt.of(tx)
  return tx and rawget(tx, ATTEMPT)
end

-- ---- stopping the function ----

local finish

-- The frame of this function marks the end of the application's part of the stack.
local function call_function(self, fn, tx)
  return finish(self, tx, pcall(fn, tx))
end

--- False if nginx has discarded the function, and reuses its coroutine.
---@return boolean
function Attempt:is_on_stack()
  for level = 1, math.huge do
    local frame = getinfo(self.owner, level, "f")
    if not frame then break end
    if frame.func == call_function then return true end
  end
  return false
end

--- Raises, to end the function. If it catches the error, the run still does not count.
function Attempt:stop()
  self.verdict = self.verdict or LOCK
  error(self.verdict, 0)
end

--- Makes the function stop at its next call.
function Attempt:note_pool_call()
  self.uses_pool = true
end

local function enter(tx)
  local self = tx[ATTEMPT]
  if not self then
    errors.check_self(tx)
    errors.misuse "the transaction has ended"
  end
  if self.verdict or self.uses_pool or self.owner ~= running() then self:stop() end
  return self
end

-- ---- sending the list ----

-- Lists share a batch only if their `busy_timeout` is the same, so theirs shrinks in steps.
local function note_wait(self, seconds)
  local total = self.manager.pool.settings.busy_timeout
  if seconds < MIN_WAIT_SECONDS and seconds < total / 2 then return end
  if total == 0 or total == math.huge then return end
  self.busy_left = math.max((self.busy_left or total) - seconds, 0)
  set_busy_timeout(self, math.ceil(self.busy_left / total * BUSY_STEPS) / BUSY_STEPS * total)
end

function Attempt:note_sent()
  self.sent_at = self.manager.pool.loop.now()
end

---@param index integer
function Attempt:note_changed(index)
  self.changed = self.infos[index].text
end

-- Sets the verdict. The pool has already retried what was certainly not applied.
local function send(self, flags)
  local manager, texts = self.manager, self.texts
  self.flags, self.sent_at, self.is_sending, self.verdict = flags, math.huge, true, LOCK
  texts[1] = texts[1] or "COMMIT"
  local began = manager.pool.loop.now()
  self.counted_in = manager.congestion:add()
  local outcome, err = manager:send(self)
  local now = manager.pool.loop.now()
  self.waited = self.waited + now - began
  stop_waiting(self, now, outcome ~= nil)
  for i = #texts, 1, -1 do texts[i] = nil end
  self.is_sending, self.method_settings = false, false
  if flags ~= READS then note_wait(self, now - self.sent_at) end
  if outcome == trial.DONE then
    self.verdict, self.confirmed = false, #self.infos
  elseif outcome == trial.CONFLICT then
    self.verdict = CONFLICT
  elseif err and (err.ambiguous or err.retryable and err.kind ~= "busy") then
    self.verdict = err
  end
end

local function try_out(self)
  self.trials = self.trials + 1
  if self.trials > MAX_TRIALS or not loops.can_wait(self.manager.pool.loop) then self:stop() end
  send(self, self.writes and TRIAL or READS)
  if self.verdict then self:stop() end
end

-- ---- what the function gets in place of a connection ----

---@type table<string, fun(tx: table, ...): any>
local methods = { strict = strict.new }
local Tx = { __name = "dqlite.optimistic_transaction" }

function methods:in_transaction() return Attempt.of(self) ~= false end

function Tx.give_up(tx) enter(tx):stop() end

Tx.__newindex = Tx.give_up
Tx.__tostring = function(tx) return Attempt.of(tx) and Tx.give_up(tx) or Tx.__name end
Tx.__index = function(tx, name) return methods[name] or Tx.give_up(tx) end

-- Only the field that the function reads must stay the same.
function Tx.observe(tx, i, field)
  if field ~= "rows_affected" and field ~= "last_insert_id" then return nil end
  local self = enter(tx)
  if self.confirmed < i then try_out(self) end
  local value = self.answers[i][field]
  if field == "rows_affected" then
    self.expected[i] = self.expected[i] or self.bodies[i]:sub(COUNT_OFFSET)
  elseif self.infos[i].inserts then
    if not value then self:stop() end
    self.expected[i] = self.bodies[i]
  end
  return value
end

-- Returns the parameters in the form of a plan. Mistakes are left to the run under the lock.
local function read_arguments(self, info, ...)
  local params, opts = options.split(info.params, ...)
  if opts then
    if opts.timeout or opts.busy_timeout or opts.consistency or info.no_rows then self:stop() end
    self.method_settings = options.call(opts, self.manager.pool.settings, "fetch")
  end
  params = copy(params)
  if params and check_params(info.numbering, info.text, params) then return params end
  if params or not check_params(info.numbering, info.text, ...) then self:stop() end
  return (...)
end

-- Has the node check the next statement's use of last_insert_rowid().
local function add_rowid_check(self)
  self.required = self.required or {}
  local position = #self.infos + 1
  local is_possible, test = own_rowid.require_rows(self.infos, position, self.required)
  if not is_possible then self:stop() end
  self.infos[position] = test
end

local function run_expanded(tx, name, info, ...)
  local self, text, params, opts = tx[ATTEMPT], calls.expand(info, ...)
  if not text then self:stop() end
  self.verdict = false
  if opts then return methods[name](tx, text, params, opts) end
  return methods[name](tx, text, params)
end

for _, name in ipairs(calls.NAMES) do
  local has_counts = name == "execute" or name == "query"
  methods[name] = function(tx, text, ...)
    local self = enter(tx)
    self.verdict = LOCK -- in case this call raises
    local info = examined[text]
    if info.takes_row then return run_expanded(tx, name, info, ...) end
    if info.reads_rowid then add_rowid_check(self) end
    local i = #self.infos + 1
    if info.problem or not info.can_group or i > extensions.LIST_MAX_STATEMENTS
      or info.returning and has_counts or info.no_rows and name ~= "execute" then
      self:stop()
    end
    if not self.kind and not text:find(" dqlite_", 1, true) then -- not that of `once` or a lock
      self.kind = info
      if not self.manager:admits(info) then self:stop() end
    end
    self.params[i], self.infos[i] = read_arguments(self, info, ...), info
    if self.note_writes and info.writes and self.kind and not self.has_noted then
      self.has_noted = true
      self.note_writes(true)
    end
    self.texts[#self.texts + 1], self.writes = text, self.writes or info.writes
    local result
    if info.yields_rows then
      self.method = name
      try_out(self)
      result, self.expected[i] = self.answers[i], self.bodies[i]
    else
      self.lazy_results[i], result = lazy.new(tx, i)
    end
    self.verdict = false
    return result
  end
end

-- ---- a run ----

-- The function may have failed over a lazy result, or after a write that would have failed first.
-- A trial with writes relies on the lease.
local function conclude(self, ok, ...)
  if ok and self.writes and not errors.is_failure(...) then return send(self, 0) end
  local is_settled = ok and self.confirmed == #self.infos
    and self.settings.consistency ~= "linearizable"
  local is_late = ok and self.manager.pool.loop.now() >= self.began + self.plan.timeout
  if self.writes and not is_settled or is_late then self.verdict = LOCK end
end

function finish(self, tx, ok, ...)
  tx[ATTEMPT] = false
  self.manager:leave(self)
  if self.note_writes then self.note_writes(false) end
  if not ok and (self.is_sending or type((...)) == "string" and (...):find "interrupted!$") then
    error((...), 0) -- the caller was cancelled
  end
  self.verdict = self.verdict or self.uses_pool and LOCK
  if not self.verdict then conclude(self, ok, ...) end
  -- After a timeout, a sender still needs the list, to skip its responses.
  local is_reused = not self.verdict or self.verdict == CONFLICT
  for i = #self.infos, 1, -1 do
    if self.lazy_results[i] then lazy.fill(self.lazy_results[i], self.answers[i]) end
    if is_reused then
      self.infos[i], self.params[i], self.expected[i] = nil, nil, nil
      self.answers[i], self.bodies[i], self.lazy_results[i], self.texts[i] = nil, nil, nil, nil
    end
  end
  return ok, ...
end

--- Runs the function, and commits if that is possible. The outcome is in `verdict`.
---@param fn function
---@return boolean ok
---@return any ... as from pcall
function Attempt:run(fn)
  local tx = setmetatable({ [ATTEMPT] = self }, Tx)
  self.confirmed, self.trials, self.method_settings = 0, 0, false
  self.required = false
  self.has_noted = false
  self.verdict, self.writes, self.is_sending, self.uses_pool = false, false, false, false
  self.kind, self.outer = false, self.manager:enter(self, tx)
  return call_function(self, fn, tx)
end

return Attempt
