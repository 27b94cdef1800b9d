-- A connection that ends while another coroutine waits for its rows. Draining the rest of them
-- once took that coroutine's place, and it was never woken. If the coroutine was dead, its
-- deadline kept the loop alive.
-- Tags: #waits
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local fake = require "spec.support.fake"
local fake_tcp = require "spec.support.fake.tcp"

local close = rawget(coroutine, "close") -- Lua 5.4

local ALL = "SELECT a FROM t"

describe("rows that a coroutine waits for when the connection ends", function()
  local server, peer

  before_each(function()
    local source = fake.server()
    server, peer = fake_tcp.start(source), nil
    local real = source.answers.QUERY_SQL
    source.answers.QUERY_SQL = function(request, from)
      if request.sql ~= ALL then return real(request, from) end
      peer = from
      return { fake.rows { columns = { "a" }, { 1 }, more = true } }
    end
  end)

  after_each(function() server:finish() end)

  local function finish()
    peer:write(fake.rows { columns = { "a" }, { 2 } })
  end

  it("raise an error in that coroutine, and are drained by the loop", function()
    dqlite.run(function()
      local conn = assert(dqlite.connect(server.address))
      local tx
      local reader = dqlite.spawn(function()
        tx = assert(conn:begin())
        return conn:fetch(ALL)
      end)
      eventually("the server is asked", function() return peer end)
      -- as `local tx <close>` does in a coroutine that is closed
      table.sort({ 1, 2 }, function()
        tx:__close()
        return false
      end)
      local rows, err = reader:wait()
      assert.is_nil(rows)
      assert.equal("closed", err.kind)
      finish()
    end)
  end)

  if close then
    it("do not keep the loop alive once that coroutine is closed", function()
      dqlite.run(function()
        local conn = assert(dqlite.connect(server.address))
        local reader = coroutine.create(function() conn:fetch(ALL) end)
        assert(coroutine.resume(reader))
        repeat dqlite.sleep(0) until peer
        close(reader)
        local rows, err = conn:fetch(ALL)
        assert.is_nil(rows)
        assert.equal("closed", err.kind)
        finish()
      end)
    end)
  end
end)
