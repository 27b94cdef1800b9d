-- node.recover gives the data of a node a new membership.

local damage = require "spec.support.damage"
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local generation = require "dqlite.node.generation"
local node = require "dqlite.node"
local nodes = require "spec.support.nodes"
local salvage = require "dqlite.node.salvage"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local make, start, answer, fresh_dir = nodes.make, nodes.start, nodes.answer, nodes.fresh_dir
local with_connection = nodes.with_connection

describe("dqlite.node", function()
  setup(nodes.open)
  teardown(nodes.close)
  after_each(nodes.stop_all)

  describe("recover", function()
    local first

    before_each(function()
      first = start {}
      with_connection(first.address, function(conn)
        assert(conn:execute "CREATE TABLE t (a)")
        return assert(conn:execute "INSERT INTO t VALUES ('saved')")
      end)
    end)

    local function recover(members, changes)
      local options = { id = first.id, address = first.address, dir = first.dir,
        members = members }
      for name, value in pairs(changes or {}) do options[name] = value end
      return node.recover(options)
    end

    local function member(id, address, role)
      return { id = id, address = address or first.address, role = role }
    end

    it("turns the data into a cluster of one at a new address", function()
      first:stop()
      local address = make({}).address
      assert.is_true(recover({ member("1", address) }, { address = address }))
      local again = start { dir = first.dir, address = address }
      with_connection(again.address, function(conn)
        assert.equal("saved", conn:fetchval "SELECT a FROM t")
        return assert(conn:execute "INSERT INTO t VALUES ('more')")
      end)
    end)

    it("refuses root in another user's directory", function()
      if require "luv".getuid() ~= 0 then return pending "needs root" end
      first:stop()
      scratch.run(first.dir, "chown -R 54321 .")
      assert.matches("belongs to another user", select(2, recover { member "1" }).message)
      assert.equal("", scratch.run(first.dir, "find . ! -uid 54321"))
    end)

    it("takes members of every role", function()
      first:stop()
      assert.is_true(recover {
        member("1", nil, "voter"),
        member(2, "127.0.0.1:9", "standby"),
        member("18446744073709551615", "127.0.0.1:10", "spare"),
      })
      assert.equal(42, answer(start({ dir = first.dir, address = first.address }).address))
    end)

    it("is for the node with the newest log, which can be read after any end", function()
      local second = start { snapshot = { threshold = 10, trailing = 10 } }
      with_connection(second.address, function(conn)
        assert(conn:execute "CREATE TABLE t (a)")
        for _ = 1, 35 do assert(conn:execute "INSERT INTO t VALUES (1)") end
        return true
      end)
      local copy = damage.copy(second.dir, fresh_dir())
      second:stop()
      local function read(dir)
        local history = salvage.plan(dir)
        return { history.term, history.index, history.members }
      end
      local found = read(second.dir)
      assert.is_true(found[2] > 35)
      local voter = { id = second.id, address = second.address, is_voter = true }
      assert.same({ 1, found[2], { voter } }, found)
      assert.same(found, read(copy))
      assert.same({ 0, 0, {} }, read(fresh_dir()))
    end)

    it("starts a later generation than that of a recovery which it abandons", function()
      first:stop()
      scratch.write(first.dir .. "/" .. files.SUPERSEDED, "3 127.0.0.1:9\n")
      assert.is_true(recover { member "1" })
      assert.equal(4, generation.read(first.dir))
    end)

    it("does not start from a damaged snapshot", function()
      first:stop()
      local snapshot = eventually("there is a snapshot", function()
        local again = start { dir = first.dir, snapshot = { threshold = 4, trailing = 1000 } }
        with_connection(again.address, function(conn)
          for _ = 1, 10 do assert(conn:execute "INSERT INTO t VALUES (1)") end
        end)
        again:stop()
        return files.newest_snapshot(files.list(first.dir))
      end)
      local before = salvage.plan(first.dir)
      assert.equal(snapshot.name, before.snapshot.name)
      damage.flip(snapshot.path, 0)
      local after = salvage.plan(first.dir)
      assert.not_equal(snapshot.name, after.snapshot and after.snapshot.name)
      assert.equal(before.index, after.index)
    end)

    it("refuses a directory in use", function()
      local ok, err = recover { member "1" }
      assert.is_nil(ok)
      assert.equal("busy", err.kind)
      assert.equal(42, answer(first.address))
    end)

    it("refuses invalid lists of members", function()
      first:stop()
      for _, members in ipairs {
        { member "1", member("1", "127.0.0.1:9") },
        { member "1", member "2" },
        { member("2", "127.0.0.1:9") },
        { member("1", "127.0.0.1:9") },
        { member("1", nil, "spare") },
        { member "1", member("2", "nonsense") },
      } do
        local ok, err = recover(members)
        assert.is_nil(ok)
        assert.equal("value", err.kind)
      end
    end)

    it("refuses a directory without data", function()
      local empty = fresh_dir()
      subprocess.output_of("mkdir " .. empty)
      first:stop()
      for _, dir in ipairs { fresh_dir(), empty } do
        local ok, err = recover({ member "1" }, { dir = dir })
        assert.is_nil(ok)
        assert.equal("value", err.kind)
        assert.matches("contains no node data", err.message)
      end
    end)

    it("raises for wrong options", function()
      for _, changes in ipairs {
        { members = {} }, { members = "1" }, { members = { {} } }, { id = 0 },
        { members = { { id = "1", address = first.address, role = "king" } } },
        { members = { { id = "1", address = first.address, weight = 1 } } },
        { latency = 1 }, { dir = 5 },
      } do
        assert.has_error(function() recover({ member "1" }, changes) end)
      end
      assert.has_error(function() node.recover { id = 1 } end)
    end)
  end)
end)
