-- For uv_host: asks to be reloaded in the middle of a transaction, with other calls in flight.
-- luacheck: read globals reload
local dqlite = require "dqlite"

local tls = {
  ca = os.getenv "DQLITE_TLS_CA",
  cert = os.getenv "DQLITE_TLS_CERT",
  key = os.getenv "DQLITE_TLS_KEY",
  server_name = os.getenv "DQLITE_TLS_SERVER_NAME",
}
-- The timeouts allow for valgrind.
local options = { tls = tls, min_size = 0, max_size = 2, timeout = 120, connect_timeout = 120 }

local function read_forever(pool)
  while true do assert(pool:fetchval "SELECT count(*) FROM runs" == 0) end
end

coroutine.wrap(function()
  local pool = assert(dqlite.create_pool(assert(os.getenv "TEMPORARY_NODE"), options))
  -- Under valgrind, the first TLS handshakes can take longer than the 5 seconds that a node allows.
  for _ = 1, 5 do
    if pool:fetchval "SELECT 1" then break end
  end
  assert(pool:execute "CREATE TABLE IF NOT EXISTS runs (id INTEGER PRIMARY KEY)")
  assert(pool:transaction(function(tx)
    -- This would violate the primary key if the previous run had not been rolled back.
    assert(tx:execute "INSERT INTO runs VALUES (1)")
    for _ = 1, 3 do dqlite.spawn(read_forever, pool) end
    assert(tx:fetchval "SELECT count(*) FROM runs" == 1)
    io.stderr:write "." -- shows progress
    reload()
    while true do assert(tx:fetch "SELECT id FROM runs") end
  end))
end)()
