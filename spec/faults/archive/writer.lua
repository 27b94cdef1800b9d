-- lua writer.lua SEED PAUSE ORDERS ADDRESSES DATABASE...: changes its databases, one commit after
-- the other, until it is killed. It keeps a model of their rows, and never reads them back. Each
-- commit is repeated until it has happened exactly once, and then printed for record.lua.
--
-- It sometimes drops its second database, and creates it again: at once or, if the file ORDERS.drop
-- exists, once that is gone. It does not write while the file ORDERS.rest exists.
local dqlite = require "dqlite"
local record = require "spec.faults.archive.record"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local ROWS, VACUUM_CHANCE, DROP_CHANCE = 150, 1 / 40, 1 / 150
local MAX_BYTES = { 200, 200, 200, 3000, 12000 } -- the largest rows need overflow pages

local generator = require "spec.support.random"(tonumber(arg[1]))
local pause, orders, addresses = tonumber(arg[2]), arg[3], {}
for address in arg[4]:gmatch "[^,]+" do addresses[#addresses + 1] = address end

local databases, step = {}, 0
for i = 5, #arg do
  databases[i - 4] = { name = arg[i], digest = record.ABSENT, rows = nil,
    pool = assert(dqlite.create_pool(addresses, { database = arg[i], min_size = 0, timeout = 2 })) }
end

local function is_ordered(what)
  return scratch.read(orders .. "." .. what) ~= ""
end

local function persist(attempt)
  while true do
    local ok, result, err = pcall(attempt)
    if ok and result then return end
    io.stderr:write(tostring(ok and err or result), "\n")
    dqlite.sleep(0.05)
  end
end

local function report(sent)
  local digests = {}
  for i, database in ipairs(databases) do digests[i] = database.digest end
  print(("%.3f %.3f %s"):format(sent, record.now(), table.concat(digests, "/")))
end

-- A row without a value is deleted.
local function set(database, statements, name, id, value)
  local key = name .. id
  local hash = value and record.hash(name, id, value) or 0
  database.digest = database.digest + hash - (database.rows[key] or 0)
  database.rows[key] = hash
  statements[#statements + 1] = value
    and { "REPLACE INTO " .. name .. " VALUES (?, ?)", { id, value } }
    or { "DELETE FROM " .. name .. " WHERE id = ?", { id } }
end

local function random_value()
  local size, word = generator:upto(generator:pick(MAX_BYTES)), generator:upto(1000000) .. " "
  return word:rep(math.ceil(size / #word))
end

-- Applies the next transaction to the model, and returns its statements.
local function plan(database)
  local statements = {}
  if not database.rows then
    database.rows, database.digest = {}, 0
    for i, name in ipairs(record.TABLES) do
      statements[i] = { "CREATE TABLE " .. name .. " (id INTEGER PRIMARY KEY, value TEXT)", {} }
    end
  end
  for _, name in ipairs { "orders", "items" } do
    set(database, statements, name, generator:upto(ROWS), generator:chance(0.8) and random_value())
  end
  set(database, statements, "head", 1, "step " .. step)
  return statements
end

local function has_tables(conn)
  return assert(conn:fetchval "SELECT count(*) FROM sqlite_schema") > 0
end

local function write(database)
  local statements, sent = plan(database), nil
  persist(function()
    return database.pool:transaction(function(conn)
      if sent and has_tables(conn)
        and assert(conn:fetchval "SELECT value FROM head") == "step " .. step then
        return true -- an earlier attempt has committed
      end
      for _, each in ipairs(statements) do assert(conn:execute(each[1], each[2])) end
      sent = sent or record.now()
      return true
    end)
  end)
  report(sent)
end

local function drop(database)
  local sent = record.now()
  persist(function()
    local output = subprocess.output_of(subprocess.luadqlite(nil, "--cluster", arg[4],
      "--timeout", "2", "drop", database.name) .. " 2>&1")
    return database.pool:transaction(function(conn) return not has_tables(conn) end), output
  end)
  database.rows, database.digest = nil, record.ABSENT
  report(sent)
end

local function take_step()
  step = step + 1
  local database = generator:pick(databases)
  local is_droppable = database == databases[2]
  local must_be_absent = is_droppable and is_ordered "drop"
  if is_droppable and database.rows and (generator:chance(DROP_CHANCE) or must_be_absent) then
    drop(database)
  elseif not must_be_absent then
    write(database)
    if generator:chance(VACUUM_CHANCE) and database.pool:execute "VACUUM" then print "vacuumed" end
  end
end

io.stdout:setvbuf "line"
report(0)
while true do
  if is_ordered "rest" then
    print "resting"
    while is_ordered "rest" do dqlite.sleep(0.01) end
  end
  take_step()
  dqlite.sleep(pause)
end
