-- client_process.lua CREATE ADDRESS...: a program with a pool. For each input line "TIMEOUT SQL",
-- it prints a line of JSON with the `value` or the `error`.
local cjson = require "cjson"
local dqlite = require "dqlite"
local patient = require "spec.support.patient"

local pool = assert(dqlite.create_pool({ select(2, ...) },
  patient { database = "shop", min_size = 0, create = ... == "true" }))

for line in io.lines() do
  local timeout, sql = line:match "^(%S+) (.*)$"
  local method = sql:find "^SELECT" and pool.fetchval or pool.execute
  local value, err = method(pool, sql, {}, dqlite.options { timeout = tonumber(timeout) })
  print(cjson.encode { value = value, error = err and tostring(err) })
  io.stdout:flush()
end
