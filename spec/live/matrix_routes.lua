--- The routes of the matrix: the objects that run statements, and the state that they are in.
--
-- `open(server, own)` returns the object, and passes whatever must be closed to `own`.
-- `send(target, step)` runs a statement and returns its result, or nil and the error. A step has
-- `call` (of spec/support/ways.lua), `sql`, `values`, `options` and `number`.
-- `enter(target, context, use)` calls `use` with the target for statements in that context.
-- `pooled`: outside a transaction, each statement may get another connection. `options` are added
-- to those of each call. `calls` replaces the usual methods. `driver`: it has the
-- API of another driver.
local dqlite = require "dqlite"
local live = require "spec.support.live"
local locking = require "spec.support.locking"
local lsqlite3 = require "dqlite.lsqlite3"
local luasql = require "dqlite.luasql"
local paths = require "spec.support.paths"
local proxy = require "spec.support.proxy"
local ways = require "spec.support.ways"

local unpack = table.unpack or rawget(_G, "unpack")

--- `multiplexed`, `batched` and `lock_free` are the sets of the texts that were run in that way.
local routes = { multiplexed = {}, batched = {}, lock_free = {} }

-- ---- connections and pools ----

local function connection(opts)
  return function(server, own) return own(server:connect(opts)) end
end

local function pool(opts)
  return function(server, own)
    return own(assert(dqlite.create_pool(server.address, server:options(opts))))
  end
end

local function strict(open)
  return function(...) return open(...):strict() end
end

