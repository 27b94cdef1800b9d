--- Runs one plan (history.lua) on a node and on plain SQLite, and raises an error if they differ.
local command = require "dqlite.command"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local leashed = require "spec.support.leashed"
local patient = require "spec.support.patient"
local plain = require "spec.support.round_trip.plain"
local restore = require "dqlite.cluster.restore"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local COMMAND = subprocess.output_of "pwd":gsub("\n", "") .. "/bin/luadqlite"

local FREE_PAGES = { errors = {}, statements = {
  "CREATE TABLE fixed_free AS SELECT replace(hex(zeroblob(3000)), '0', 'remnant') AS a",
  "DROP TABLE fixed_free",
} }

local function check(stage, problem)
  if problem then error(("%s: %s"):format(stage, tostring(problem)), 0) end
end

-- Returns the `statements`, the `errors` of those that fail, and the resulting `contents`.
local function run_on_sqlite(path, statements)
  local db, errors = plain.open(path), {}
  for i, sql in ipairs(statements) do
    local done, message = db:run(sql)
    errors[i] = not done and message
  end
  db:close()
  return { statements = statements, errors = errors, contents = plain.describe(path) }
end

local function run_on_node(self, stage, database, wanted)
  local conn, problem = self.node:connect { database = database }, nil
  for i, sql in ipairs(wanted.statements) do
    local _, err = conn:execute(sql)
    if not problem and wanted.errors and (not err) ~= (not wanted.errors[i]) then
      problem = ("%s\nSQLite: %s\nThe node: %s"):format(sql, wanted.errors[i] or "success",
        tostring(err or "success"))
    end
  end
  conn:close()
  check(stage, problem)
end

local function arguments(self, ...)
  return "--cluster", self.node.address, "--timeout", tostring(watchdog.SECONDS), ...
end

-- Runs the command in this process, which saves the time to load it. A warning is a failure.
local function run_command(self, stage, ...)
  local stdout, stderr, log = io.output(), io.stderr, self.dir .. "/stderr"
  io.output "/dev/null"
  rawset(io, "stderr", assert(io.open(log, "w")))
  local status = command.main { arguments(self, ...) }
  io.close()
  io.stderr:close()
  io.output(stdout)
  rawset(io, "stderr", stderr)
  local message = scratch.read(log)
  check(stage, (status ~= 0 or message:find "warning") and message)
end

-- `restore --replace` saves a copy in the current directory, so it needs a process of its own.
local function spawn_command(self, stage, ...)
  local line = subprocess.lua_command(COMMAND, arguments(self, ...))
  check(stage, scratch.run(self.dir, line .. " 2>&1 || echo FAILED"):match "^(.*)FAILED\n$")
end

local function compare_file(stage, path, wanted)
  check(stage, plain.difference(wanted.contents, plain.describe(path)))
end

local function compare_database(self, stage, database, wanted)
  assert(self.cluster:dump(database, { to = self.dir }))
  compare_file(stage, self.dir .. "/" .. database, wanted)
end

local function back_up(self, stage, ...)
  local path = self.dir .. "/" .. stage
  run_command(self, stage, "backup", self.name .. "source", path, ...)
  compare_file(stage, path, self.original)
  check(stage, scratch.read(path):find("remnant", 1, true) and "it has a dropped table's data")
  return path
end

local function restore_file(self, stage, target, path)
  local database, default = self.name .. target, restore.max_step_bytes
  if self.plan.is_large then
    return spawn_command(self, stage, "restore", database, path,
      target == "old" and "--replace" or nil)
  end
  if self.plan.in_steps == target then restore.max_step_bytes = self.plan.step_bytes end
  local _, done, err = pcall(self.cluster.restore, self.cluster, database, path,
    { replace = target == "old" })
  restore.max_step_bytes = default
  check(stage, done ~= true and (err or done))
end

