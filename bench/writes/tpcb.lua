-- The tables and the transaction of pgbench, which resemble TPC-B. There are 64 branches, so that
-- PostgreSQL's writers do not all wait for one row.
local tpcb = {}

local ACCOUNTS, TELLERS, BRANCHES = 100000, 640, 64

local SCHEMA = {
  "CREATE TABLE accounts (aid integer PRIMARY KEY, abalance integer, filler text)",
  "CREATE TABLE tellers (tid integer PRIMARY KEY, tbalance integer)",
  "CREATE TABLE branches (bid integer PRIMARY KEY, bbalance integer)",
  "CREATE TABLE history (tid integer, bid integer, aid integer, delta integer, mtime timestamp)",
  ([[WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < %d)
    INSERT INTO accounts SELECT id, 0, '%s' FROM ids]]):format(ACCOUNTS, (" "):rep(84)),
  "INSERT INTO tellers SELECT aid, 0 FROM accounts WHERE aid <= " .. TELLERS,
  "INSERT INTO branches SELECT aid, 0 FROM accounts WHERE aid <= " .. BRANCHES,
}

local MAX_DELTA = 5000
local VARIABLES = ([[
\set aid random(1, %d)
\set tid random(1, %d)
\set bid random(1, %d)
\set delta random(%d, %d)
]]):format(ACCOUNTS, TELLERS, BRANCHES, -MAX_DELTA, MAX_DELTA)

local BODY = [[
UPDATE accounts SET abalance = abalance + :delta WHERE aid = :aid;
SELECT abalance FROM accounts WHERE aid = :aid;
UPDATE tellers SET tbalance = tbalance + :delta WHERE tid = :tid;
UPDATE branches SET bbalance = bbalance + :delta WHERE bid = :bid;
INSERT INTO history VALUES (:tid, :bid, :aid, :delta, CURRENT_TIMESTAMP);
]]

--- For verified.lua: each transaction adds a row to the history, and the balances agree.
tpcb.INVARIANTS = {
  count = "SELECT count(*) FROM history",
  violations = [[SELECT count(*) - 1 FROM (SELECT sum(abalance) FROM accounts
    UNION SELECT sum(tbalance) FROM tellers UNION SELECT sum(bbalance) FROM branches
    UNION SELECT sum(delta) FROM history) AS totals]],
}

--- The scripts for pgbench, by operation.
tpcb.SCRIPTS = {
  plain = VARIABLES .. "BEGIN;\n" .. BODY .. "END;\n",
  pipelined = VARIABLES .. "\\startpipeline\nBEGIN;\n" .. BODY .. "END;\n\\endpipeline\n",
}

local SQL = {}
for text in BODY:gmatch "(.-);\n" do SQL[#SQL + 1] = text:gsub(":%a+", "?") end

--- Returns a random transaction as a list for `atomic`.
function tpcb.random_statements()
  local aid, tid, bid = math.random(ACCOUNTS), math.random(TELLERS), math.random(BRANCHES)
  local delta = math.random(-MAX_DELTA, MAX_DELTA)
  return { { SQL[1], delta, aid }, { SQL[2], aid }, { SQL[3], delta, tid }, { SQL[4], delta, bid },
    { SQL[5], tid, bid, aid, delta } }
end

local has_tables = {} -- by cluster

--- Creates the tables once. They are not part of data.SCHEMA, since larger snapshots would affect
-- the other loads.
function tpcb.prepare(cluster)
  if has_tables[cluster] then return end
  has_tables[cluster] = true
  for _, sql in ipairs(SCHEMA) do cluster.query(sql) end
  if cluster.system.kind == "postgresql" then cluster.query "VACUUM ANALYZE" end -- as pgbench -i
  assert(os.execute("sync -f " .. cluster.sandbox.dir)) -- avoids writeback during a measurement
end

return tpcb
