-- examples/http_server, a server with lua-http, in a separate process with its own node. Needs no
-- DQLITE_SERVERS.
-- Tags: #blocking #luajit (it asks a program with a loop of its own, by Debian's lua-http)
if not pcall(require, "http.server") then
  return pending "the HTTP server needs lua-http"
end

local cjson = require "cjson"
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local http = require "spec.support.http"
local leashed = require "spec.support.leashed"
local live = require "spec.support.live"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

-- Runs before the example. Its requests wait for the database for ever, and it reports each INSERT.
local PRELUDE = ([[
  local dqlite = require "dqlite"
  local create_pool = dqlite.create_pool
  function dqlite.create_pool(addresses, opts)
    opts.timeout, opts.connect_timeout, opts.busy_timeout = %f, %f, %f
    function opts.on_event(event)
      if event.name ~= "query_start" or not event.sql:find "^INSERT" then return end
      print "inserting"
      io.stdout:flush()
    end
    return create_pool(addresses, opts)
  end]]):format(live.FOREVER, live.FOREVER, live.FOREVER)

describe("the HTTP server", function()
  local place, one, address, process, url

  setup(function()
    place, one = scratch.new(), cluster.start { nodes = 1 }
    address = one.nodes[1].address
  end)

  teardown(function()
    cluster.stop_all()
    place:close()
  end)

  local function start(prelude)
    local command = subprocess.lua_command("-e", prelude, "examples/http_server/server.lua", "0",
      "items", address)
    process = leashed.start(command, place:fresh "server")
    eventually("it serves", function()
      local output, errors = process:output()
      if not process:is_running() then error("it has ended: " .. errors, 0) end
      url = output:match "http://([%d.:]+)/"
      return url
    end)
  end

  after_each(function() process:kill() end)

  local function post(name, count)
    return { path = "/items", body = cjson.encode { name = name, count = count } }
  end

  local function await_inserts(n)
    eventually("the writes have begun", function()
      return select(2, process:output():gsub("inserting", "")) == n
    end)
  end

  local function get(path) return assert(http.get(url, path)) end

  -- Another user's transaction, whose end writes have to wait for.
  local function lock()
    local conn = assert(dqlite.connect(address, live.patient { database = "items" }))
    assert(conn:execute "BEGIN IMMEDIATE")
    return function()
      assert(conn:execute "ROLLBACK")
      conn:close()
    end
  end

  it("adds and lists items, and reports invalid ones", function()
    start(PRELUDE)
    assert.equal("[]", get("/items").body)
    local added = assert(http.request(url, post("bolt", 7)))
    assert.equal(201, added.status)
    local item = cjson.decode(added.body)
    assert.same({ id = item.id, name = "bolt", count = 7 }, item)
    assert.same(item, cjson.decode(get("/items/" .. item.id).body))
    assert.same({ item }, cjson.decode(get("/items").body))
    assert.equal(404, get("/items/99").status)
    assert.equal(404, get("/").status)
    for _, body in ipairs { "", "x", "[1]", '{"name":1,"count":1}' } do
      assert.equal(400, assert(http.post(url, "/items", body)).status)
    end
  end)

  it("answers others while requests wait for the database", function()
    start(PRELUDE)
    local unlock = lock()
    local writes = {}
    for i = 1, 3 do writes[i] = assert(http.send(url, post("nut " .. i, i))) end
    await_inserts(3)
    for _ = 1, 5 do assert.equal(200, get("/items").status) end
    local reads = {}
    for i = 1, 30 do reads[i] = assert(http.send(url, { path = "/items" })) end
    for i = 1, 30 do assert.equal(200, reads[i]:read().status) end
    for i = 1, 3 do assert.same({ nil, "timeout" }, { writes[i]:read(0) }) end
    unlock()
    for i = 1, 3 do
      local added = assert(writes[i]:read())
      assert.equal(201, added.status)
      assert.equal("nut " .. i, cjson.decode(added.body).name)
    end
    for _, list in ipairs { reads, writes } do
      for _, each in ipairs(list) do each:close() end
    end
  end)

  it("answers 503 while there is no database, and recovers", function()
    start "" -- with the example's own timeout
    eventually("it answers", function() return get("/items").status == 200 end)
    one.nodes[1]:kill()
    local refused = get "/items"
    assert.equal(503, refused.status)
    assert.equal("1", refused.headers["retry-after"])
    assert.is_string(cjson.decode(refused.body).error)
    one.nodes[1]:restart()
    one:settle()
    eventually("it answers again", function() return get("/items").status == 200 end)
  end)

  for _, name in ipairs { "sigterm", "sigint" } do
    it("finishes the requests under way, then ends: " .. name, function()
      start(PRELUDE)
      assert.equal(200, get("/items").status)
      local unlock = lock()
      local write = assert(http.send(url, post("last", 1)))
      await_inserts(1)
      assert(uv.kill(process.pid, name))
      eventually("it takes no more", function() return not http.connect(url) end)
      assert.is_true(process:is_running())
      unlock()
      assert.equal(201, assert(write:read()).status)
      eventually("it ends", function() return not process:is_running() end)
      local output, errors = process:output()
      assert.matches("\nstopped\n$", output)
      assert.equal("", errors)
      write:close()
    end)
  end
end)
