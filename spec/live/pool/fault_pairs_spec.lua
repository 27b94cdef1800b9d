-- Every writing call of a pool, with and without `idempotent`, meets every pair of faults. The
-- database shows what was applied, and so what the error may claim. The seed chooses the round
-- trips at which the faults occur, the reactions, and which calls are strict;
-- SCALE=n SEED=n runs more.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local in_loop = require "spec.support.in_loop"
local live = require "spec.support.live"
local paths = require "spec.support.paths"
local random = require "spec.support.random"
local scale = require "spec.support.scale"
local strict = require "dqlite.client.strict"

local SEED, SEEDS = tonumber(os.getenv "SEED" or 1), scale.count(1)

-- ---- the calls ----

-- Each write adds a row with the key of its case to `log`. For dictionaries, a trigger does that.
local SCHEMA = [[CREATE TABLE log (key); CREATE INDEX log_key ON log (key);
  CREATE TRIGGER added AFTER INSERT ON dqlite_dict BEGIN INSERT INTO log VALUES (new.key); END;
  CREATE TRIGGER changed AFTER UPDATE ON dqlite_dict BEGIN INSERT INTO log VALUES (new.key); END;
  CREATE TRIGGER deleted AFTER DELETE ON dqlite_dict BEGIN INSERT INTO log VALUES (old.key); END]]
local WRITE = "INSERT INTO log VALUES (?)"

-- A call has `run(pool, key, opts)`, and optionally: `writes`, if more than one; `in_parts`, if
-- they commit separately; `never_twice`, even with `idempotent`; `may_repeat`, even without it;
-- `before(pool, key)`, which runs without faults; and `reacts`, if it needs a reaction.
local CALLS = {}

