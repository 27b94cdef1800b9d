-- The files of docs/other-servers.md, in Debian's Apache and HAProxy, on three nodes.
-- `make test-all` installs the servers, and runs this.
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local http = require "spec.support.http"
local leashed = require "spec.support.leashed"
local patient = require "spec.support.patient"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local services = require "spec.support.services"
local subprocess = require "spec.support.subprocess"

local PAGE = scratch.read "docs/other-servers.md"
local CLIENTS, WRITES = 8, 100 -- concurrent requests; confirmed writes under each leader

-- Stands in for Debian's apache2.conf. User and Group apply only if root starts the server.
local APACHE_CONF = [[
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule lua_module /usr/lib/apache2/modules/mod_lua.so
ServerName localhost
Listen 127.0.0.1:8080
User nobody
Group nogroup
DefaultRuntimeDir /srv/notes
PidFile apache.pid
ErrorLog server.err
Include notes.conf
]]

-- Adds a service to HAProxy's files that runs long enough for many forced yields.
local LONG_SERVICE = {
  ["haproxy.cfg"] = { "  http%-req", "  http-request use-service lua.long if { query long }\n%0" },
  ["haproxy.lua"] = { "$", [[
local running = 0
local function work(conn)
  running = running + 1
  conn:execute "INSERT INTO notes VALUES ('long')"
  for _ = 1, 1e5 do assert(running == 1) end
  running = running - 1
end
local ways = { ["function"] = function() db:transaction(work) end }
function ways.handle()
  local conn = db:acquire()
  conn:begin()
  work(conn)
  conn:commit()
  conn:release()
end
function ways.connect()
  local conn = assert(require "dqlite".session.connect "10.0.0.1:9001") -- calls no method
  assert(not debug.gethook())
  conn:close()
  work(db)
end
core.register_service("long", "http", function(applet)
  ways[applet:receive()]()
  applet:set_status(201)
  applet:start_response()
end)]] },
}

local SERVERS = {
  { name = "Apache", binary = "/usr/lib/apache2/modules/mod_lua.so",
    command = "/usr/sbin/apache2 -DFOREGROUND -d /srv/notes -f apache2.conf" },
  { name = "HAProxy", binary = "/usr/sbin/haproxy",
    command = "/usr/sbin/haproxy -W -db -f /srv/notes/haproxy.cfg" },
}

-- Builds the client for the Lua that a binary is linked with, and copies it to a directory, since
-- Apache's user may be unable to read the source tree.
local function install_client(binary, dir)
  local libraries = subprocess.output_of("ldd " .. binary)
  local lua = assert(libraries:match "lib(lua5%.%d)", binary .. " is missing, or has no Lua")
  assert.matches("installed\n$", subprocess.output_of(([[exec 2>&1; lua=%s dir=%s
    make LUA=$lua BUILD=$dir/build CFLAGS=-O0 client && cp -r lua $dir &&
    cp $dir/build/$lua/dqlite/core.so $dir/lua/dqlite && chmod -R a+rX $dir && echo installed]])
    :format(lua, dir)))
end

local ENVIRONMENT = "env -i TMPDIR=/srv/notes 'LUA_CPATH=/srv/notes/lua/?.so'"
  .. " 'LUA_PATH=/srv/notes/lua/?.lua;/srv/notes/lua/?/init.lua' "

for _, server in ipairs(SERVERS) do
  describe(server.name .. ", configured as in the handbook,", function()
    local place, address, three, db, process

    -- Replaces the page's directory and addresses with ours.
    local function localize(text)
      return (text:gsub("/srv/notes", place.path):gsub("127%.0%.0%.1:8080", address)
        :gsub("10%.0%.0%.(%d):9001", function(i) return three.addresses[tonumber(i)] end))
    end

    local function log() return select(2, process:output()) end

    setup(function()
      place, address = scratch.new(), "127.0.0.1:" .. ports.free()
      three = services.start(3)
      scratch.write(place.path .. "/apache2.conf", localize(APACHE_CONF))
      for name, text in PAGE:gmatch "```%l+\n[-#]+ (%l+%.%l+)(\n.-)```" do
        scratch.write(place.path .. "/" .. name, localize(text))
      end
      for name, text in pairs(LONG_SERVICE) do
        local path = place.path .. "/" .. name
        scratch.write(path, (scratch.read(path):gsub(text[1], localize(text[2]))))
      end
      install_client(server.binary, place.path)
      db = assert(dqlite.create_pool(three.addresses, patient { database = "notes" })):strict()
      db:execute(PAGE:match '"(CREATE TABLE .-)"')
      process = leashed.start(localize(ENVIRONMENT .. server.command), place.path .. "/server")
      eventually("the server responds", function() return http.get(address, "/"), log() end)
    end)

    teardown(function()
      if process then process:stop "TERM" end
      if db then db:close() end
      if three then three:stop() end
      place:close()
    end)

    it("logs the message of an error", function()
      eventually("the message is in the log", function()
        assert.equal(500, assert(http.post(address, "/notes", "")).status)
        return log():find "%.lua:%d+: constraint: CHECK constraint failed", log()
      end)
    end)

    if server.name == "HAProxy" then
      -- Checks a configuration, which loads the script.
      it("refuses lua-load", function()
        local path = place.path .. "/haproxy.cfg"
        scratch.write(path .. "2", (scratch.read(path):gsub("%-per%-thread", "")))
        assert.matches("use lua%-load%-per%-thread.*status 1", subprocess.output_of(
          localize(ENVIRONMENT) .. ("%s -c -f %s2 2>&1; echo status $?")
          :format(server.binary, path)))
      end)

      it("does not switch to another request during a transaction", function()
        for _, way in ipairs { "function", "handle", "connect" } do
          local conns = {}
          for i = 1, CLIENTS do
            conns[i] = assert(http.send(address, { path = "/notes?long", body = way }))
          end
          for _, conn in ipairs(conns) do assert.equal(201, assert(conn:read()).status, log()) end
        end
        assert.equal(3 * CLIENTS, db:execute "DELETE FROM notes".rows_affected)
      end)
    end

    it("stores each confirmed write once, through a failover", function()
      local sent, confirmed, failed = 0, {}, {}

      -- Sends a new note from each client, and calls `meanwhile` before it reads the responses.
      local function write_batch(meanwhile)
        local conns = {}
        for i = 1, CLIENTS do
          conns[i] = assert(http.send(address, { path = "/notes", body = tostring(sent + i) }))
        end
        if meanwhile then meanwhile() end
        for i, conn in ipairs(conns) do
          table.insert(assert(conn:read()).status == 201 and confirmed or failed, sent + i)
        end
        sent = sent + CLIENTS
      end

      local function write_many()
        local goal = #confirmed + WRITES
        eventually("the writes are confirmed", function()
          write_batch()
          return #confirmed >= goal, log()
        end)
      end

      write_many()
      local leader = three:by_role()
      write_batch(function() leader:crash() end)
      write_many()

      -- A request that the failover interrupted may have been applied, although it failed.
      local stored = {}
      for i, row in ipairs(db:fetch(("SELECT body + 0 AS n FROM notes WHERE n NOT IN (%s)"
        .. " ORDER BY n"):format(table.concat(failed, ",")))) do
        stored[i] = row.n
      end
      assert.same(confirmed, stored)
    end)
  end)
end
