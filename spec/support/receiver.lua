--- The copy that the consumer of a feed keeps, and its comparison with the tables.
local assert = require "luassert"
local patient = require "spec.support.patient"

local Receiver = {}
Receiver.__index = Receiver

local function text_of(row)
  local parts = {}
  for name, value in pairs(row) do
    parts[#parts + 1] = ("%s=%s"):format(name,
      type(value) == "string" and ("%q"):format(value) or tostring(value))
  end
  table.sort(parts)
  return table.concat(parts, " ")
end

local function texts_of(rows)
  local texts = {}
  for _, row in pairs(rows) do texts[#texts + 1] = text_of(row) end
  table.sort(texts)
  return texts
end

--- Applies a list of changes. `log` describes each, and `resets` counts those of that kind.
function Receiver:apply(changes)
  for _, change in ipairs(changes) do
    local op, name, key = change.op, change.table, change.key and text_of(change.key)
    if op == "reset" then self.rows[name], self.resets = {}, self.resets + 1 end
    if key then self.rows[name][key] = change.row else self.is_ready[name] = op == "ready" end
    self.log[#self.log + 1] = ("%s %s"):format(op, key or name)
  end
end

--- Runs the feed until it is idle, and returns the results of pool:feed.
-- @tparam[opt] function fn replaces `apply`
function Receiver:run(pool, fn, ttl)
  return pool:feed(self.name, self.tables, fn or function(changes) self:apply(changes) end,
    { timeout = 0.001, ttl = ttl or patient().timeout })
end

--- Fails unless the copy equals the tables.
function Receiver:compare(pool)
  for _, name in ipairs(self.tables) do
    local rows = assert(pool:fetch('SELECT * FROM "' .. name:gsub('"', '""') .. '"'))
    assert.same({ name, true, texts_of(rows) },
      { name, self.is_ready[name], texts_of(self.rows[name] or {}) })
  end
end

--- Runs the feed, compares, and returns the changes as a text.
function Receiver:catch_up(pool)
  self.log = {}
  local done, err = self:run(pool)
  assert(done, tostring(err))
  self:compare(pool)
  return table.concat(self.log, ", ")
end

--- Makes an empty receiver for a list of tables.
return function(tables, name)
  return setmetatable({ name = name or "copy", tables = tables, rows = {}, is_ready = {}, log = {},
    resets = 0 }, Receiver)
end
