-- Scripts whose writes are pipelined (spec/live/client/write_run_spec.lua), over cosockets.
local cluster = require "spec.support.cluster"
local nginx_cluster = require "spec.nginx.nginx_cluster"

local LOAD = [[
  local request = require "dqlite.client.request"
  local lines, next_result, responses = { "BEGIN; DELETE FROM t;" }, request.next_result, 0
  for i = 1, 3000 do lines[i + 1] = "INSERT INTO t VALUES (" .. (i == %d and 1 or i) .. ");" end
  request.next_result = function(...)
    responses = responses + 1
    if responses == 700 then os.execute(%q) end
    return next_result(...)
  end
  local done, err = pool:script(table.concat(lines) .. "COMMIT")
  request.next_result = next_result
  return done or err.index, responses, err and err.retryable]]

describe("a long script in nginx", function()
  teardown(nginx_cluster.stop_all)

  it("is pipelined, and applied as a whole or not at all", function()
    local three = cluster.start()
    local inside = nginx_cluster.inside(nginx_cluster.start_inside(three))
    local function count() return (inside "return pool:fetchval 'SELECT count(*) FROM t'") end
    assert(inside "return pool:execute 'CREATE TABLE t (a UNIQUE)'")
    assert.equal(2502, (inside(LOAD:format(2500, "true"))))
    assert.equal(0, count())
    local leader = three:leader()
    local index, _, is_retryable = inside(LOAD:format(0, "kill -9 " .. leader.pid))
    assert.is_true(index > 700 and index < 3003 and is_retryable)
    three:wait_for_leader(leader)
    assert.equal(0, count())
    local done, responses = inside(LOAD:format(0, "true"))
    assert.equal(3003, done)
    assert.is_true(responses >= 3000)
    assert.equal(3000, count())
  end)
end)
