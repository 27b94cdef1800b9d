-- The calls of spec.support.calls.
local calls = require "spec.faults.oom.calls"
local catalogue = require "spec.support.calls"

local function opener(call)
  local open = calls.opener({}, nil, call.version)
  return function()
    local conn, server = open()
    catalogue.prepare(server)
    return conn, server, call.before and call.before(conn, server)
  end
end

local function after_close(_, conn, server)
  if not conn:close() then return "close answers nothing" end
  if conn:is_open() or server.closed ~= 1 then return "it is not closed" end
end

-- If memory runs out between two calls, the transaction outlives its coroutine, and must be ended.
local function after_open_transaction(ok, conn, server)
  local is_checked, result = pcall(calls.after, ok, conn, server)
  if is_checked then return result end
  if not tostring(result):find "run COMMIT or ROLLBACK first" then error(result, 0) end
  assert(conn:rollback())
  return calls.after(ok, conn, server)
end

local function afterwards(call)
  if call.closes then return after_close end
  if call.partial then return calls.after end
  local check = calls.all_or_nothing(call.writes or {})
  return function(ok, conn, server)
    if call.by_hand and conn:in_transaction() then
      return after_open_transaction(ok, conn, server)
    end
    return check(ok, conn, server)
  end
end

local scenarios = {}
for i, call in ipairs(catalogue.list) do
  scenarios[i] = {
    name = call.name,
    open = opener(call),
    run = function(conn, _, state) return call.run(conn, state) end,
    check = function(answer, err)
      if call.raises then answer, err = nil, answer end
      return catalogue.unexpected(call, answer, err)
    end,
    after = afterwards(call),
    raises = call.raises,
    free = call.closes,
  }
end
return scenarios
