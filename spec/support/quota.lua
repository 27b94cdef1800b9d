--- For specs of the quota, with nodes of spec.support.services and a table `t (a)`.
local assert = require "luassert"
local patient = require "spec.support.patient"
local probe = require "dqlite.cluster.probe"

local quota = {
  -- Takes the number of rows, and the bytes of each.
  INSERT = [[WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?)
    INSERT INTO t SELECT randomblob(?) FROM n]],
  is_sanitized = os.getenv "ASAN_OPTIONS" ~= nil, -- the nodes then need much more memory
}

--- Returns the memory with which a node has a quota of this many bytes.
function quota.memory_for(bytes)
  return math.min(16 * bytes, math.ceil(math.max(95e6 + bytes / 0.3, 125e6 + bytes / 0.375)))
end

--- Returns the variable that gives a node this quota.
function quota.variable_for(bytes)
  return ("DQLITE_MEMORY_LIMIT=%.0f"):format(quota.memory_for(bytes))
end

--- Asserts that the results of a call are a definite refusal, and returns the error.
function quota.refused(done, err)
  assert.is_nil(done)
  assert.same({ "SQLITE_FULL", false }, { err.name, err.ambiguous }, tostring(err))
  assert.matches("exceed the quota", err.message)
  return err
end

--- Inserts rows until not even one fits, and returns the error.
function quota.fill(conn)
  local done, err
  for _, rows in ipairs { 256, 16, 1 } do
    for _ = 1, 64 do
      done, err = conn:execute(quota.INSERT, { rows, 4000 })
      if not done then break end
    end
    quota.refused(done, err)
  end
  return err
end

--- Returns the first row of a SHOW command, by default of SHOW NODE.
function quota.show(service, what)
  return assert(probe.show(service.address, patient(), what or "NODE"))[1]
end

--- Crashes a node and starts it again, with further variables that override earlier ones.
function quota.restart(service, variables)
  service:crash()
  service.variables = service.variables .. " " .. (variables or "")
  service:start()
  service:await("/readyz", 200)
end

return quota