-- A single value is passed alone and in a table in turn.
local function arguments(step)
  local values, method = step.values, step.call.name
  local list = { values }
  if method == "executemany" then
    list = { { values } }
  elseif method == "script" or step.number % 2 == 0 and (#values == 1 or not next(values)) then
    list = { values[1] }
  end
  list[#list + 1] = step.options
  return unpack(list)
end

local function send(target, step)
  local method = step.call.name
  if method ~= "pipeline" and method ~= "atomic" then
    return paths.call(target, method, step.sql, arguments(step))
  end
  return paths.call(target, method, { { step.sql, params = step.values } }, step.options)
end

local prepared = setmetatable({}, { __mode = "k" }) -- by cell, so that repeated calls share one

local function send_prepared(conn, step)
  if step.is_extra then return send(conn, step) end
  local statement, err = prepared[step.cell]
  if not statement then statement, err = conn:prepare(step.sql) end
  if not statement then return nil, err end
  prepared[step.cell] = statement
  return paths.call(statement, step.call.name, arguments(step))
end

local function enter(target, context, use)
  if not context.ending then return use(target) end
  local done, err = target:transaction(function(conn)
    local steps = use(conn)
    if context.ending == "ROLLBACK" then return nil, "undone" end
    return steps
  end, { mode = context.mode, on_error = "commit" })
  assert(done or err == "undone", err)
end

local function enter_borrowed(target, context, use)
  target:with(function(conn) enter(conn, context, use) end)
end

-- ---- an optimistic transaction ----

local function send_optimistic(tx, step)
  routes.lock_free[step.sql] = not locking.holds_lock(tx)
  return send(tx, step)
end

-- Uses the counts of a write before the function ends.
local function send_and_look(tx, step)
  local result, err = send(tx, step)
  if not result or step.call.name ~= "execute" then return result, err end
  return { rows_affected = result.rows_affected, last_insert_id = result.last_insert_id }
end

-- ---- a pool without a free connection ----

-- Records the texts that the senders complete. Returns a function that stops this.
local function record(queue)
  local wait = queue.wait
  function queue.wait(self, entry, check, sender)
    local texts = sender.kind == "read" and routes.multiplexed or routes.batched
    wait(self, entry, check, sender)
    texts[entry.text] = texts[entry.text] or entry.state == "done"
  end
  return function() queue.wait = nil end
end

-- The call waits between a read and a write, which must get their own results.
local function send_saturated(target, step)
  local held = assert(target:acquire())
  local stop_recording = record(target.queue)
  local read = dqlite.spawn(target.fetchval, target, "SELECT 42")
  local task = dqlite.spawn(pcall, send, target, step)
  local write = dqlite.spawn(target.execute, target, "UPDATE other SET n = n")
  dqlite.spawn(function() end):wait() -- the others have begun
  held:release()
  local value, outcome, ok, result, err = read:wait(), write:wait(), task:wait()
  stop_recording()
  assert(value == 42 and outcome.rows_affected == 1, "a concurrent call got a wrong result")
  if not ok then error(result, 0) end
  return result, err
end

-- ---- a pool that loses its cluster after the first call ----

local function open_proxied(server, own)
  local front = proxy.start(server.address)
  own { close = function() front:stop() end }
  local function translate() return front.address end
  return { front = front, open = function()
    return assert(dqlite.create_pool(server.address, server:options { translate = translate }))
  end }
end

local function enter_proxied(target, _, use)
  target.pool = target.open()
  local ok, err = pcall(use, target)
  target.pool:close(0)
  target.front:accept()
  if not ok then error(err, 0) end
end

local function send_unreachable(target, step)
  if step.number == 2 then
    target.front:refuse()
    target.front:cut()
  end
  if step.number > 1 then
    step.options = dqlite.options { max_age = 60, stale = 600, timeout = 0.002 }
  end
  return send(target.pool, step)
end

-- ---- the APIs of other drivers ----

local function open_luasql(server, own)
  return own(assert(luasql.dqlite({ server.address }, live.patient()):connect(server.database)))
end

local function send_luasql(conn, step)
  local cursor, _, err = conn:execute(step.sql, arguments(step))
  if not cursor or type(cursor) == "number" then return cursor, err end
  local rows = {}
  for row in function() return cursor:fetch({}, "a") end do rows[#rows + 1] = row end
  cursor:close()
  return rows
end

local function enter_luasql(conn, context, use)
  assert(conn:setautocommit(not context.ending))
  use(conn)
  if context.ending then assert(conn[context.ending:lower()](conn)) end
end

local function open_lsqlite3(server, own)
  lsqlite3.configure({ server.address }, live.patient())
  return own(lsqlite3.open(server.database))
end

local function send_lsqlite3(db, step)
  local statement, rows = db:prepare(step.sql), {}
  if not statement then return nil, db:errmsg() end
  statement:bind_names(step.values)
  while statement:step() == lsqlite3.ROW do rows[#rows + 1] = statement:get_named_values() end
  if statement:finalize() ~= lsqlite3.OK then return nil, db:errmsg() end
  return rows
end

local function enter_lsqlite3(db, context, use)
  if context.ending then assert(db:exec "BEGIN" == lsqlite3.OK, db:errmsg()) end
  use(db)
  if context.ending then assert(db:exec(context.ending) == lsqlite3.OK, db:errmsg()) end
end

local function open_resty(server, own)
  local shared = pool()(server, own)
  shared.settings.has_sqlite_rules = true -- as in the pools that it makes itself
  return ways.resty_on(shared)
end

local function send_resty(db, step)
  local result, message = db:query(step.sql, arguments(step))
  return result, not result and (db:last_error() or message) or nil
end

local function enter_resty(db, context, use)
  if context.ending then assert(db:query "BEGIN") end
  use(db)
  if context.ending then assert(db:query(context.ending)) end
end

-- ---- the routes ----

local CALLS = { script = { name = "script", of_counts = function() return 1 end,
  of_rows = function() return 1 end, counts = true } }
for _, call in ipairs(ways.CALLS) do CALLS[call.name] = call end

CALLS.luasql = { name = "conn:execute", counts = true, of_rows = CALLS.fetch.of_rows,
  of_counts = function(counts) return counts.rows_affected or 0 end }
CALLS.lsqlite3 = { name = "step", counts = true, of_rows = CALLS.fetch.of_rows, no_options = true,
  of_counts = function() return {} end }
CALLS.atomic = { name = "atomic", counts = true, of_rows = CALLS.fetch.of_rows }
CALLS.resty = CALLS["resty.dqlite's query"]

local SINGLE = "query execute fetch fetchall fetchone fetchval fetchcol"
local ALL = SINGLE .. " rows executemany pipeline script"

local AUTOCOMMIT = { name = "outside a transaction" }
local COMMITTED = { name = "in a transaction", ending = "COMMIT" }
local UNDONE = { name = "before a rollback", ending = "ROLLBACK", mode = "deferred" }
local READ_ONLY = { name = "in a read transaction", ending = "COMMIT", mode = "read" }
local OPTIMISTIC = { name = "in an optimistic transaction", ending = "COMMIT", mode = "optimistic" }
local REFUSING = { name = "before it refuses", ending = "ROLLBACK", mode = "optimistic" }

local BOTH, WRITABLE = { AUTOCOMMIT, COMMITTED }, { AUTOCOMMIT, COMMITTED, UNDONE }
local EVERY = { AUTOCOMMIT, COMMITTED, UNDONE, READ_ONLY }

routes.SATURATED =
  { name = "a saturated pool", open = pool { max_size = 1 }, send = send_saturated, pooled = true }

routes.OPTIMISTIC = { name = "an optimistic pool", open = pool { on_event = function() end },
  send = send_optimistic, pooled = true, calls = ALL, contexts = { OPTIMISTIC, REFUSING } }

routes.all = {
  { name = "a connection", open = connection(), calls = ALL, contexts = EVERY },
  { name = "a prepared statement", open = connection(), send = send_prepared, prepares = true,
    calls = SINGLE .. " rows executemany", contexts = { AUTOCOMMIT, UNDONE, READ_ONLY } },
  { name = "a pipeline", open = connection(), calls = "pipeline", contexts = BOTH },
  { name = "an atomic list", open = connection(), calls = "atomic", contexts = EVERY },
  { name = "a strict connection", open = strict(connection { statement_cache = 0 }), calls = ALL },
  { name = "a pool", open = pool(), pooled = true, calls = ALL, contexts = BOTH },
  { name = "a pool's pipeline", open = pool(), pooled = true, calls = "pipeline" },
  { name = "pool:with", open = pool(), enter = enter_borrowed, calls = ALL },
  { name = "a strict pool with hooks", pooled = true, calls = ALL, contexts = BOTH,
    open = strict(pool { setup = function() end, on_event = function() end }) },
  routes.OPTIMISTIC,
  { name = "an optimistic pool that uses counts", open = pool(), send = send_and_look,
    pooled = true, calls = "execute", contexts = { OPTIMISTIC } },
  routes.SATURATED,
  { name = "a saturated pool's atomic list", open = pool { max_size = 1 }, send = send_saturated,
    pooled = true, calls = "atomic" },
  { name = "a cache", open = pool(), pooled = true, options = { max_age = 60 } },
  { name = "a saturated cache", open = pool { max_size = 1 }, send = send_saturated, pooled = true,
    options = { max_age = 60 } },
  { name = "a cache in an outage", open = open_proxied, enter = enter_proxied, pooled = true,
    send = send_unreachable, options = { max_age = 60, stale = 600 }, is_unreachable = true },
  { name = "resty.dqlite", open = open_resty, send = send_resty, enter = enter_resty,
    calls = "resty", contexts = BOTH },
  { name = "LuaSQL", open = open_luasql, send = send_luasql, enter = enter_luasql, driver = true,
    calls = "luasql", contexts = WRITABLE },
  { name = "lsqlite3", open = open_lsqlite3, send = send_lsqlite3, enter = enter_lsqlite3,
    driver = true, calls = "lsqlite3", contexts = WRITABLE },
}

for _, route in ipairs(routes.all) do
  local calls = {}
  for name in (route.calls or SINGLE):gmatch "%S+" do calls[#calls + 1] = CALLS[name] end
  route.calls, route.contexts = calls, route.contexts or { AUTOCOMMIT }
  route.send, route.enter = route.send or send, route.enter or enter
end

return routes
