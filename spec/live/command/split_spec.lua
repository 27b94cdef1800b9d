-- What the command and the nodes do after a cluster has split.
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local all

local function run_at(addresses, ...)
  return all:run("--cluster", table.concat(addresses, ","), ...)
end

local function back_up(addresses)
  local path = all.place:fresh "copy"
  local output, status = run_at(addresses, "backup", "shop", path)
  return status == 0 and scratch.read(path) or output
end

local function check_status(sides)
  local output = all:run "status"
  assert.matches("independently: " .. sides, output, 1, true)
  local advice, pages = output:gsub("docs/recovery%.md", "")
  assert.equal(1, pages)
  for _, text in ipairs { "former member", "aside", "remove", "recover" } do
    assert.not_matches(text, advice)
  end
end

local function await_log(service, text)
  eventually(text, function() return service.process:output():find(text, 1, true) end)
end

local function await_voters()
  for _, each in ipairs(all) do each:await_voter() end
end

describe("a split #slow", function()
  after_each(function() all:stop() end)

  it("is reported after the first node was reset, and ends by following the handbook", function()
    all = services.plan(3, "DQLITE_LATENCY=0.1")
    local first, variables = all[1], all[1].variables
    local a, b, c = first.address, all[2].address, all[3].address
    local function restart(command)
      first:crash()
      assert.equal("", subprocess.output_of((command:gsub("DIR", first.dir)) .. " 2>&1"))
      first:start()
    end
    first.variables = "DQLITE_LATENCY=0.1"
    first:start()
    first:await("/readyz", 200)
    assert.equal("", (run_at({ a }, "sql", "shop", "CREATE TABLE t AS SELECT 'early' AS v")))
    first.variables = variables
    restart "cp -a DIR DIR.image"
    for i = 2, 3 do all[i]:start() end
    await_voters()
    assert.equal("", (all:run("sql", "shop", "UPDATE t SET v = 'later'")))
    assert.matches("is now the leader", (all:run("transfer", b)))
    restart "rm -r DIR && mv DIR.image DIR"

    await_log(first, "the cluster has split")
    all[2]:await_event("member", a .. " is not responding")
    check_status(("(%s, %s) and (%s)"):format(b, c, a))
    assert.matches("later", back_up { a, b, c })
    assert.matches("none of them has a majority", back_up { a, b })
    assert.matches("early", back_up { a })
    assert.matches("later", back_up { b, c })
    for _, each in ipairs(all) do assert.not_matches("was removed", each.process:output()) end

    restart "mv DIR DIR.old"
    await_voters()
    assert.not_matches("split", (all:run "status"))
    assert.matches("later", back_up { a })
  end)

  it("is reported after a recovery on every machine", function()
    all = services.start(3, "DQLITE_LATENCY=0.1")
    for _, each in ipairs(all) do each:crash() end
    for _, each in ipairs(all) do
      local output, status = all:run("recover", "--dir", each.dir, "--yes")
      assert.equal(0, status, output)
    end
    for _, each in ipairs(all) do
      each:start()
      each:await("/metrics", 200, "dqlite_has_leader 1")
    end
    await_log(all[3], "the cluster has split")
    for _, each in ipairs(all) do assert.not_matches("aside", each.process:output()) end
    check_status("(" .. table.concat(all.addresses, ") and (") .. ")")
    assert.matches("none of them has a majority", back_up(all.addresses))
  end)
end)
