-- Tags: #quick
local dqlite = require "dqlite"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local watchdog = require "spec.support.watchdog"

local PRELUDE = [[
local dqlite, patient = require "dqlite", require "spec.support.patient"
local function count(dir) return #require "dqlite.node.files".names(dir or os.getenv "TMPDIR") end
local function open(opts)
  local db = assert(dqlite.temporary(patient(opts or {}))):strict()
  dqlite.migrate(db, { "CREATE TABLE t (a)" })
  return db
end
local function use(db)
  db:transaction(function(conn) conn:execute "INSERT INTO t VALUES (1)" end)
  assert(db:dict "d":set("key", 1) and db:lock "l")
  assert(#db:watch "SELECT a FROM t"() == 1)
  assert(db:fetchval("SELECT a FROM t", dqlite.options { max_age = 1 }) == 1)
end
local function collect() for _ = 1, 5 do collectgarbage() end end
]]

describe("a temporary database", function()
  local place
  before_each(function() place = scratch.new() end)
  after_each(function() place:close() end)

  -- Returns the output of a program, which must leave nothing in TMPDIR. `suffix` continues its
  -- command line.
  local function run(text, suffix)
    local path, dir = place:fresh "program", place.path .. "/it's $here"
    scratch.write(path, PRELUDE .. text)
    local output = subprocess.output_of(
      ('exec 2>&1; export TMPDIR=%s; mkdir "$TMPDIR"; timeout -s KILL %g %s %s'):format(
        subprocess.quote(dir), watchdog.SECONDS, subprocess.lua_command(path), suffix or ""))
    assert.same({}, scratch.names(dir))
    return output
  end

  local function prints(title, expected, text)
    it(title, function() assert.equal(expected, run(text)) end)
  end

  prints("takes pool options, and is independent of others", "2\t3\t0\n1\t0\n", [[
    local a, b = open(), open { max_size = 3, database = "shop" }
    use(a)
    print(count(), b:stats().max_size, #b:fetch "SELECT a FROM t")
    assert(a:close() and a:close())
    print(count(), #b:fetch "SELECT a FROM t")]])

  for name, ending in pairs { close = "db:close()", collection = "" } do
    prints("leaves no file, descriptor or thread after " .. name, "0\t0\n", [[
      local function round() local db = open() use(db) ]] .. ending .. [[ end
      open():close() -- starts the thread pool of libuv
      local descriptors, threads = count "/proc/self/fd", count "/proc/self/task"
      round()
      collect()
      while count "/proc/self/task" > threads do dqlite.sleep(0.01) end
      print(count(), count "/proc/self/fd" - descriptors)]])
  end

  prints("does not accumulate if it is never closed", "true\n", [[
    collectgarbage "stop"
    for _ = 1, 6 do open() end
    print(count() < 6)]])

  prints("lasts as long as one of its connections", "1\t0\n", [[
    local conn = open():acquire()
    collect()
    print(count(), #conn:fetch "SELECT a FROM t")]])

  prints("is removed if `init` fails", "nil\tno\nfalse\t0\n", [[
    print(dqlite.temporary(patient { init = function() return nil, "no" end }))
    print(pcall(dqlite.temporary, patient { init = error }), count())]])

  if _VERSION >= "Lua 5.4" then
    prints("is removed by <close>", "0\n", "do local db <close> = open() end print(count())")
  end

  if _VERSION ~= "Lua 5.1" or rawget(_G, "jit") then
    prints("works under luv, and closes in a transaction", "0\n", [[
      dqlite.run(function()
        local db = open()
        use(db)
        local conn = db:acquire()
        conn:script "BEGIN; INSERT INTO t VALUES (2)"
        db:close(0)
        use(open())
      end)
      collect()
      print(count())]])
  end

  prints("survives the reloading of all modules", "2\t0\n", [[
    local first = open()
    for name in pairs(package.loaded) do
      if name:find "^dqlite" then package.loaded[name] = nil end
    end
    dqlite = require "dqlite"
    SECOND = open()
    collect()
    print(count(), #first:fetch "SELECT a FROM t")]])

  for ending, status in pairs { ["return"] = 0, ["error()"] = 1, ["os.exit(3)"] = 3 } do
    it("is gone when the program has ended with " .. ending, function()
      local output = run("A, B = open(), dqlite.temporary() " .. ending,
        '2>/dev/null; echo $? "$TMPDIR"/*')
      assert.matches("^" .. status .. " .*/%*\n$", output)
    end)
  end

  for _, signal in ipairs { "INT", "TERM", "KILL" } do
    it("is removed after its process group gets SIG" .. signal, function()
      assert.matches("^1\n", run([[
        DB = open()
        io.stderr:write(count(), "\n")
        io.popen "kill -]] .. signal .. [[ 0"
        while true do dqlite.sleep(0.01) end]], "; true"))
    end)
  end

  prints("cannot be reached or removed by a forked child", "3\t1\n3\t1\n", [[
    local fork, db = require "spec.support.fork", open()
    local address = db:with(function(conn) return conn.address end)
    for _, closes in ipairs { false, true } do
      io.stdout:flush()
      local pid = fork.fork()
      if pid == 0 then
        assert(not dqlite.connect(address, { direct = true }))
        if closes then db:close() end
        os.exit(3, closes)
      end
      print(fork.wait(pid), count())
    end
    use(db)]])

  it("names a TMPDIR that is missing", function()
    assert.matches("cannot create a temporary directory: .*here: No such file", run [[
      os.remove(os.getenv "TMPDIR")
      print(dqlite.temporary())
      os.execute 'mkdir "$TMPDIR"']])
  end)

  it("raises for options that do not apply", function()
    assert.error_matches(function() dqlite.temporary { tls = true } end, "'tls' is not for")
    assert.error_matches(function() dqlite.temporary { size = 1 } end, "'size'")
  end)
end)
