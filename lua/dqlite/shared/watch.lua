--- Watches the result of a query, see Pool:watch. It is a cached read: the pool runs the query
-- again only after a commit.
-- @module dqlite.shared.watch

local errors = require "dqlite.error"
local examined = require "dqlite.client.statement_info".examined
local loops = require "dqlite.loop"
local check = require "dqlite.util.check"

local math, error, pairs, setmetatable, type = math, error, pairs, setmetatable, type
local metatable_of = debug.getmetatable

local watch = {}

local OPTIONS = { interval = check.seconds }
local AT_ONCE = 1e-6 -- a `max_age` that no earlier answer meets
local NAP = 0.5 -- seconds after which a watch looks whether it has to end

local function copy(fields)
  local copied = {}
  for key, value in pairs(fields) do copied[key] = value end
  return copied
end

-- Other callers of the pool have the same tables, which the program must be free to change.
local function copy_rows(rows)
  local copied = {}
  for i = 1, #rows do copied[i] = copy(rows[i]) end
  return setmetatable(copied, metatable_of(rows))
end

local function is_same(a, b)
  if a == b then return true end
  if type(a) ~= "table" or type(b) ~= "table" then return false end
  for key, each in pairs(a) do
    if not is_same(each, b[key]) then return false end
  end
  for key in pairs(b) do
    if a[key] == nil then return false end
  end
  return true
end

-- Sleeps until the next multiple of the interval: watches that wake together share one question to
-- the leader. Returns false if the watch has to end.
local function wait(pool, loop, interval)
  local now = loop.now()
  local next_time = now - now % interval + interval
  while pool:is_open() and not (loop.is_ending and loop.is_ending()) do
    if now >= next_time then return true end
    local broken = loops.pause(loop, math.min(next_time - now, NAP))
    if broken then errors.misuse(broken) end
    now = loop.now()
  end
  return false
end

--- Returns the iterator of a watch.
-- @tparam table pool
-- @tparam table loop of the pool
-- @tparam string text
-- @tparam[opt] table params
-- @tparam[opt] table opts
-- @treturn function
function watch.rows(pool, loop, text, params, opts)
  if examined[text].writes then errors.misuse "watch takes a statement that only reads" end
  if params ~= nil and type(params) ~= "table" then
    errors.misuse "watch takes its parameters in a table, such as { 7 }"
  end
  check.options(opts or {}, OPTIONS)
  params = copy(params or {})
  local interval, last, max_age = opts and opts.interval or 0.5, nil, AT_ONCE
  return function()
    while max_age == AT_ONCE or wait(pool, loop, interval) do
      local rows, err = pool:fetch(text, params, { max_age = max_age, idempotent = true })
      max_age = interval / 2
      if rows then
        local has_changed = not is_same(rows, last)
        last = rows
        if has_changed then return copy_rows(rows) end
      elseif pool:is_open() and not err.retryable then
        error(err, 0)
      end
    end
  end
end

return watch
