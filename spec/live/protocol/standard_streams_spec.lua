-- A daemon may be started with its standard streams closed, and print all the same.
local live = require "spec.support.live"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local PROGRAM = [[
local dqlite, patient = require "dqlite", require "spec.support.patient"
local db = assert(%s):strict()
db:execute "CREATE TABLE t (a)"
for i = 1, 5 do
  db:execute("INSERT INTO t VALUES (?)", i)
  io.stdout:write "stored\n"
  io.stdout:flush()
  io.stderr:write "stored\n"
end
os.execute("exec >" .. (...) .. "; cd /proc/$PPID/fd && readlink 0 1 2; echo done")
db:close()]]

live.each("a program without standard streams", function(server)
  -- Returns what its descriptors 0, 1 and 2 refer to at the end.
  local function run(open)
    local place = scratch.new()
    finally(function() place:close() end)
    local program, report = place:fresh "program", place:fresh "report"
    scratch.write(program, PROGRAM:format(open))
    return subprocess.output_of(("%s <&- >&- 2>&-; cat %s"):format(
      subprocess.lua_command(program, report), report))
  end

  it("gets no connection in their place", function()
    assert.equal("done\n", run(("dqlite.create_pool(%q, patient { database = %q })"):format(
      server.address:gsub("^127%.0%.0%.1", "localhost"), server.database)))
  end)

  it("gets nothing of its own node in their place", function()
    assert.equal(("/dev/null\n"):rep(3) .. "done\n", run "dqlite.temporary(patient {})")
  end)
end)
