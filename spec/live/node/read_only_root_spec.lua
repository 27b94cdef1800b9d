-- In a container with a read-only root, only the node's volume is writable.
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

-- These are all the directories that SQLite tries. $0 is the volume.
local CONTAINER = [[
  unset TMPDIR SQLITE_TMPDIR DQLITE_DIR
  mount --bind "$0" "$0"
  for dir in /var/tmp /usr/tmp /tmp "$PWD"; do
    [ -d "$dir" ] || continue
    mount --rbind "$dir" "$dir"
    mount -o remount,bind,ro "$dir"
  done
  cd "$PWD"
  exec env "$@"]]

local PRELUDE = [=[
local volume, address = ...
local patient, subprocess = require "spec.support.patient", require "spec.support.subprocess"
local FILL = [[CREATE TABLE t AS WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n
  LIMIT 6000) SELECT hex(randomblob(400)) AS a FROM n]]
local function start(name)
  local node = assert(require "dqlite.node".new { address = "127.0.0.1:0", dir = volume .. name })
  assert(node:start())
  local conn = assert(require "dqlite".connect(node.address, patient {}))
  assert(conn:execute(FILL))
  return node, conn
end
]=]

describe("with a read-only root", function()
  local place

  local function in_container(command)
    return subprocess.output_of(("timeout -s KILL %g unshare -rm sh -ec %s %s %s 2>&1"):format(
      watchdog.SECONDS, subprocess.quote(CONTAINER), subprocess.quote(place.path), command))
  end

  local function run(program, variables)
    if in_container "true" ~= "" then pending "this user cannot make read-only mounts" end
    local path = place:fresh "program"
    scratch.write(path, PRELUDE .. program)
    return in_container((variables or "") .. " "
      .. subprocess.lua_command(path, place.path, "127.0.0.1:" .. ports.free()))
  end

  before_each(function() place = scratch.new() end)
  after_each(function() place:close() end)

  it("a node uses its own directory for every kind of temporary file", function()
    assert.equal("false\n", run [=[
      local files = require "dqlite.node.files"
      local other = start "/other"
      local node, conn = start "/data"
      assert(other:stop())
      files.remove_directory(other.dir)
      io.open(node.dir .. "/tmp-sqlite", "w"):close() -- as after a crash
      print(files.has_unknown(node.dir))
      assert(conn:script [[CREATE INDEX i ON t (a); DROP INDEX i;
        SELECT count(DISTINCT a) FROM t;
        BEGIN; UPDATE t SET a = lower(a); SAVEPOINT s; UPDATE t SET a = upper(a); ROLLBACK TO s;
        COMMIT; PRAGMA temp_store = FILE]])
      local done, err = conn:execute "VACUUM"
      assert(done or err.message:find "VACUUM would destroy", err) -- with 1.18.1
      assert(conn:execute "CREATE TEMP TABLE copy AS SELECT * FROM t")]=])
  end)

  for _, variable in ipairs { "SQLITE_TMPDIR", "TMPDIR" } do
    it("a node prefers " .. variable, function()
      local output = run([[
        local node, conn = start "/data"
        assert(conn:script "PRAGMA temp_store = FILE; CREATE TEMP TABLE copy AS SELECT * FROM t")
        if conn:fetchval "PRAGMA temp_store" == 2 then print "in memory" end -- before 1.18.2
        os.execute "ls -l /proc/$PPID/fd"]], variable .. "=" .. subprocess.quote(place.path))
      assert(output:find "in memory" or output:find(place.path .. "/etilqs", 1, true), output)
      assert.is_nil(output:find("tmp-sqlite", 1, true))
    end)
  end

  it("a database file can be sorted", function()
    assert.equal("6000\n", run [[
      io.open(volume .. "/file", "w"):close()
      local file = assert(require "dqlite.cluster.restore_source".open(volume .. "/file"))
      assert(file:select(FILL))
      print(assert(file:select "SELECT count(DISTINCT a) FROM t")[1][1])]])
  end)

  it("the commands back up, restore and check the database of dqlite.app", function()
    local output = run [=[
      local app = assert(require "dqlite.app".new { address = address, dir = volume .. "/node" })
      local db = assert(app:pool("shop", patient {}))
      assert(db:execute(FILL))
      assert(db:script "CREATE INDEX i ON t (a)")
      io.write(subprocess.output_of(([[exec 2>&1; volume=%s; export DQLITE_CLUSTER=%s
        run() { output=$(%s "$@" 2>&1) && echo "$1 works" || echo "$output"; }
        run check shop
        export DQLITE_DIR="$volume/node"
        run backup shop "$volume/shop.db"; run restore copy "$volume/shop.db"; run check copy
        ]]):format(subprocess.quote(volume), address, subprocess.luadqlite())))
      app:close()]=]
    assert.matches("^luadqlite[^\n]* /tmp: Read%-only file system %(set TMPDIR[^\n]*\n"
      .. "backup works\nrestore works\ncheck works\n$", output)
  end)
end)
