-- Copies of databases from real nodes, which SQLite itself opens. Needs no DQLITE_SERVERS.

local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local proxy = require "spec.support.proxy"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local ROWS = 200

-- Opens a database file, and prints the first column of each statement's result.
local READER = [[
  local ffi = require "ffi"
  ffi.cdef "int sqlite3_open(const char *, void **);"
  ffi.cdef "int sqlite3_get_table(void *, const char *, char ***, int *, int *, char **);"
  local sqlite, db = ffi.load "libsqlite3.so.0", ffi.new "void *[1]"
  assert(sqlite.sqlite3_open(arg[1], db) == 0)
  for i = 2, #arg do
    local cells, rows = ffi.new "char **[1]", ffi.new "int[1]"
    assert(sqlite.sqlite3_get_table(db[0], arg[i], cells, rows, nil, nil) == 0)
    for row = 1, rows[0] do print(ffi.string(cells[0][row])) end
  end]]

describe("a copy of a database", function()
  local three, object, place, reader

  setup(function()
    -- With this latency, only 7.5 seconds of silence start an election.
    three, place = cluster.start { latency = 0.5 }, scratch.new()
    reader = place:fresh "reader"
    scratch.write(reader, READER)
    local conn = assert(dqlite.connect(three.nodes[1].address, live.patient { database = "shop" }))
    assert(conn:script [[CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT);
      CREATE INDEX i ON t (name)]])
    local sets = {}
    for i = 1, ROWS do sets[i] = { i, ("%099d"):format(i) } end
    assert(conn:executemany("INSERT INTO t VALUES (?, ?)", sets))
    conn:close()
  end)
  teardown(cluster.stop_all)
  teardown(function() place:close() end)
  before_each(function()
    object = assert(dqlite.cluster(three:followers()[1].address, live.patient()))
  end)

  local function new_directory()
    local path = place:fresh "copy"
    subprocess.output_of("mkdir " .. subprocess.quote(path))
    return path
  end

  local function read(path, ...)
    return scratch.run(place.path, ("luajit %s %s '%s' 2>&1"):format(subprocess.quote(reader),
      subprocess.quote(path), table.concat({ ... }, "' '")))
  end

  -- Checks that SQLite finds all rows and no damage.
  local function is_whole(path)
    assert.equal(("ok\n%d\n%d\n"):format(ROWS, ROWS), read(path, "PRAGMA integrity_check",
      "SELECT count(*) FROM t", "SELECT count(*) FROM t WHERE name = printf(\"%099d\", id)"))
  end

  local function names(files)
    local list = {}
    for name in pairs(files) do list[#list + 1] = name end
    table.sort(list)
    return list
  end

  it("consists of the database file and its WAL", function()
    local files = assert(object:dump "shop")
    assert.same({ "shop", "shop-wal" }, names(files))
    assert.equal("SQLite format 3\0", files.shop:sub(1, 16))
    local directory = new_directory()
    for name, bytes in pairs(files) do scratch.write(directory .. "/" .. name, bytes) end
    is_whole(directory .. "/shop")
  end)

  it("can be written to a directory; only the owner can read it", function()
    local directory = new_directory()
    local sizes = assert(object:dump("shop", { to = directory }))
    assert.same({ "shop" }, scratch.names(directory))
    local stat = uv.fs_stat(directory .. "/shop")
    assert.same({ shop = stat.size }, sizes)
    assert.matches("^%d+$", tostring(sizes.shop))
    assert.equal(tonumber("600", 8), stat.mode % 512)
    is_whole(directory .. "/shop")
  end)

  it("replaces an older one with all that SQLite has left beside that", function()
    local directory = new_directory()
    for _, name in ipairs { "shop", "shop-journal", "shop-wal", "shop-shm" } do
      local path = directory .. "/" .. name
      scratch.write(path, ("junk"):rep(100000))
      assert(uv.fs_chmod(path, tonumber("644", 8)))
    end
    for _ = 1, 2 do
      assert(object:dump("shop", { to = directory }))
      assert.same({ "shop" }, scratch.names(directory))
      assert.equal(tonumber("600", 8), uv.fs_stat(directory .. "/shop").mode % 512)
    end
    is_whole(directory .. "/shop")
  end)

  it("can be made by a follower", function()
    local follower = three:followers()[1]
    for _, dump in ipairs {
      function(opts) return object:dump("shop", opts) end,
      function(opts) return object:node(follower.address):dump("shop", opts) end,
    } do
      local directory = new_directory()
      eventually("the follower has all rows", function()
        assert(dump { to = directory, address = follower.address })
        return read(directory .. "/shop", "SELECT count(*) FROM t") == ROWS .. "\n"
      end)
      is_whole(directory .. "/shop")
    end
  end)

  it("contains one database, whose name may have a slash", function()
    local conn = assert(object:connect { database = "dir/shop" })
    assert(conn:execute "CREATE TABLE other (a)")
    conn:close()
    local files = assert(object:dump "dir/shop")
    assert.same({ "dir/shop", "dir/shop-wal" }, names(files))
    local directory = new_directory()
    for name, bytes in pairs(files) do
      scratch.write(directory .. "/" .. name:gsub("dir/", ""), bytes)
    end
    assert.equal("ok\nother\n", read(directory .. "/shop", "PRAGMA integrity_check",
      "SELECT name FROM sqlite_master"))
  end)

  -- 1.11.1 returns an empty file for any name; later servers refuse.
  it("is empty, or refused, if the database does not exist", function()
    local files, err = object:dump "nothing"
    if not files then return assert.equal(1002, live.fails("sql", files, err).code) end
    assert.same({ nothing = "", ["nothing-wal"] = "" }, files)
    local directory = new_directory()
    err = live.fails("value", object:dump("nothing", { to = directory }))
    assert.matches("there is no such database", err.message)
    assert.same({}, scratch.names(directory))
  end)

  -- Makes a database of 25 MB.
  local function make_large()
    local conn = assert(object:connect { database = "large" })
    assert(conn:execute "CREATE TABLE IF NOT EXISTS t (a)")
    while conn:fetchval "SELECT count(*) FROM t" < 25 do
      assert(conn:execute "INSERT INTO t VALUES (randomblob(1000000))")
    end
    conn:close()
  end

  -- Arguments: the address of a node, and a directory. Prints the error, if there is one, and by
  -- how many KB the memory of the process has grown at most.
  local DUMP = [[
    local dqlite = require "dqlite"
    local function most()
      for line in io.lines "/proc/self/status" do
        if line:match "^VmHWM" then return tonumber(line:match "%d+") end
      end
    end
    local seconds = require "spec.support.watchdog".SECONDS
    local object = assert(dqlite.cluster(arg[1], {
      max_message_size = 65536, loop = "blocking", timeout = seconds, connect_timeout = seconds,
    }))
    assert(object:nodes())
    local before = most()
    local _, err = object:node(arg[1]):dump("large", { to = arg[2] })
    if err then print(err) end
    print(most() - before)]]

  it("is written while it arrives, in little memory", function()
    make_large()
    local program, directory = place:fresh "program", new_directory()
    scratch.write(program, DUMP)
    local command = subprocess.lua_command(program, three:leader().address, directory)
    local grown = tonumber(subprocess.output_of(command))
    assert.is_true(grown < 5000, grown) -- in KB, of 25 MB
    assert.equal("ok\n25\n", read(directory .. "/large", "PRAGMA integrity_check",
      "SELECT count(*) FROM t"))
    directory = new_directory()
    local full = subprocess.output_of("trap '' XFSZ; ulimit -f 8000; " .. subprocess.lua_command(
      program, three:leader().address, directory))
    assert.matches("large' was not written: File too large", full, 1, true)
    assert.same({}, scratch.names(directory))
  end)

  it("leaves nothing behind, and keeps older files, if it is cut off", function()
    make_large()
    local directory, front = new_directory(), proxy.start(three:leader().address)
    scratch.write(directory .. "/large", "old")
    front:hang_after(5000000)
    local hasty = assert(dqlite.cluster(front.address, { timeout = 1 }))
    live.fails("timeout", hasty:node(front.address):dump("large", { to = directory }))
    assert.same({ "large" }, scratch.names(directory))
    assert.equal("old", scratch.read(directory .. "/large"))
    front:stop()
  end)

  it("is not made if it is larger than max_size", function()
    local directory = new_directory()
    for _, opts in ipairs { { max_size = 8000 }, { max_size = 8000, to = directory } } do
      local err = live.fails("protocol", object:dump("shop", opts))
      assert.matches("larger than max_", err.message)
    end
    assert.same({}, scratch.names(directory))
    assert(object:dump("shop", { max_size = 2 ^ 20 }))
  end)

  it("may have exactly max_size bytes", function()
    local size = 0
    for _, bytes in pairs(assert(object:dump "shop")) do size = size + #bytes end
    assert(object:dump("shop", { max_size = size }))
    local err = live.fails("protocol", object:dump("shop", { max_size = size - 1 }))
    assert.matches("larger than max_size, " .. size - 1 .. " bytes", err.message, 1, true)
  end)

  it("is not written if a directory has its name", function()
    local directory = new_directory()
    assert(uv.fs_mkdir(directory .. "/shop", 448))
    live.fails("value", object:dump("shop", { to = directory }))
    assert.equal("directory", uv.fs_stat(directory .. "/shop").type)
  end)

  it("fails at once if max_size is too small for any copy", function()
    object = assert(dqlite.cluster(three:addresses(), live.patient { timeout = live.FOREVER }))
    assert(object:nodes())
    local err = live.fails("protocol", object:dump("shop", { max_size = 8 }))
    assert.matches("larger than max_", err.message)
  end)

  it("is not written if the directory does not exist", function()
    for _, directory in ipairs { place:fresh "none", reader, "/proc" } do
      local err = live.fails("value", object:dump("shop", { to = directory }))
      assert.matches(directory .. "/shop", err.message, 1, true)
      assert.matches("was not written: %u", err.message)
      assert.is_false(err.fatal)
    end
    assert.is_nil(uv.fs_stat(place.path .. "/shop"))
  end)

  it("is not written under a name that is impossible for a file", function()
    local directory = new_directory()
    local err = live.fails("value", object:dump("dir/shop", { to = directory }))
    assert.matches("slash", err.message)
    live.fails("value", object:dump("../shop", { to = directory }))
    assert.same({}, scratch.names(directory))
  end)

  it("does not replace anything but files", function()
    local directory = new_directory()
    subprocess.output_of("mkdir -p " .. subprocess.quote(directory .. "/shop/inside"))
    local err = live.fails("value", object:dump("shop", { to = directory }))
    assert.matches("was not written", err.message)
    assert.is_not_nil(uv.fs_stat(directory .. "/shop/inside"))
  end)
end)
