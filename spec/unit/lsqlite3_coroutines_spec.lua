-- Coroutines that share a dqlite.lsqlite3 object, on a virtual network.
-- Tags: #waits
local lsqlite3 = require "dqlite.lsqlite3"
local search = require "spec.support.search"

describe("a coroutine of dqlite.lsqlite3", function()
  search.it("knows the PRAGMAs of its connection after a retry has changed pools", function()
    local node = search.node()
    lsqlite3.configure(node.address, { loop = search.loop })
    local db = lsqlite3.open "coroutines.db"
    local function run(text) assert.equal(lsqlite3.OK, db:exec(text), db:errmsg()) end
    run "PRAGMA foreign_keys = ON; SELECT 1"
    node:sequence("BEGIN IMMEDIATE", {})
    search.spawn(function()
      search.loop.sleep(0.05)
      run "PRAGMA foreign_keys = OFF; SELECT 1"
      for stream in pairs(search.network.streams) do stream:cut() end
    end)
    run "BEGIN; CREATE TEMP TABLE mine (a)"
    search.spawn(run, "PRAGMA foreign_keys = ON"):wait()
    node:log()
    run "COMMIT; DELETE FROM t"
    assert.matches("foreign_keys = ON.*DELETE", table.concat(node:log()))
    db:close()
  end)
end)