local function round_trip(self, target)
  local path = self.plan.from_dir == target
    and back_up(self, "backup --dir", "--dir", self.node.dir) or back_up(self, "backup")
  local stage, database = ("restore into the %s database"):format(target), self.name .. target
  restore_file(self, stage, target, path)
  compare_database(self, stage, database, self.original)
  run_on_node(self, "writes after the " .. stage, database, self.later)
  compare_database(self, "writes after the " .. stage, database, self.later)
end

-- A program that keeps running during a restore. It writes no rows, except those of its lock.
local NEIGHBOR = [[
  local dqlite = require "dqlite"
  local pool = assert(dqlite.create_pool(%q, require "spec.support.patient" { database = %q }))
  io.stdout:setvbuf "line"
  while true do
    pool:dict "settings":get "banner"
    pool:lock("cron", function() end)
    pool:execute "CREATE TABLE IF NOT EXISTS fixed_neighbor (a)"
    print(pool:fetchval "SELECT count(*) FROM fixed_neighbor")
    dqlite.sleep(0.002)
  end]]
-- A restore releases the pages of a database only if it has many.
local PADDING = { errors = {}, statements = { "CREATE TABLE fixed_old AS SELECT zeroblob(2e5)" } }
local DROP_NEIGHBOR =
  { errors = {}, statements = { "DROP TABLE fixed_neighbor", "DROP TABLE dqlite_dict" } }

local function with_neighbor(self, target, fn, ...)
  local program = NEIGHBOR:format(self.node.address, self.name .. target)
  local neighbor = leashed.start(subprocess.lua_command("-e", program), self.dir .. "/" .. target)
  eventually("the neighbor runs", function() return neighbor:output():find "0\n" end)
  local ok, problem = pcall(fn, self, ...)
  neighbor:kill()
  eventually("its last statement has ended", function()
    local line = subprocess.lua_command(COMMAND, arguments(self, "clients"))
    return not subprocess.output_of(line):find(self.name .. target, 1, true)
  end)
  check("beside a neighbor", not ok and problem)
end

local function round_trip_with_neighbor(self)
  local path, database = self.dir .. "/with neighbor", self.name .. "old"
  with_neighbor(self, "source", run_command, "backup", "backup", self.name .. "source", path)
  run_on_node(self, "padding", database, PADDING)
  with_neighbor(self, "old", restore_file, "restore", "old", path)
  run_on_node(self, "the neighbor's tables", database, DROP_NEIGHBOR)
  compare_database(self, "restore beside a neighbor", database, self.original)
end

local function expect_unrestorable(self)
  local _, problem = pcall(back_up, self, "backup")
  check("backup", not problem:find "STRICT table does not allow" and problem)
  compare_file("backup", self.dir .. "/backup.unrestorable", self.original)
end

--- Backs up in both ways, and restores into a new database and over an old one.
-- @tparam table plan
-- @tparam table node of spec.support.cluster
-- @tparam string dir a directory to create; its last component also names the databases
return function(plan, node, dir)
  local self = { plan = plan, node = node, dir = dir, name = dir:match "[^/]*$" .. "_" }
  self.cluster = assert(dqlite.cluster(node.address, patient()))
  subprocess.output_of("mkdir " .. subprocess.quote(dir))
  scratch.write(dir .. "/plain", "")
  self.original = run_on_sqlite(dir .. "/plain", plan.history)
  local violates_types = plain.violates_types(dir .. "/plain")
  self.later = run_on_sqlite(dir .. "/plain", plan.later)
  run_on_node(self, "history", self.name .. "source", self.original)
  run_on_node(self, "free pages", self.name .. "source", FREE_PAGES)
  if violates_types then return expect_unrestorable(self) end
  round_trip(self, "new")
  run_on_node(self, "old history", self.name .. "old", { statements = plan.old })
  round_trip(self, "old")
  if plan.has_neighbor then round_trip_with_neighbor(self) end
end
