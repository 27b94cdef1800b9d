-- The client for PostgreSQL: prepared statements over the wire protocol, one connection per writer.
local data = require "bench.writes.data"
local orders = require "bench.writes.orders"
local stream = require "bench.writes.clients.stream"
local uv = require "luv"

local client = {}

local PROTOCOL_3 = 0x30000
local HEADER, HEADER_BYTES = ">c1I4", 5 -- type, and a length that includes itself

local STATEMENTS = {
  put = "INSERT INTO kv VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
  get = "SELECT v FROM kv WHERE k = $1",
  report = data.REPORT,
  begin = "BEGIN",
  select = "SELECT n FROM counters WHERE id = $1 FOR UPDATE",
  update = "UPDATE counters SET n = $1 WHERE id = $2",
  commit = "COMMIT",
}

-- Only the load that needs these tables creates them.
local ORDER_STATEMENTS = {
  begin = "BEGIN",
  order = "INSERT INTO orders (total) VALUES ($1) RETURNING id",
  item = "INSERT INTO items VALUES ($1, $2, $3)",
  commit = "COMMIT",
}

local function message(kind, body)
  return kind .. (">I4"):pack(#body + 4) .. body
end

local SYNC = message("S", "")
local EXECUTE = message("E", (">zI4"):pack("", 0))

-- Returns a function that sends messages and waits for ReadyForQuery. Its result is the first
-- value of the last row, true if there are no rows, or nil and an error.
local function connect(address)
  local thread, result, failure = coroutine.running(), true, nil
  local tcp = stream.connect(address, function(input, position)
    if #input - position + 1 < HEADER_BYTES then return nil end
    local kind, length, first = HEADER:unpack(input, position)
    if #input < position + length then return nil end
    if kind == "D" then result = (">xxs4"):unpack(input, first) end
    if kind == "E" then result, failure = nil, input:match("\0M([^\0]*)", first) end
    if kind == "Z" then stream.resume(thread, result, failure) end
    return position + length + 1
  end)
  return function(messages)
    result, failure = true, nil
    tcp:write(messages)
    return coroutine.yield()
  end
end

local function open_session(address, operation)
  local request = connect(address)
  assert(request(message("", (">I4zzzzx"):pack(PROTOCOL_3, "user", "postgres",
    "database", operation.database or "postgres"))))
  for name, sql in pairs(operation.name == "order" and ORDER_STATEMENTS or STATEMENTS) do
    assert(request(message("P", (">zzI2"):pack(name, sql, 0)) .. SYNC))
  end
  return request
end

local function execute(request, name, ...)
  local count = select("#", ...)
  local bind = (">zzI2I2" .. ("s4"):rep(count)):pack("", name, 0, count, ...) .. "\0\0"
  return request(message("B", bind) .. EXECUTE .. SYNC)
end

local OPERATIONS = {}

function OPERATIONS.put(request)
  return execute(request, "put", data.random_key(), data.random_value())
end

function OPERATIONS.get(request)
  return execute(request, "get", data.random_key())
end

function OPERATIONS.mix(request, percent)
  return OPERATIONS[math.random(100) <= percent and "put" or "get"](request)
end

function OPERATIONS.report(request, rows)
  return execute(request, "report", rows)
end

-- The row is locked, so a failure before the commit would be a bug in the benchmark.
function OPERATIONS.transaction(request, rows)
  local id = data.random_id(rows)
  assert(execute(request, "begin"))
  assert(execute(request, "update", assert(execute(request, "select", id)) + 1, id))
  return execute(request, "commit")
end

function OPERATIONS.order(request)
  local prices = orders.random_prices()
  assert(execute(request, "begin"))
  local id = assert(execute(request, "order", prices[1] + prices[2]))
  for line, price in ipairs(prices) do assert(execute(request, "item", id, line, price)) end
  return execute(request, "commit")
end

function client.run(operation, addresses, writers, work)
  for _ = 1, writers do
    stream.spawn(function()
      local request = open_session(addresses[1], operation)
      work(function() return OPERATIONS[operation.name](request, operation.number) end)
    end)
  end
  uv.run()
end

return client