local function add(name, run, call)
  call = call or {}
  CALLS[#CALLS + 1], call.name, call.run = call, name, run
end

local function copy(fields)
  local copied = {}
  for name, value in pairs(fields or {}) do copied[name] = value end
  return copied
end

local function add_statement(name, path, text)
  add(name, function(pool, key, opts)
    local arguments = { paths.arguments(path, text, key) }
    arguments[#arguments + 1] = dqlite.options(opts)
    return paths.call(pool, path.method, (table.unpack or unpack)(arguments))
  end)
end

paths.each(function(path)
  if path.prepared or path.method == "rows" then return end
  if not path.rows then return add_statement(path.name, path, WRITE) end
  local columns = path.method == "query" and "*" or "key" -- a star needs a transaction
  add_statement(path.name .. " with RETURNING", path, WRITE .. " RETURNING " .. columns)
end, "params")

local function list_of(key) return { { WRITE, key }, { "SELECT 1" }, { WRITE, key } } end
local function writer(key) return function(conn) conn:execute(WRITE, key) end end

add("OR FAIL", function(pool, key, opts)
  local text = "INSERT OR FAIL INTO log (rowid, key) VALUES (NULL, ?), (1, 'taken')"
  local _, err = pool:execute(text, { key }, dqlite.options(opts))
  if err.kind == "constraint" then return true end -- it promises that the first row was kept
  return nil, err
end)
add("atomic", function(pool, key, opts) return pool:atomic(list_of(key), opts) end, { writes = 2 })
add("a long pipeline", function(pool, key, opts)
  local list = list_of(key)
  for _ = 1, 20 do table.insert(list, 2, list[2]) end -- more than is sent at once
  return pool:pipeline(list, opts)
end, { writes = 2, in_parts = true })
add("script", function(pool, key, opts)
  local write = WRITE:gsub("%?", "'" .. key .. "'")
  return pool:script(("%s; SELECT 1; BEGIN; %s; COMMIT"):format(write, write), opts)
end, { writes = 2, in_parts = true })

-- Adds a call in both modes. `run` gets options with the mode.
local function add_in_modes(add_call, name, run, call)
  add_call(name, run, copy(call))
  add_call("optimistic: " .. name, function(pool, subject, opts, ...)
    opts = copy(opts)
    opts.mode = "optimistic"
    return run(pool, subject, opts, ...)
  end, copy(call))
end

add_in_modes(add, "transaction",
  function(pool, key, opts) return pool:transaction(writer(key), opts) end)
add_in_modes(add, "a transaction that checks", function(pool, key, opts)
  return pool:transaction(function(conn)
    if conn:fetchval("SELECT 1 FROM log WHERE key = ?", key) then return nil, "taken" end
    writer(key)(conn)
  end, opts)
end, { never_twice = true })
add_in_modes(add, "once", function(pool, key, opts)
  return pool:once(key, writer(key), { mode = opts.mode })
end, { never_twice = true })
add("once with a list", function(pool, key) return pool:once(key, list_of(key)) end,
  { writes = 2, never_twice = true })

local function set(pool, key) return pool:dict "d":set(key, 1) end

for _, method in ipairs { "set", "add", "replace", "incr", "expire", "delete" } do
  add("dict:" .. method, function(pool, key, opts)
    local dict = pool:dict("d", opts)
    return dict[method](dict, key, 3600)
  end, { before = method ~= "add" and set, never_twice = method == "add" or method == "incr" })
end

local function lock(pool, key) return pool:lock(key, { timeout = 0, ttl = 3600 }) end

add("lock", lock, { may_repeat = true })
add("lock:unlock", function(_, _, _, held) return held:unlock() end, { before = lock })
add("lock:renew", function(_, _, _, held) return held:renew() end,
  { before = lock, may_repeat = true })
add_in_modes(add, "lock:transaction",
  function(_, key, opts, held) return held:transaction(writer(key), opts) end,
  { before = lock, writes = 2 })

-- ---- functions that react to results ----

-- Without a fault, each writes once and returns nothing.
local REACTIONS = {
  function(conn, key) conn:execute(WRITE, conn:fetchone("SELECT ? AS key", key).key) end,
  function(conn, key)
    if not conn:fetchone "SELECT 1 AS one" then return nil, "no such row" end
    conn:execute(WRITE, key)
  end,
  function(conn, key)
    local done, err = conn:execute(WRITE, key)
    if not done then error("cannot log: " .. err) end
  end,
  function(conn, key)
    local done, err = conn:execute(WRITE, key)
    if not done then return nil, "cannot log: " .. err end
  end,
  function(conn, key)
    if not conn:atomic { { WRITE, key } } then return false, { status = 500 } end
  end,
  function(conn, key)
    if not pcall(function() live.count(conn:rows "SELECT 1") end) then error { status = 500 } end
    conn:execute(WRITE, key)
  end,
  function(conn, key)
    local ok, done = pcall(conn.transaction, conn, writer(key))
    if not (ok and done) then return nil, "the nested transaction failed" end
  end,
}

local function forget_migrations(pool)
  return pool:execute "DELETE FROM dqlite_migrations"
end

local function add_reacting(name, run, call)
  call.reacts = true
  add(name .. " that reacts", function(pool, key, _, held, reaction, is_strict)
    local function fn(conn) return reaction(conn, key) end
    local function wrap(object) return is_strict and strict.new(object) or object end
    local ok, done, err = pcall(run, wrap(pool), fn, {}, key, wrap(held))
    if ok then return done, err end
    return nil, is_strict and dqlite.error_behind(done) or "raised " .. tostring(done)
  end, call)
end

add_in_modes(add_reacting, "a transaction",
  function(db, fn, opts) return db:transaction(fn, opts) end)
add_in_modes(add_reacting, "a transaction with on_error", function(db, fn, opts)
  return db:transaction(fn, { on_error = "commit", mode = opts.mode })
end)
add_in_modes(add_reacting, "once", function(db, fn, opts, key) return db:once(key, fn, opts) end)
add_in_modes(add_reacting, "lock:transaction",
  function(_, fn, opts, _, held) return held:transaction(fn, opts) end,
  { before = lock, writes = 2 })
add_reacting("a migration",
  function(db, fn) return dqlite.migrate(db, { { name = "react", fn } }) end,
  { before = forget_migrations })

-- ---- the faults ----

-- Each runs just before a request is sent, and returns true to end the connection instead.
local FAULTS = {
  { "lost request", function(_, session) return session:take() end },
  { "lost response", function(case) case.loses_response = true end },
  { "busy", function(case) case.lock = case.observer:begin() end },
  { "no leader", function(case)
    case.refusals = case.faults[1] and 2 or math.huge
    return true
  end },
  { "deadline", function(case) live.advance_clock(case.pool.settings.timeout) end },
  { "closed pool", function(case) return case.pool:close(0) end },
}

local function unlock(case)
  case.lock = case.lock and not assert(case.lock:rollback())
end

local function before_request(case, session)
  unlock(case)
  case.trips = case.trips + 1
  if not case.faults[1] or case.trips < case.faults[1].at then return false end
  case.trips = 0
  return table.remove(case.faults, 1).inject(case, session)
end

local function faulty_stream(case, stream)
  local methods = { core_socket = false }
  local function cut() -- for good, since the library would otherwise drain the connection
    methods.send, methods.recv = cut, cut
    return nil, "closed", "injected"
  end
  function methods.send(_, session, deadline)
    if session:is_busy() and before_request(case, session) then return cut() end
    return stream:send(session, deadline)
  end
  function methods.recv(_, session, deadline)
    local done, kind, reason = stream:recv(session, deadline)
    if not (case.loses_response and session:is_busy()) then return done, kind, reason end
    case.loses_response = false
    return cut()
  end
  return setmetatable(methods, { __index = function(_, name)
    return stream[name] and function(_, ...) return stream[name](stream, ...) end
  end })
end

local function faulty_loop(case)
  local loop = in_loop.hooked {}
  local connect, sleep = loop.connect, loop.sleep
  function loop.sleep(seconds) return sleep(math.min(seconds, 0.001)) end
  function loop.connect(...)
    case.refusals = case.refusals - 1
    if case.refusals < 0 then return faulty_stream(case, assert(connect(...))) end
    if case.refusals == math.huge then live.advance_clock(case.pool.settings.timeout / 2) end
    return nil, "connect", "injected"
  end
  return loop
end

-- The second attempt to release a lock ignores `busy_timeout`. After the fault "busy", it would
-- wait for the pool's whole timeout.
local function shorten_releases(pool)
  local execute_urgent = pool.execute_urgent
  function pool.execute_urgent(_, seconds, ...)
    return execute_urgent(pool, math.min(seconds, 0.1), ...)
  end
end

-- ---- a case ----

-- Returns what is wrong with the outcome of a call that has applied so many writes.
local function violation(call, opts, applied, done, err)
  local writes = call.writes or 1
  local may_repeat = call.may_repeat or opts.idempotent and not call.never_twice
  if applied > writes and not may_repeat then return "applied twice" end
  if done then return applied < writes and "succeeded without being applied" end
  if call.reacts and getmetatable(err) ~= "dqlite.error" then return "the function's reaction" end
  err = type(err) == "table" and err or {}
  if err.retryable and (applied > 0 or err.ambiguous) then return "wrongly retryable" end
  local is_partial = call.in_parts and applied < writes and (err.index or err.partial)
  return applied > 0 and not (err.ambiguous or is_partial) and "applied, but not ambiguous"
end

live.each("after two faults, the error tells what was applied", function(server)
  local observer, last_key = nil, 0

  before_each(function()
    local pool = assert(dqlite.create_pool(server.address, server:options()))
    assert(dqlite.migrate(pool, { "SELECT 1" }, { baseline = "none" }))
    assert(set(pool, "first") and pool:script(SCHEMA) and pool:once("first", list_of "first"))
    pool:close()
    observer = server:connect { busy_timeout = 0 }
  end)

  -- As a write, this waits for those that the node has already received.
  local function take_count(key)
    local opts = dqlite.options { busy_timeout = live.FOREVER }
    return assert(observer:execute("DELETE FROM log WHERE key = ?", { key }, opts)).rows_affected
  end

  -- Returns the violation, if any, and the number of round trips since the last fault.
  local function run(call, opts, faults, is_batched, ...)
    last_key = last_key + 1
    local case, key = { observer = observer, faults = {}, trips = 0, refusals = 0 }, "k" .. last_key
    case.pool = assert(dqlite.create_pool({ server.address },
      server:options { loop = faulty_loop(case), busy_timeout = 0 }))
    shorten_releases(case.pool)
    local state = call.before and assert(dqlite.retry(function()
      return call.before(case.pool, key)
    end))
    take_count(key)
    case.faults, case.trips, case.pool.writes.active_until = faults, 0, is_batched and math.huge
    local done, err = call.run(case.pool, key, opts, state, ...)
    case.pool:close(0)
    eventually("the pool's sender has ended", function() return case.pool:stats().size == 0 end)
    unlock(case)
    local wrong = violation(call, opts, take_count(key), done, err)
    return wrong and ("%s (%s)"):format(wrong, tostring(err)), case.trips
  end

  local function run_pairs(call, opts, seed, violations, ...)
    local generator, wrong, trips = random(seed + #call.name), run(call, opts, {}, false, ...)
    assert(not wrong and trips > 0, wrong)
    local function place(fault) -- the last round trip commits, so it matters most
      return { inject = fault[2], at = generator:chance(0.5) and trips or generator:upto(trips) }
    end
    for _, first in ipairs(FAULTS) do
      for _, second in ipairs(FAULTS) do
        wrong = run(call, opts, { place(first), place(second) }, generator:chance(0.5), ...)
        violations[#violations + 1] = wrong and ("SEED=%d, %s, then %s%s: %s")
          :format(seed, first[1], second[1], opts.idempotent and ", idempotent" or "", wrong) or nil
      end
    end
  end

  for index, call in ipairs(CALLS) do
    it(call.name, function()
      local violations = {}
      for seed = SEED, SEED + SEEDS - 1 do
        if call.reacts then
          for i = 1 + (seed + index) % 2, #REACTIONS, 2 do -- the next call or seed has the others
            run_pairs(call, {}, seed, violations, REACTIONS[i], (seed + index + i) % 8 > 4)
          end
        else
          run_pairs(call, {}, seed, violations)
          run_pairs(call, { idempotent = true }, seed, violations)
        end
      end
      assert.equal("", table.concat(violations, "\n"))
    end)
  end
end)
