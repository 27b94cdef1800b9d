-- Tags: #slow
local cgroups = require "spec.support.cgroups"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local library = require "dqlite.node.library"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local WARNING = "the data does not fit in this node's 41.9 MB of memory"
local APP = "app = require 'dqlite.app'.new { dir = %q, address = %q } require 'dqlite'.sleep(1e4)"

describe("a node whose data does not fit in its cgroup", function()
  it("says so before it is killed, and keeps its data", function()
    if not library.has_quota then return pending "the quota needs libdqlite 1.18.7" end
    local cluster, disk = services.plan(3), scratch.new "/var/tmp"
    local node, group = cluster[3], cgroups.new(disk, 40 * 2 ^ 20)
    finally(function()
      cluster:stop()
      if group then group:remove() end
      disk:close()
    end)
    if not group then return pending "needs the right to create a memory cgroup" end
    node.dir = disk:fresh "node"
    for _, each in ipairs(cluster) do each:start() end
    node:await_voter()
    local conn = cluster:connect()
    assert(conn:execute "CREATE TABLE t (a)")
    for _ = 1, 60 do assert(conn:execute "INSERT INTO t VALUES (zeroblob(1e6))") end
    conn:close()
    eventually("it has caught up",
      function() return select(2, cluster:run("check", "shop")) == 0 end)
    node:crash()

    local member = scratch.read(node.dir .. "/member")
    node.variables = node.variables .. " " .. group.prefix
    node:start()
    local warning = node:await_event("memory", WARNING).message
    eventually("it is killed repeatedly", function() return group:kills() >= 3 end)
    node.process:kill()

    local kills = group:kills()
    node.process = leashed.start(group.prefix .. " "
      .. subprocess.lua_command("-e", APP:format(node.dir, node.address)), disk:fresh "log")
    eventually("it is killed repeatedly", function() return group:kills() >= kills + 3 end)
    node.process:kill()
    assert.matches(node.address .. ": warning: " .. WARNING, (select(2, node.process:output())))

    group:set_limit(1e6 * warning:match "need up to ([%d.]+) MB")
    node:start()
    node:await("/readyz", 200)
    assert.equal(member, scratch.read(node.dir .. "/member"))
    assert.not_matches("damaged", scratch.run(node.dir, "ls"))
    assert.equal(0, select(2, cluster:run("check", "shop")))
  end)
end)
