-- What a command has written survives a power cut right after it, on each file system.
local eventually = require "spec.support.eventually"
local machine = require "spec.faults.crash.machine"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local COMMAND = subprocess.output_of "pwd":gsub("\n", "") .. "/bin/luadqlite"
local WITHOUT_SQLITE = [[export LUA_INIT="package.preload['dqlite.node_core'] = error"; ]]

-- Lock files and staging directories may disappear or come back.
local CHECKSUMS = [[find . -type f ! -name '*lock' ! -path '*.dqlite-incomplete/*' \
  ! -path '*/new.*' | sort | xargs cksum]]

local function test_file_system()
  local server, other

  local function run(place, script)
    local command = subprocess.lua_command(COMMAND, "--cluster", server.address, "--timeout",
      tostring(watchdog.SECONDS))
    local output = scratch.run(place.disk, ('luadqlite() { %s "$@"; }; (%s) 2>&1 || echo FAILED')
      :format(command, script))
    assert.not_matches("FAILED", output)
    return output
  end

  local function assert_durable(place, script)
    run(place, script)
    local before = run(place, CHECKSUMS)
    machine.crash({ place }, true)
    assert.equal(before, run(place, CHECKSUMS), script)
  end

  before_each(function()
    server, other = machine.new(), machine.new()
    server:start()
    server:await_log "ready:"
    run(server, "luadqlite sql shop 'CREATE TABLE t AS SELECT 7 AS v'")
  end)

  after_each(function()
    server:destroy()
    other:destroy()
  end)

  it("a new node, with its identity and its spare segments", function()
    local IDENTITY = "cksum node/member node/data/" .. require "dqlite.node.files".IDENTITY
    eventually("there are spare segments", function() return server:has "data/open-3" end)
    local before = run(server, "sync node/data; " .. IDENTITY) -- as libdqlite is about to
    machine.crash({ server }, true)
    assert.equal(before, run(server, IDENTITY))
    server:start()
    server:await_log "ready:"
    assert.equal("v\n7\n", run(server, "luadqlite sql shop 'SELECT v FROM t'"))
  end)

  it("a recovery", function()
    server:stop()
    assert_durable(server, "cp -a node copy && sync -f copy"
      .. " && luadqlite recover --dir copy --copy --address 127.0.0.2:1 --yes")
  end)

  it("new and replaced backups", function()
    for _, from in ipairs { "", " --dir " .. server.dir } do
      run(other, "luadqlite sql shop 'INSERT INTO t VALUES (8)'")
      for _, target in ipairs { "shop shop.db", "--all set", "--all --keep 1 sets" } do
        assert_durable(other, "luadqlite backup " .. target .. from)
      end
    end
  end)

  it("unverified backups", function()
    assert_durable(other, WITHOUT_SQLITE .. "luadqlite backup shop shop.db")
    assert_durable(other, WITHOUT_SQLITE .. "luadqlite backup --all set")
  end)

  it("the file that a restore saves", function()
    assert_durable(other, "luadqlite backup shop a.db && luadqlite restore --replace shop a.db")
  end)

  it("certificates", function()
    for _, options in ipairs { "", "--client web --read shop", "--renew", "--revoke web" } do
      assert_durable(other, "luadqlite certificates etc/tls " .. options)
    end
  end)
end

for _, name in ipairs(machine.FILE_SYSTEMS) do
  describe("a power cut on " .. name .. " preserves", function()
    local by_seed = machine.file_system
    machine.use_file_system(name)
    teardown(function() machine.use_file_system(by_seed) end)
    if machine.has_power_switch then return test_file_system() end
    pending("files: " .. machine.why_no_power_switch)
  end)
end
