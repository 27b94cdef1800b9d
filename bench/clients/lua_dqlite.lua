-- lua_dqlite.lua LOOP WORKLOAD ADDRESS SECONDS COUNT: the workloads with this library, on the loop
-- "blocking" or "luv". run.lua describes the other arguments and the output.
local dqlite = require "dqlite"
local now = require "dqlite.core".now

local KEYS, READERS, CONNECTIONS = 10000, 64, 8

local SELECT_BY_KEY = "SELECT id, name, score FROM point WHERE id = ?"
local SELECT_STAR = "SELECT * FROM point WHERE id = ?"
local SELECT_ROWS = "SELECT id, name, score, size, data, note FROM wide LIMIT ?"
local INSERT = "INSERT INTO sink (n, m) VALUES (?, ?)"

local loop, name, address = arg[1], arg[2], arg[3]
local seconds, count = tonumber(arg[4]), tonumber(arg[5])

local last_key = 0
local function next_key()
  last_key = last_key % KEYS + 1
  return last_key
end

-- Each workload runs one batch of `count` operations.
local workloads = {}

function workloads.select_1(conn)
  for _ = 1, count do assert(conn:fetchval "SELECT 1") end
end

function workloads.select_by_key(conn)
  for _ = 1, count do assert(conn:fetchone(SELECT_BY_KEY, next_key())) end
end

function workloads.select_star(conn)
  for _ = 1, count do assert(conn:fetchone(SELECT_STAR, next_key())) end
end

function workloads.select_100_rows(conn)
  for _ = 1, count do assert(#assert(conn:fetchall(SELECT_ROWS, 100)) == 100) end
end

function workloads.large_result(conn)
  local rows = 0
  local opts = dqlite.options { arrays = true, reuse = true }
  for _ in conn:rows(SELECT_ROWS, count, opts) do rows = rows + 1 end
  assert(rows == count)
end

function workloads.insert(conn)
  for i = 1, count do assert(conn:execute(INSERT, { i, i * 3 })) end
end

function workloads.transaction(conn)
  local statement, transaction = assert(conn:prepare(INSERT)), assert(conn:begin())
  for i = 1, count do assert(statement:execute({ i, i * 3 })) end
  assert(transaction:commit())
end

local parameter_sets = {} -- filled during the warm-up

function workloads.executemany(conn)
  for i = #parameter_sets + 1, count do parameter_sets[i] = { i, i * 3 } end
  assert(assert(conn:executemany(INSERT, parameter_sets)).rows_affected == count)
end

function workloads.import(conn)
  local lines = {}
  for i = 1, count do lines[i] = ("INSERT INTO sink (n, m) VALUES (%d, %d);"):format(i, i * 3) end
  assert(conn:script("BEGIN IMMEDIATE;" .. table.concat(lines) .. "COMMIT", { timeout = 600 }))
end

function workloads.pool(pool)
  local tasks, remaining = {}, count
  local function read()
    while remaining > 0 do
      remaining = remaining - 1
      assert(pool:fetchone(SELECT_BY_KEY, next_key()))
    end
  end
  for i = 1, READERS do tasks[i] = dqlite.spawn(read) end
  for _, task in ipairs(tasks) do task:wait() end
end

local function open()
  if name ~= "pool" then return dqlite.connect(address, { database = "bench", loop = loop }) end
  return dqlite.create_pool(address, { database = "bench", max_size = CONNECTIONS })
end

-- Returns the operations per second.
local function run_for(duration, workload, db)
  local start, batches = now(), 0
  repeat
    workload(db)
    batches = batches + 1
  until now() - start >= duration
  return batches * count / (now() - start)
end

local function main()
  local workload, db = assert(workloads[name], "no such workload"), assert(open())
  run_for(seconds / 5, workload, db)
  print(run_for(seconds, workload, db))
  db:close()
end

if loop == "luv" then
  require "luv"
  dqlite.run(main)
else
  main()
end
