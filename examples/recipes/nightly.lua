-- Runs a job once a day without depending on any one machine. Have cron run it hourly on all of
-- them. The first run to acquire the lock does that day's work. If it fails, a later one
-- takes over.
local dqlite = require "dqlite"
local db = require "db"

db:execute "CREATE TABLE IF NOT EXISTS reports (day TEXT PRIMARY KEY, text TEXT)"

---@param lock dqlite.Lock
local function run(lock)
  local today = os.date "!%Y-%m-%d" --[[@as string]]
  local is_done = "SELECT 1 FROM reports WHERE day = ?"
  if db:fetchval(is_done, { today }, dqlite.options { consistency = "linearizable" }) then
    return
  end

  local report = "all is well" -- the nightly work goes here
  lock:transaction(function(conn)
    conn:execute("INSERT INTO reports VALUES (?, ?)", { today, report })
  end)
  print(report)
end

-- A plain script renews its lock only when it calls the pool, so `ttl` must exceed the longest step
-- between two such calls. With `timeout = 0`, nothing happens if another machine holds the lock.
db:lock("nightly", run, { ttl = 1800, timeout = 0 })
