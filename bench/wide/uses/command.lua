-- `luadqlite sql`, compared with psql.
local data = require "bench.wide.data"
local network = require "bench.writes.network"
local place = require "bench.wide.place"
local programs = require "bench.wide.programs"
local scratch = require "spec.support.scratch"
local servers = require "bench.wide.servers"
local use = require "bench.wide.use"

local ROWS, luadqlite, psql = data.ROWS, programs.luadqlite, programs.psql
local ALL = "'" .. data.SELECT .. "' >output"

---@param arguments string
---@return bench.wide.Side
local function sqlite3(arguments)
  return programs.shell("sqlite3 -bail local.db " .. arguments)
end

---@param name string
---@param format string
---@param for_psql string
---@param for_sqlite3 string
---@return bench.wide.Use
local function export(name, format, for_psql, for_sqlite3)
  return { title = "luadqlite sql, 100,000 rows as " .. name, per = "row", count = ROWS,
    is_cold = true, ours = luadqlite("sql shop --format " .. format .. " " .. ALL),
    peers = { psql = psql(for_psql) }, sqlite = sqlite3(for_sqlite3 .. " " .. ALL),
    after = function() assert(tonumber(place.shell "grep -c 'item number' output") == ROWS) end }
end

-- Returns a `before` that also writes the file `input`.
---@param make fun(): string
---@return fun(server: bench.wide.Server)
local function with_input(make)
  return function(server)
    scratch.write(place.path "input", make())
    server.empty()
  end
end

---@param name string
---@param line string a format
---@return bench.wide.Use
local function import(name, line)
  return use.filling { title = "luadqlite sql --insert-into, " .. name .. " CSV", per = "row",
    count = ROWS, is_cold = true,
    before = with_input(function()
      return "id,name,price,stock,note\n" .. data.format_rows(line, 0, ROWS)
    end),
    ours = luadqlite "sql shop --insert-into sink input",
    peers = { psql = psql [[-c '\copy sink FROM input CSV HEADER']] },
    sqlite = sqlite3 "'.import --csv --skip 1 input sink'" }
end

---@param title string
---@param per string
---@param count integer
---@param make fun(): string
---@return bench.wide.Use
local function dump(title, per, count, make)
  return use.filling { title = "luadqlite sql, a dump of " .. title, per = per, count = count,
    is_cold = true, before = with_input(make), ours = luadqlite "sql shop <input",
    peers = { psql = psql "-f input" }, sqlite = sqlite3 "<input" }
end

---@return string
local function long_inserts()
  return table.concat(data.list(50, function(i)
    return data.long_insert(i * 1000 - 1000, 1000, ",\n") .. ";\n"
  end))
end

local slow_network = use.lazy(function() return network.new(place.sandbox, place.build, 1) end)
local slow_route = use.lazy(function()
  return slow_network():reroute_variables { servers.node().address }
end)
local slow_port = use.lazy(function()
  return slow_network():peer_port(servers.postgresql().port)
end)

---@type bench.wide.Use[]
return {
  { title = "luadqlite sql, one query", per = "call", count = 5,
    ours = use.each(luadqlite "sql shop 'SELECT 1'"),
    peers = { psql = use.each(psql "-c 'SELECT 1'") }, sqlite = use.each(sqlite3 "'SELECT 1'") },
  { title = "luadqlite statements", per = "call", count = 5, is_extra = true,
    ours = use.each(luadqlite "statements"), peers = {} },
  export("CSV", "csv", [[-c '\copy items TO output CSV HEADER']], "-csv -header"),
  export("JSON", "json", "-At -c 'SELECT row_to_json(items) FROM items' >output", "-json"),
  export("a table", "table", "-c " .. ALL, "-column"),
  import("plain", "%d,%s,%.2f,%d,%s\n"),
  import("quoted", '%d,"%s",%.2f,%d,"%s, café"\n'),
  dump("20,000 INSERTs", "statement", 20000, function() return data.dump(20000) end),
  dump("50 long INSERTs", "row", 50000, long_inserts),
  use.filling { title = "luadqlite sql, a dump of 2,000 INSERTs, 1 ms away", per = "statement",
    count = 2000, measures = "elapsed", is_extra = true,
    before = with_input(function() return data.dump(2000) end),
    ours = function(...) luadqlite("sql shop <input", slow_route())(...) end,
    peers = { psql = function() psql "-f input"(nil, 1, { port = slow_port() }) end } },
}
