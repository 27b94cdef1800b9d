-- Starts three nodes from a built source tree. Clients get all addresses.
local data = require "bench.writes.data"
local dqlite = require "dqlite"
local nodes = require "bench.support.nodes"
local quote = require "spec.support.subprocess".quote
local statistics = require "bench.support.statistics"

local function query(addresses, sql, database)
  local conn = assert(dqlite.connect(addresses, { database = database }))
  local value, err = conn[sql:find "^SELECT" and "fetchval" or "execute"](conn, sql)
  conn:close()
  assert(not err, err)
  return value
end

return function(sandbox, network, system)
  local addresses = nodes.free_addresses()
  local luadqlite = ("exec env %s %s lua5.4 %s"):format(system.variables,
    network:reroute_variables(addresses), quote(system.tree .. "/bin/luadqlite"))
  local members, cluster = nodes.start_cluster(sandbox, addresses, function(...)
    local words = { luadqlite }
    for _, word in ipairs { ... } do words[#words + 1] = quote(word) end
    return system.shell .. " " .. quote(table.concat(words, " "))
  end)
  local conn = assert(cluster:connect())
  assert(conn:script((data.SCHEMA:gsub("%$options", "WITHOUT ROWID"))))
  conn:close()
  cluster:close()
  return addresses, statistics.column(members, "process"),
    function(...) return query(addresses, ...) end
end
