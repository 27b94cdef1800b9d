-- mailer.lua NAME: one active worker among several. Start it on several machines. One gets the
-- lock, and another takes over within `ttl` seconds if that one dies.
--
-- A worker that dies between the work and its transaction leaves that mail to be sent again. An
-- idle worker that has lost its lock finds out at its next mail. To do something else at regular
-- intervals, give the watch a `timeout`.
local db = require "db" -- strict, so a lost lock ends the worker: have systemd restart it

db:lock("mailer", function(lock)
  -- Waiting in the watch renews the lock.
  for mails in db:watch "SELECT id, text FROM mails ORDER BY id LIMIT 100" do
    for _, mail in ipairs(mails) do
      lock:renew() -- raises if another worker has taken over
      print(arg[1], "sends", mail.text) -- the work goes here, and must take well under `ttl`
      lock:transaction(function(conn)
        conn:execute("DELETE FROM mails WHERE id = ?", { mail.id })
      end)
    end
  end
end, { ttl = 3, timeout = math.huge })
