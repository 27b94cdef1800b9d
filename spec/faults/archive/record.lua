--- A writing process (writer.lua), and its record of commits. Each has the time at which it was
-- first `sent`, the time at which it was `confirmed`, and the `state` that it led to: a digest of
-- the rows of each of the writer's databases. Times are in milliseconds since 1970.
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local scratch = require "spec.support.scratch"
local source = require "dqlite.cluster.restore_source"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local record = { ABSENT = "absent", TABLES = { "head", "orders", "items" } }

local Record = {}
Record.__index = Record

function record.now()
  local seconds, microseconds = uv.gettimeofday()
  return seconds * 1e3 + microseconds / 1e3
end

--- Returns the hash of a row. The digest of a database is the sum of these.
function record.hash(name, id, value)
  return require "dqlite.node_core".storage.checksum(("%s %d %s"):format(name, id, value), 0)
end

--- Returns the digest of an SQLite file.
function record.digest(path)
  local file, sum = assert(source.open(path)), 0
  for _, name in ipairs(record.TABLES) do
    for _, row in ipairs(assert(file:select("SELECT id, value FROM " .. name))) do
      sum = sum + record.hash(name, row[1], row[2])
    end
  end
  file:close()
  return sum
end

--- Starts a writer.
-- @tparam table place a scratch directory
-- @tparam table opts `addresses` and `databases`, lists; `seed`; `pause`, seconds between commits
function record.start(place, opts)
  local orders = place:fresh "orders"
  local command = subprocess.lua_command("spec/faults/archive/writer.lua", tostring(opts.seed),
    tostring(opts.pause), orders, table.concat(opts.addresses, ","), table.unpack(opts.databases))
  return setmetatable({ databases = opts.databases, orders = orders, commits = {}, vacuums = 0,
    offset = 0, process = leashed.start(command, place:fresh "writer") }, Record)
end

--- Reads what the writer has printed since the last call.
-- @treturn table the commits
function Record:update()
  if not self.process:is_running() then error(select(2, self.process:output()), 0) end
  local file = assert(io.open(self.process.log .. ".out"))
  file:seek("set", self.offset)
  for line in file:read "*a":gmatch "(.-)\n" do
    local sent, confirmed, state = line:match "^(%S+) (%S+) (%S+)$"
    self.commits[#self.commits + 1] = state
      and { sent = tonumber(sent), confirmed = tonumber(confirmed), state = state }
    self.vacuums = self.vacuums + (line == "vacuumed" and 1 or 0)
    self.offset, self.last_line = self.offset + #line + 1, line
  end
  file:close()
  return self.commits
end

local function await(self, what, fn)
  eventually(what, function()
    return fn(self:update()), select(2, self.process:output()):sub(-500)
  end)
end

--- Waits for so many more commits.
function Record:await_commits(count)
  local wanted = #self:update() + count
  await(self, "the writer commits", function(commits) return #commits >= wanted end)
end

--- Calls a function while the writer's second database does not exist.
function Record:while_dropped(fn)
  scratch.write(self.orders .. ".drop", "yes")
  self:await_commits(2) -- so that it has seen the order
  await(self, "it is dropped", function() return self.last_line:find(record.ABSENT .. "$") end)
  fn()
  os.remove(self.orders .. ".drop")
end

--- Calls a function while the writer has no commit under way, so that its record is complete.
function Record:while_resting(fn)
  self:await_commits(1)
  scratch.write(self.orders .. ".rest", "yes")
  await(self, "the writer rests", function() return self.last_line == "resting" end)
  fn()
  os.remove(self.orders .. ".rest")
end

--- Returns what is wrong with a restored state, or nil. Call `await_commits` or `while_resting`
-- after the archive was written, since it may have a commit that the writer has yet to print.
-- @tparam string state
-- @tparam number earliest all commits that were confirmed before must be included
-- @tparam number latest no commit that was sent later may be included
function Record:find_fault(state, earliest, latest)
  local commits, fault = self:update(), "it is a state that was never committed"
  for i, commit in ipairs(commits) do
    if commit.state == state then
      local replaced = commits[i + 1] and commits[i + 1].confirmed or math.huge
      if commit.sent > latest then
        fault = ("it has commit %d, which was sent %.1f ms later"):format(i, commit.sent - latest)
      elseif replaced < earliest then
        fault = ("it lacks commit %d, which was confirmed %.1f ms before"):format(i + 1,
          latest - replaced)
      else
        return nil
      end
    end
  end
  return fault
end

function Record:stop()
  self.process:kill()
end

return record
