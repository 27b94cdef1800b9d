-- The byte that carries an acknowledgement where TCP_QUICKACK cannot be set. This spec reads and
-- writes like a loop that knows nothing of it.
local cluster = require "spec.support.cluster"
local core = require "dqlite.core"
local uv = require "luv"
local watchdog = require "spec.support.watchdog"

local NUMBERS = [[WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < ?)
  SELECT n, printf('%060d', n) AS t FROM c]]

-- ---- a connection ----

local Talk = {}
Talk.__index = Talk

local function dial(address)
  local sock = core.socket()
  assert(sock:connect(address, watchdog.SECONDS))
  return setmetatable({
    sock = sock,
    session = core.session(2 ^ 20),
    fillers = true, -- whether bytes are sent
    filler_bytes = 0, -- how many were sent
    received = false, -- whether something was received since the last write
  }, Talk)
end

local function write(self, bytes)
  self.received = false
  assert.equal(#bytes, uv.fs_write(self.sock:fd(), bytes, -1))
end

local function read(self)
  assert.is_true(self.sock:wait("r", watchdog.SECONDS), "the server is silent")
  local bytes = assert(uv.fs_read(self.sock:fd(), 65536, -1))
  assert.not_equal("", bytes, "the server closed the connection")
  self.received = true
  self.session:feed(bytes)
end

-- Acknowledges the received bytes before waiting for more.
local function acknowledge(self)
  local byte = self.fillers and self.received and self.session:filler()
  if not byte then return end
  self.filler_bytes = self.filler_bytes + 1
  write(self, byte)
end

-- Returns the next reply.
function Talk:reply()
  while true do
    local name, detail, reason = self.session:next()
    if name then return name, detail end
    assert.is_false(name, reason)
    if detail > 0 then
      write(self, self.session:take())
    else
      acknowledge(self)
      read(self)
    end
  end
end

function Talk:run(sql)
  assert(self.session:send("EXEC_SQL", { sql = sql }))
  assert.equal("RESULT", (self:reply()))
end

-- Reads the first n rows of NUMBERS, which was requested before.
function Talk:check_numbers(n)
  local count, frames, last = 0, 0, false
  while not last do
    local name
    name, last = self:reply()
    assert.equal("ROWS", name)
    frames = frames + 1
    for _, row in ipairs(self.session:message().rows) do
      count = count + 1
      if row[1] ~= count or row[2] ~= ("%060d"):format(count) then
        assert.same({ count, ("%060d"):format(count) }, row)
      end
    end
  end
  assert.equal(n, count)
  return frames
end

function Talk:numbers(n)
  assert(self.session:send("QUERY_SQL", { sql = NUMBERS, params = { n } }))
  return self:check_numbers(n)
end

-- ---- the specs ----

describe("an acknowledging byte", function()
  local server, talk

  setup(function() server = cluster.start_one() end)
  teardown(cluster.stop_all)
  before_each(function()
    talk = dial(server.address)
    assert(talk.session:send("OPEN", { database = "test" }))
    assert.equal("DB", (talk:reply()))
  end)

  after_each(function()
    talk.sock:close()
  end)

  it("does not change a result of many frames, or what follows it", function()
    local frames = talk:numbers(5000)
    assert.is_true(frames > 48)
    assert.is_true(talk.filler_bytes > 0)
    assert.equal(math.ceil(talk.filler_bytes / 16), talk.session:outstanding_fillers())
    talk.fillers = false
    assert.equal(1, talk:numbers(1))
    assert.equal(0, talk.session:outstanding_fillers())
  end)

  -- In the middle of a result, any number can be sent, however the frames arrive.
  for _, n in ipairs { 1, 4, 5, 15, 16, 17, 40 } do
    it(("can be sent %d times"):format(n), function()
      assert(talk.session:send("QUERY_SQL", { sql = NUMBERS, params = { 2000 } }))
      write(talk, talk.session:take())
      for _ = 1, n do write(talk, talk.session:filler()) end
      talk.fillers = false
      talk:check_numbers(2000)
      assert.equal(math.ceil(n / 16), talk.session:outstanding_fillers())
      talk:numbers(100)
      assert.equal(0, talk.session:outstanding_fillers())
    end)
  end

  it("can be sent between several requests under way", function()
    for _ = 1, 5 do
      for n = 100, 500, 100 do
        assert(talk.session:send("QUERY_SQL", { sql = NUMBERS, params = { n } }))
      end
      for n = 100, 500, 100 do talk:check_numbers(n) end
    end
    assert.is_true(talk.filler_bytes > 0)
    assert.equal(1, talk:numbers(1))
  end)

  it("does not affect a transaction", function()
    talk:run "CREATE TABLE t (a)"
    talk:run "BEGIN IMMEDIATE"
    for _ = 1, 10 do
      talk:run "INSERT INTO t VALUES (1)"
      talk:numbers(5000)
    end
    local other = server:connect { database = "test" }
    assert.equal(0, other:fetchval "SELECT count(*) FROM t")
    talk:run "COMMIT"
    assert.is_true(talk.filler_bytes > 0)
    assert.equal(10, other:fetchval "SELECT count(*) FROM t")
  end)

  it("is not for guarded nodes, which do not wait", function()
    local guarded = dial(cluster.start({ nodes = 1 }).nodes[1].address)
    assert(guarded.session:open "test")
    assert.equal("DB", (guarded:reply()))
    for _ = 1, 20 do guarded:numbers(120) end
    assert.equal(0, guarded.filler_bytes)
    guarded.sock:close()
  end)
end)
