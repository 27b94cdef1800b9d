-- The roles of members that respond, but cannot store writes.
local app_timing = require "spec.support.app_timing"
local attempts = require "spec.support.attempts"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local faults = require "spec.support.fault_control"
local patient = require "spec.support.patient"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local cluster, admin, conn

local function member(service)
  for _, each in ipairs(assert(admin:nodes())) do
    if each.address == service.address then return each end
  end
  return {}
end

local function await_role(service, role)
  eventually("a node is a " .. role, function() return member(service).role == role end)
end

local function stop()
  if conn then conn:close() end
  if cluster then cluster:stop() end
  cluster, conn = nil, nil
end

-- Returns two voters that do not lead, and the standby.
local function start()
  cluster = services.plan(4, "LUA_INIT=" .. subprocess.quote(app_timing()))
  for _, service in ipairs(cluster) do service:start() end
  admin = assert(dqlite.cluster(cluster.addresses, patient()))
  for _, service in ipairs(cluster) do service:await("/readyz", 200) end
  local by_role = eventually("all have their roles", function()
    local found = { voter = {}, standby = {}, spare = {} }
    for i = 2, 4 do table.insert(found[member(cluster[i]).role], cluster[i]) end
    return #found.voter == 2 and found.standby[1] and found
  end)
  conn = cluster:connect()
  assert(conn:execute "CREATE TABLE t (v)")
  return by_role.voter[1], by_role.voter[2], by_role.standby[1]
end

local function write_with_fault(service, plan)
  faults.set(service.dir, "plan", plan)
  assert(conn:execute "INSERT INTO t VALUES (1)")
  eventually("its write is affected", function() return faults.first_hit(service.dir) end)
end

describe("a voter", function()
  after_each(stop)

  for title, plan in pairs { fails = "eio 0 1000000 append *",
    ["hangs #slow"] = "hang 0 0 append *" } do
    it("is replaced by a standby, and not promoted again, if its disk " .. title, function()
      local bad, other, standby = start()
      write_with_fault(bad, plan)
      await_role(bad, "spare")
      assert.equal("voter", member(standby).role)
      other:crash()
      assert(conn:execute "INSERT INTO t VALUES (2)")
      local _, err = admin:assign(member(bad).id, "voter")
      assert.matches("cannot store writes", err.message)
      assert.equal("spare", member(bad).role)
      faults.set(bad.dir, "plan")
      await_role(bad, "voter")
    end)
  end

  it("keeps its role during a brief fault, but is not made the leader", function()
    local bad
    attempts.until_undisturbed(function() -- a voter that responds late loses its role, too
      stop()
      bad = start()
      write_with_fault(bad, "eio 0 1000000 append *")
      dqlite.sleep(2)
      assert.matches("cannot store writes", select(2, admin:transfer(member(bad).id)).message)
    end)
    faults.set(bad.dir, "plan")
    eventually("it leads", function() return admin:transfer(member(bad).id) end)
  end)
end)
