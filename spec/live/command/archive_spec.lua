-- `luadqlite archive` and `restore --at`, as an operator uses them.
local authority = require "spec.support.authority"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fault_control = require "spec.support.fault_control"
local leashed = require "spec.support.leashed"
local node_core = require "dqlite.node_core"
local operator = require "spec.live.command.operator"
local plain = require "spec.support.round_trip.plain"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local times = require "dqlite.command.times"

local place, shell, nodes, archiver, processes

local function launch(command)
  processes[#processes + 1] = leashed.start(command, place:fresh "log")
  return processes[#processes]
end

local function start(dir, wrapper)
  local command = subprocess.luadqlite(nil, "archive", "--every", "0.1", "--dir",
    dir or nodes.nodes[#nodes.nodes].dir, place.path .. "/archive")
  archiver = launch(fault_control.preload(place.path .. "/faults", (wrapper or "") .. command))
end

local function await_log(pattern)
  eventually(pattern, function()
    local said = table.concat { archiver:output() }
    return said:find(pattern), said
  end)
end

local function await_refusal(pattern)
  eventually("the archiver has ended", function() return not archiver:is_running() end)
  assert.matches(pattern, (select(2, archiver:output())))
end

local function query(path, sql)
  local file = plain.open(path)
  local value = file:list(sql)[1]
  file:close()
  return value
end

-- Returns the value in the database "shop" at a time, or what the command says instead.
local function value_at(time)
  local path = place:fresh "copy"
  local said = subprocess.output_of(subprocess.luadqlite(nil, "restore", "--at", time, "--output",
    path, "shop", place.path .. "/archive") .. " 2>&1")
  return said:find ": written\n$" and query(path, "SELECT v FROM t") or said, said
end

local function await(value)
  eventually(value .. " is archived", function()
    local found = value_at "latest"
    return found == value, found .. table.concat { archiver:output() }
  end)
end

local function write(value)
  assert.equal("", shell(([[luadqlite sql shop "CREATE TABLE IF NOT EXISTS t (v);
    REPLACE INTO t (rowid, v) VALUES (1, '%s')"]]):format(value)))
end

local function now()
  return times.format(times.now())
end

-- Returns a time at which the archive has the current state.
local function archive_value(value)
  write(value)
  await(value)
  local time = now()
  eventually("the time is covered", function() return value_at(time) == value end)
  return time
end

local function begin(options)
  shell, nodes = operator(place.path, options)
  start()
  return archive_value "good"
end

before_each(function() place, processes = scratch.new(), {} end)

after_each(function()
  for _, process in ipairs(processes) do process:kill() end
  cluster.stop_all()
  place:close()
end)

describe("restore --at", function()
  local function restore(time, rest)
    return shell(("luadqlite restore --at '%s' %s archive"):format(time, rest))
  end

  it("has the safeguards of any restore", function()
    begin()
    local pool = assert(dqlite.cluster(nodes:addresses()):pool { database = "shop" })
    finally(function() pool:close() end)
    local lock = assert(pool:lock "job")
    local time = archive_value "good"
    archive_value "bad"
    assert.matches("status 1\n$", restore(time, "shop"))
    assert.matches("old: restored\n$", restore(time, "--as old shop"))
    assert.equal("bad", pool:fetchval "SELECT v FROM t")
    local saved = restore(time, "--replace shop"):match "saved in (%S+)\nshop: restored\n$"
    assert.equal("bad", query(place.path .. "/" .. saved, "SELECT v FROM t"))
    assert.equal("good", pool:fetchval "SELECT v FROM t")
    assert.same({ nil, "lost" }, { lock:transaction(error) })
  end)

  it("--table brings back rows, but not from another cluster's archive", function()
    begin()
    local create = "luadqlite sql shop 'CREATE TABLE u (id PRIMARY KEY); INSERT INTO u VALUES (1)'"
    shell(create)
    local time = archive_value "before"
    shell "luadqlite sql shop 'DELETE FROM u'"
    assert.matches("\nu: inserted 1 row\n$", restore(time, "--table u --yes shop"))
    shell = operator(place.path)
    shell(create)
    assert.matches("archive of another cluster", restore(time, "--table u --yes shop"))
  end)

  it("--all brings back dropped databases, and names those that were created later", function()
    begin()
    local long = ("ä/"):rep(40)
    shell(("luadqlite sql '%s' 'CREATE TABLE t AS SELECT 7 AS v'"):format(long))
    local time = archive_value "better"
    shell(("luadqlite drop '%s'; luadqlite sql later 'CREATE TABLE t (v)'"):format(long))
    archive_value "bad"
    assert.matches("there was no database 'later' at", restore(time, "--as other later"))
    assert.matches("there was no database", restore("latest", "--as other " .. long))
    assert.matches("Note: later did not exist then.*restored\n$", restore(time, "--replace --all"))
    assert.equal('[{"v":7}]\n[{"v":"better"}]\n[]\n', shell(("for name in '%s' shop later; do"
      .. " luadqlite sql $name 'SELECT v FROM t' --format json; done"):format(long)))
  end)

  it("refuses a state that is no good, as --verify does", function()
    local time = begin()
    assert.not_matches("status", shell "luadqlite archive --list --verify archive")
    for _, each in ipairs {
      { "CREATE TABLE u AS SELECT 0.1 || 0.1 AS a; ALTER TABLE u ADD b AS (json(a))", "JSON" },
      { "CREATE TABLE dqlite_restoring (id, step)", "restore" },
    } do
      local sql, fault = each[1], each[2]
      shell(("luadqlite drop wiki; luadqlite sql wiki '%s'"):format(sql))
      archive_value(fault)
      assert.matches(fault .. ".*status 1\n$", restore("latest", "--as other wiki"))
      assert.matches(fault .. ".*status 1\n$", restore("latest", "--output other.db wiki"))
      assert.matches("wiki at .*" .. fault .. ".*status 1\n$",
        shell "luadqlite archive --list --verify archive")
    end
    assert.equal("good", (value_at(time)))
  end)

  it("refuses a time during a restore, and accepts an earlier one, as it advises", function()
    local time = begin()
    shell "luadqlite sql shop 'CREATE TABLE dqlite_restoring AS SELECT 1 AS id, 1 AS step'"
    eventually("the restore is archived", function()
      local said = value_at "latest"
      return said:find "'shop' was being restored at .*: specify an earlier time", said
    end)
    assert.matches("was being restored.*status 1\n$", restore("latest", "--replace shop"))
    assert.matches("shop: restored\n$", restore(time, "--replace --no-save shop"))
  end)

  it("writes a new file without deleted rows", function()
    begin()
    shell [[luadqlite sql shop "PRAGMA secure_delete = OFF;
      CREATE TABLE u AS SELECT printf('%.9000c', 'x') || 'secret'; DROP TABLE u"]]
    archive_value "clean"
    assert.matches("written\n$", restore("latest", "--output new.db shop"))
    assert.is_nil(scratch.read(place.path .. "/new.db"):find "secret")
    assert.matches("already exists\nstatus 1\n$", restore("latest", "--output new.db shop"))
  end)

  it("adds another cluster's databases, as in a rebuild, but replaces none", function()
    shell = operator(place.path)
    scratch.run(".", ("cp -r spec/vectors/archive %s"):format(place.path))
    write "ours"
    for _, rest in ipairs { "--replace shop", "--replace --no-save --all" } do
      assert.matches("archive of another cluster.*status 1\n$", restore("latest", rest))
    end
    assert.matches("ours", shell "luadqlite sql shop 'SELECT v FROM t'")
    assert.matches("theirs: restored\n$", restore("latest", "--replace --as theirs shop"))
    assert.matches("shop: restored\n", shell "luadqlite drop shop" .. restore("latest", "--all"))
  end)

  it("reads the first version of the format", function()
    scratch.run(".", ("cp -r spec/vectors/archive %s"):format(place.path))
    assert.matches("2027-01-05 18:23:27.556 UTC,2027-01-05 18:23:31.036 UTC,5,1716",
      subprocess.succeed(subprocess.luadqlite(nil, "archive", "--list", "--verify", "--format",
        "csv", place.path .. "/archive")), 1, true)
    for time, value in pairs { ["28.428"] = "base", ["28.429"] = "xor", ["31"] = "whole" } do
      assert.equal(value, (value_at("2027-01-05T18:23:" .. time .. "Z")))
    end
  end)

  it("refuses options that do not fit together", function()
    shell = operator(place.path)
    scratch.run(".", ("cp -r spec/vectors/archive %s"):format(place.path))
    for _, words in ipairs { "restore shop archive", "restore --all archive",
      "restore --as a shop a.db", "restore --at latest archive", "restore --at noon shop archive",
      "restore --at latest --all --as a archive", "restore --at latest --output - shop archive",
      "restore --at latest --replace --output a.db shop archive", "archive archive",
      "archive --list --dir $DIR archive", "archive --list --keep 7d archive",
      "archive --dir $DIR --max-age 5m archive", "archive --dir $DIR --keep 7 archive",
      "archive --dir $DIR --keep 3m archive" } do
      assert.matches("status 2\n$", shell("luadqlite " .. words), nil, nil, words)
    end
  end)
end)

describe("the archiver", function()
  it("waits for a cluster, and continues its chain after the node's restart", function()
    local dir, address = place:fresh "node", "127.0.0.1:" .. ports.free()
    local node = subprocess.luadqlite(nil, "node", "--dir", dir, "--address", address)
    scratch.run(place.path, "mkdir " .. dir)
    start(dir)
    await_log "has no data yet"
    for _, value in ipairs { "first", "second" } do
      local process = launch(node)
      eventually("it is ready", function() return process:output():find "ready:" end)
      subprocess.succeed(subprocess.luadqlite(nil, "--cluster", address, "sql", "shop",
        ("DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT '%s' AS v"):format(value)))
      await(value)
      process:stop "TERM"
      await_log "the node is not running"
    end
    assert.equal(1, select(2, archiver:output():gsub("wrote a base", "")))
  end)

  it("ends if its --dir does not appear", function()
    start(place.path .. "/mistyped")
    await_refusal "cannot read .*mistyped"
  end)

  it("follows a standby through a change of the leader, and through a lag", function()
    begin { nodes = 3, roles = { "voter", "voter", "standby" }, latency = cluster.STEADY }
    nodes:transfer_to(nodes.nodes[2])
    archive_value "after the transfer"
    nodes.nodes[3]:freeze()
    await_log "lags behind"
    write "during the lag"
    nodes.nodes[3]:thaw()
    await "during the lag"
  end)

  it("stores a last point when it is stopped, and leaves only private files", function()
    shell, nodes = operator(place.path)
    write "first"
    archiver = launch("sh -c 'umask 0; exec \"$@\"' - " .. subprocess.luadqlite(nil, "archive",
      "--every", "1h", "--dir", nodes.nodes[1].dir, place.path .. "/archive"))
    await "first"
    assert.equal("", shell "find archive -perm /077")
    assert.matches("another archiver.*status 1\n$", shell "luadqlite archive --dir $DIR archive")
    write "last"
    archiver:stop "TERM"
    assert.equal("last", (value_at "latest"))
    assert.equal("archive/.dqlite-idle\n", shell "find archive -perm /077 -o -name '.*'")
    shell "rm $(ls archive/*/* | tail -n 1)"
    assert.matches("the newest file, .*delta, is missing", (value_at "latest"))
  end)

  it("ends if its directory is moved away", function()
    begin()
    shell "mv archive moved"
    await_refusal "has been removed"
  end)

  it("adds nothing to an archive of another cluster or of a newer version", function()
    shell, nodes = operator(place.path)
    write "ours"
    scratch.run(".", ("cp -r spec/vectors/archive %s"):format(place.path))
    start()
    await_refusal "the archive of another cluster"
    shell "sed -i '1s/archive 1/archive 2/' archive/*/*"
    start()
    await_refusal "newer version"
    assert.matches("newer version", (value_at "latest"))
  end)

  it("shows with --max-age that it is running, even if nothing changes", function()
    begin()
    local list, files = "luadqlite archive --list --max-age 2s archive", shell "ls archive/*"
    local later = times.format(times.now() + 2500)
    eventually("an idle time is covered", function() return value_at(later) == "good" end)
    eventually("the archive is recent", function() return not shell(list):find "status" end)
    assert.equal(files, shell "ls archive/*")
    archiver:kill()
    eventually("it is too old", function() return shell(list):find "older than.*status 1\n$" end)
    assert.matches('^%[{"from":"[^"]+","to":"[^"]+","points":%d+,"size":%d+}%]\n$',
      shell "luadqlite --json archive --list --max-age 1d archive")
  end)

  it("waits while its disk is full #namespaces", function()
    shell, nodes = operator(place.path)
    write "before"
    shell "mkdir disk"
    start(nil, ([[unshare -rm sh -c 'mount -t tmpfs -o size=4m none $0/disk &&
      ln -s /proc/$$/root$0/disk $0/archive && exec "$@"' %s ]]):format(place.path))
    await "before"
    for _, size in ipairs { "4096k", "3900k" } do -- the second leaves less than the reserve
      local _, before = archiver:output():gsub("nothing is being archived", "")
      shell(("head -c %s /dev/zero >archive/filler"):format(size))
      write(size)
      eventually("a warning", function()
        return select(2, archiver:output():gsub("nothing is being archived", "")) > before
      end)
      assert.not_equal(size, (value_at "latest"))
      assert.not_matches("status", shell "luadqlite archive --list --verify archive")
      shell "rm archive/filler"
      await(size)
    end
  end)

  describe("with a clock that is set back", function()
    local function set_clock(seconds)
      fault_control.set(place.path .. "/faults", "clock", seconds)
    end

    local function assert_never_later(between)
      local time = between()
      write "later"
      await "later"
      eventually("the time has passed", function() return not value_at(time):find "ends at" end)
      assert.not_equal("later", (value_at(time)))
      await_log "the clock is behind the archive"
      assert.matches("Note: the archiver's clock had been set back", (select(2, value_at "latest")))
    end

    it("while it runs dates no point too early", function()
      begin()
      assert_never_later(function()
        set_clock(-3600)
        dqlite.sleep(1)
        return now()
      end)
    end)

    it("before it starts dates no point too early", function()
      begin()
      archiver:kill()
      set_clock(-3600)
      dqlite.sleep(1)
      local time = now()
      assert_never_later(function()
        write "later"
        start()
        return time
      end)
    end)

    it("after a jump forward returns to the right time", function()
      begin()
      set_clock(3)
      write "ahead"
      await "ahead"
      set_clock(nil)
      await_log "the clock is behind the archive"
      eventually("a point is dated correctly", function()
        local to = shell "luadqlite --json archive --list archive":match '.*"to":"([^"]+)"'
        return to < times.format(times.now() + 500), to
      end)
    end)

    it("after a jump forward fails --max-age, and keeps the earlier points", function()
      local time = begin()
      set_clock(1e8)
      write "ahead"
      await "ahead"
      set_clock(nil)
      write "back"
      await "back"
      assert.equal("good", (value_at(time)))
      assert.matches("in the future.*status 1\n$",
        shell "luadqlite archive --list --max-age 1d archive")
    end)
  end)

  it("needs a certificate with the admin right #tls", function()
    local ca, dir = authority.new(place:fresh "ca"), place:fresh "node"
    local address = "127.0.0.1:" .. ports.free()
    ca:run("--client", "web", "--write", "shop")
    ca:run("--client", "operator", "--admin")
    local node = launch(("env %s %s"):format(ca:variables "cluster",
      subprocess.luadqlite(nil, "node", "--dir", dir, "--address", address)))
    eventually("it is ready", function() return node:output():find "ready:" end)
    ca:run_as("web", { address }, "sql", "shop", "CREATE TABLE t AS SELECT 'secure' AS v")
    start(dir)
    await_log "set DQLITE_TLS_CA"
    archiver:kill()
    start(dir, "env " .. ca:variables "web" .. " ")
    await_refusal 'lacks the right "admin".*%-%-admin'
    start(dir, "env " .. ca:variables "operator" .. " ")
    await "secure"
  end)

  it("refuses an unguarded node if another database could harm it", function()
    shell, nodes = operator(place.path, { nodes = 1, guarded = false })
    write "unguarded"
    start()
    if node_core.version_number() >= 11803 then return await "unguarded" end
    await_refusal "a member is not guarded"
  end)

  it("refuses a cluster of another program, which has no ID", function()
    if not cluster.has_demo() then pending "dqlite-demo is not installed" end
    nodes = cluster.start { nodes = 1, kind = "demo" }
    start(nodes.nodes[1].dir .. "/" .. nodes.nodes[1].address)
    await_refusal "has no ID"
  end)
end)
