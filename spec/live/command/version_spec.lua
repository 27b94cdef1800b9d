-- What the command says about the versions of libdqlite and SQLite.
local cjson = require "cjson"
local eventually = require "spec.support.eventually"
local library = require "dqlite.node.library"
local release = require "dqlite.util.release"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local IS_OUTDATED = require "dqlite.node_core".version_number() < 11807

describe("the version of libdqlite", function()
  local cluster

  setup(function() cluster = services.start(3) end)
  teardown(function() cluster:stop() end)

  it("that is recommended is the one that `make libdqlite` builds", function()
    local pinned = scratch.read "tools/libdqlite.sha256":match "dqlite_([%d.]+)%.orig"
    assert.equal(pinned, release.dotted(release.CURRENT))
    assert.matches(pinned, release.OUTDATED, 1, true)
  end)

  -- Link-time optimization would bypass these hooks, and nodes would silently be slower.
  local private_copy = scratch.read "/proc/self/maps":match "(/%S*/libdqlite/%S*libdqlite%.so%S*)"
  if private_copy then
    it("that is the private copy lets a node replace its checksum and its trace", function()
      local relocations = subprocess.output_of("readelf -rW " .. subprocess.quote(private_copy))
      for _, name in ipairs { "byteCrc32", "dqlite_crash_trace" } do
        assert(relocations:find("SLOT +%x+ +" .. name .. " "),
          name .. " is called directly: run `make libdqlite`, or correct its build options")
      end
    end)
  end

  it("is shown by --version", function()
    assert.matches(("libdqlite %s)\n"):format(library.release),
      subprocess.output_of(subprocess.lua_command("bin/luadqlite", "--version")), 1, true)
  end)

  it("is the subject of one warning in each log, if it is outdated", function()
    for _, node in ipairs(cluster) do
      node:await_event("ready", "")
      local _, count = node.process:output():gsub("make libdqlite", "")
      assert.equal(IS_OUTDATED and 1 or 0, count)
      assert.equal(library.release == "1.11.1", node.process:output():find "above 2 GB" ~= nil)
    end
  end)

  it("is the subject of a note in status, if it is outdated, but never fails --strict", function()
    local report = eventually("status --strict succeeds", function()
      local output, status = cluster:run("--json", "status", "--strict")
      return status == 0 and cjson.decode(output), output
    end)
    assert.same({}, report.problems)
    assert.equal(IS_OUTDATED and 1 or 0, #report.notes)
    local note = cluster:run "status":match "\nNote on [^\n]*" or ""
    for _, node in ipairs(cluster) do
      assert.equal(IS_OUTDATED, note:find(node.address, 1, true) ~= nil)
    end
  end)

  it("does not make a temporary database print anything", function()
    assert.equal("", (subprocess.run 'assert(require "dqlite".temporary():fetchval "SELECT 1")'))
  end)
end)

describe("the version of SQLite", function()
  local version

  setup(function()
    version = subprocess.run
      'io.write((require "dqlite".temporary():fetchval "SELECT sqlite_version()"))'
  end)

  it("is shown by --version", function()
    assert.matches((", SQLite %s, "):format(version),
      subprocess.output_of(subprocess.lua_command("bin/luadqlite", "--version")), 1, true)
  end)

  it("is shown by status, which warns while the members are known to differ", function()
    local cluster, place = services.plan(3), scratch.new()
    finally(function()
      cluster:stop()
      place:close()
    end)
    local function healthy_status()
      return eventually("status --strict succeeds", function()
        local output, status = cluster:run("status", "--strict")
        return status == 0 and output:find "1 more voter" and output, output
      end)
    end
    scratch.write(place.path .. "/new.c", 'char *sqlite3_libversion(void) { return "3.999.0"; }')
    assert.equal("", scratch.run(place.path, "cc -shared -fPIC -o new.so new.c 2>&1"))
    cluster[3].variables = ('LD_PRELOAD="$LD_PRELOAD %s/new.so"'):format(place.path)
    for _, node in ipairs(cluster) do node:start() end
    local output = healthy_status()
    assert.matches(cluster[1].address .. " [^\n]* " .. version, output)
    assert.matches(cluster[3].address .. " [^\n]* 3.999.0", output)
    assert.matches("different versions of SQLite %([%d.]+, [%d.]+%)", output)
    cluster[3]:crash()
    cluster[3].variables = cluster[3].variables .. " DQLITE_GUARD=0"
    cluster[3]:start()
    assert.not_matches("versions of SQLite", healthy_status())
  end)
end)
