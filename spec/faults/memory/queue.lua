--- For full_cluster_spec.lua: the handbook's job queue, with a full-text index on its jobs.
local assert = require "luassert"
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"

local Queue = {}
Queue.__index = Queue

local RECIPE = scratch.read "docs/recipes.md":match "\n## A job queue\n(.-)\n## "
local RESERVE, FINISH = RECIPE:match "RESERVE = %[%[(.-)%]%]", RECIPE:match '"(DELETE .-)"'
local SCHEMA = RECIPE:match "(CREATE TABLE jobs.-)INSERT INTO" .. [[
  CREATE VIRTUAL TABLE search USING fts5 (item, content = jobs, content_rowid = id);
  CREATE TRIGGER added AFTER INSERT ON jobs
  BEGIN INSERT INTO search (rowid, item) VALUES (new.id, new.item); END;
  CREATE TRIGGER removed AFTER DELETE ON jobs
  BEGIN INSERT INTO search (search, rowid, item) VALUES ('delete', old.id, old.item); END;
  CREATE TABLE ballast (a);
  CREATE VIEW endless AS SELECT 1;
  CREATE TRIGGER grows INSTEAD OF DELETE ON endless
  BEGIN INSERT INTO ballast VALUES (randomblob(500000)); END;]]
local ADD = [[WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?)
  INSERT INTO jobs (item) SELECT 'job ' || replace(hex(randomblob(200)), '0', ' ') FROM n]]
local JOB_BYTES = 1000 -- with its part of the index
local MARKED = "INSERT /* dqlite_reserve */ INTO ballast VALUES (randomblob(100000))"

-- Returns the results of a pool's method, which is repeated after an election.
local function call(self, method, ...)
  local arguments, result, err = { ... }, nil, nil
  eventually("a definite result", function()
    result, err = self.pool[method](self.pool, table.unpack(arguments))
    return not (err and (err.ambiguous or err.retryable)), err
  end)
  return result, err
end

local function exhaust(self, ...)
  local done, err
  repeat done, err = call(self, "execute", ...) until not done
  assert.equal("SQLITE_FULL", err.name, tostring(err))
end

function Queue:add(bytes)
  assert(call(self, "execute", ADD, bytes // JOB_BYTES))
end

--- Finishes jobs, while a producer takes all the room that they free.
function Queue:work(count)
  for _ = 1, count do
    exhaust(self, ADD, 1)
    local job = assert(call(self, "fetchone", RESERVE))
    assert(call(self, "atomic",
      { { FINISH, job.id, job.tries }, { "INSERT INTO labels VALUES (?)", job.item:rep(10) } }))
  end
end

--- Deletes every other job, which frees few pages and makes the index grow.
function Queue:purge()
  local DELETE = "DELETE FROM jobs WHERE id IN (SELECT id FROM jobs WHERE id % 2 LIMIT 200)"
  repeat until assert(call(self, "execute", DELETE)).rows_affected == 0
end

--- Deletes, and then makes marked writes, until each is refused.
function Queue:exhaust_reserves()
  exhaust(self, "DELETE FROM endless")
  exhaust(self, MARKED)
end

--- Asserts that the index has exactly the remaining jobs.
function Queue:verify()
  assert.same(assert(call(self, "fetchcol", "SELECT id FROM jobs ORDER BY id")),
    (call(self, "fetchcol", "SELECT rowid FROM search ('job') ORDER BY rowid")))
end

return function(pool)
  local self = setmetatable({ pool = pool }, Queue)
  local repeatable = SCHEMA:gsub("CREATE [%u ]+", "%0IF NOT EXISTS ")
  assert(call(self, "script", repeatable))
  return self
end
