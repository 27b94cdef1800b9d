-- Passes every change of a table on to a search engine or a cache. Run outbox.lua first, and run
-- only one consumer at a time; mailer.lua shows how.
--
-- The receiver remembers the random `tag` of the last change that it has applied, and that row
-- stays in the outbox. If it is missing, a restore has taken the database back in time and `seq`
-- will repeat, so the consumer sends the whole table again. Its first run does the same.
--
-- Each change is delivered at least once, so applying it again must be harmless. While the consumer
-- is stopped, the outbox grows.
local dqlite = require "dqlite"
local db = require "db" -- the pool is strict, so an error ends the consumer
local receiver = require "receiver"

local CHANGES = "SELECT * FROM outbox ORDER BY seq LIMIT 500"
local IDEMPOTENT = dqlite.options { idempotent = true }

-- Returns the last change that the receiver has afterwards.
---@param changes table[]
local function deliver(changes)
  local tag, last = receiver.last_tag(), nil
  for _, change in ipairs(changes) do
    if last and change.id then -- a row without an id only marks a position
      receiver.apply(change)
      last = change
    elseif change.tag == tag then
      last = change
    end
  end
  if last then return last end
  last = db:fetchone "INSERT INTO outbox DEFAULT VALUES RETURNING seq, tag"
  receiver.replace_all(db:fetch "SELECT * FROM items", last.tag)
  return last
end

for changes in db:watch(CHANGES, {}, { interval = 0.05 }) do
  db:execute("DELETE FROM outbox WHERE seq < ?", { deliver(changes).seq }, IDEMPOTENT)
end
