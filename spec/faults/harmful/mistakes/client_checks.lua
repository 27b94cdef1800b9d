--- What clients may see. A read that succeeds shows every row of the client's cluster, and if the
-- client's setup is correct, its first call succeeds.
local clients = require "spec.faults.harmful.mistakes.clients"
local eventually = require "spec.support.eventually"
local model = require "spec.faults.harmful.mistakes.model"
local watchdog = require "spec.support.watchdog"

local run = model.run

local READ = "SELECT group_concat(item) FROM orders"
-- The timeouts of a call that need not succeed. If its addresses lead to several clusters, it needs
-- the time to hear from all of them.
local REFUSAL_SECONDS, CONFLICT_SECONDS = 0.15, 1

local client_checks = {}

-- ---- choosing clients ----

-- Without IDs, nothing shows that an advertised address leads to another cluster.
local function pick_forwarding(cluster)
  local network = run.client_random:pick { "outside", "crossed" }
  return (cluster.unguarded or cluster.other.unguarded) and "outside" or network
end

local function pick_network(cluster)
  return run.client_random:pick { "inside", pick_forwarding(cluster), pick_forwarding(cluster) }
end

local function all_machines(cluster, first)
  first = first or run.client_random:pick(cluster)
  return { first, table.unpack(model.others(cluster, first)) }
end

-- A new client cannot know that its only address leads to the victim.
local function one_machine(cluster)
  return { run.client_random:pick(model.others(cluster, cluster.victim)) }
end

local function new(kind, cluster, machines, network)
  return clients.new { kind = kind, cluster = cluster, machines = machines, network = network,
    create = run.client_random:chance(0.5) or kind == "command" }
end

--- Returns clients that last for the whole run. None has just one forwarded port: it could reach no
-- other member, and so would rightly follow that port to another cluster.
function client_checks.lasting(cluster)
  return { new("lasting pool", cluster, one_machine(cluster), "inside"),
    new("lasting pool", cluster, all_machines(cluster), pick_network(cluster)) }
end

-- ---- judging them ----

local function violate(client, what, detail)
  model.violate("%s: %s of %s, %s, %s, create = %s, after step %d: %s", what, client.kind,
    client.cluster.name, client.machines[2] and "all addresses" or "one address", client.network,
    tostring(client.create), #run.history, detail)
end

-- True if the client has a way to find the leader. A spare knows no other node, and an unguarded
-- leader is recognized only at its advertised address.
local function is_correct(client)
  local cluster, only = client.cluster, not client.machines[2] and client.machines[1]
  if client.network == "inside" then
    return not only or client.kind == "lasting pool" or model.role(cluster, only) ~= "spare"
  end
  local leader = model.leader(cluster)
  return leader.home == cluster and not leader.is_unguarded and (not only or only == leader)
end

local function query(client, sql, timeout)
  if client.kind ~= "command" then return client:query(sql, timeout) end
  return client:run("--json", "--timeout", tostring(timeout), "sql", "shop", sql)
end

-- A read that may fail, but only for this reason. On a slow machine, a short call may time out
-- before it has found the reason.
local function read_briefly(client, timeout, reason)
  local items, err
  repeat
    items, err = query(client, READ, timeout)
    if not err or not reason or err:find(reason) and not err:find "election" then
      return items, err
    end
    timeout = timeout * 2
  until timeout > watchdog.SECONDS / 2
  violate(client, "wrong reason", err)
  return nil, err
end

local function read(client, must_work)
  if must_work then return query(client, READ, watchdog.SECONDS) end
  local cluster = client.cluster
  local knows_leader = not cluster.unguarded and model.role(cluster, client.machines[1]) == "voter"
  local timeout = cluster.victim and client.machines[2] and CONFLICT_SECONDS or REFUSAL_SECONDS
  return read_briefly(client, timeout, knows_leader and "unreachable from here")
end

local function check_read(client)
  local must_work = is_correct(client)
  local items, err = read(client, must_work)
  if err then
    -- The leader may have changed in the meantime.
    if must_work and is_correct(client) then violate(client, "refusal", err) end
    return false
  end
  for _, row in ipairs(client.cluster.rows) do
    if not (items or ""):find(row, 1, true) then
      return violate(client, "wrong data", ("%s is not in %.40s"):format(row, tostring(items)))
    end
  end
  return must_work
end

-- A write may fail, since any election leaves its outcome unknown.
local function write(client)
  eventually("a client can write", function()
    local row = model.new_row(client.cluster)
    local _, err = query(client, ("INSERT INTO orders VALUES ('%s')"):format(row), watchdog.SECONDS)
    if not err then table.insert(client.cluster.rows, row) end
    return not err or not is_correct(client), err
  end)
end

local function check_status(client)
  local output, err
  if not pcall(eventually, "status is true", function()
    output, err = client:run "status"
    local denies_quorum = output:find "a quorum requires" or output:find "recover %-%-help"
    return not (err and (denies_quorum or is_correct(client)))
  end) then violate(client, "untruth", output) end
end

-- Only the first violation is reported, since each may take as long as the watchdog allows.
local function check(client)
  if run.violations[1] then return end
  if check_read(client) then write(client) end
  if client.kind == "command" and not client.cluster.unguarded then check_status(client) end
  if client.kind ~= "lasting pool" then client:stop() end
end

--- Checks the lasting clients of a cluster that has settled, and new ones.
function client_checks.cluster(cluster)
  for _, client in ipairs(cluster.clients) do check(client) end
  local kind = run.client_random:chance(0.25) and "command" or "new pool"
  local machines = run.client_random:pick { one_machine(cluster), all_machines(cluster) }
  check(new(kind, cluster, machines, pick_network(cluster)))
  if cluster.victim then
    check(new("new pool", cluster, all_machines(cluster, cluster.victim), pick_network(cluster)))
  end
end

local function check_tie(client)
  if run.violations[1] then return end
  if not select(2, read_briefly(client, CONFLICT_SECONDS, "different clusters")) then
    violate(client, "accepted tie", "the read succeeded")
  end
end

--- Checks that clients refuse a cluster in which each machine leads only itself.
function client_checks.tie(cluster)
  for _, client in ipairs(cluster.clients) do check_tie(client) end
  local client = new(run.client_random:pick { "command", "new pool" }, cluster,
    all_machines(cluster), pick_network(cluster))
  check_tie(client)
  client:stop()
end

return client_checks
