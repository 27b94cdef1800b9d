-- Tags: #luajit
-- The hooks also see a node that the host program creates with libdqlite itself.
local library = require "dqlite.node.library"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

if library.release ~= "1.18.7" then return pending "the hooks of the WAL index are for 1.18.7" end

local PROGRAM = [=[
  local dqlite, ffi = require "dqlite", require "ffi"
  local patient = require "spec.support.patient"
  ffi.cdef [[
    int dqlite_node_create(uint64_t id, const char *address, const char *dir, void **node);
    int dqlite_node_set_bind_address(void *node, const char *address);
    int dqlite_node_start(void *node);
    int dqlite_node_stop(void *node);]]

  local function count_writes(address)
    local conn = assert(dqlite.connect(address, patient { database = "shop" }))
    assert(conn:execute "CREATE TABLE IF NOT EXISTS t (v)")
    for i = 1, 10 do assert(conn:execute("INSERT INTO t VALUES (?)", i)) end
    io.write(conn:fetchval "SELECT count(*) FROM t", " ")
    conn:close()
  end

  local ours = assert(require "dqlite.node".new { dir = arg[1], address = "127.0.0.1:0" })
  assert(ours:start())
  local libdqlite, foreign = ffi.load "libdqlite.so.0", ffi.new "void *[1]"
  local address = "127.0.0.1:" .. require "spec.support.ports".free()
  assert(libdqlite.dqlite_node_create(1, address, arg[2], foreign) == 0)
  assert(libdqlite.dqlite_node_set_bind_address(foreign[0], address) == 0)
  assert(libdqlite.dqlite_node_start(foreign[0]) == 0)
  for _, each in ipairs { address, ours.address, address } do count_writes(each) end
  assert(libdqlite.dqlite_node_stop(foreign[0]) == 0 and ours:stop())]=]

describe("a node of the host program", function()
  it("commits before and after one of ours has tested the WAL index", function()
    local place = scratch.new()
    finally(function() place:close() end)
    local program, dir = place:fresh "program", place:fresh "foreign"
    scratch.write(program, PROGRAM)
    scratch.run(place.path, "mkdir " .. dir)
    assert.equal("10 10 20 ",
      subprocess.output_of(subprocess.lua_command(program, place:fresh "ours", dir) .. " 2>&1"))
  end)
end)
