--- Clients of a cluster, each in a process of its own and on one of these networks:
--
-- * "inside": it has advertised addresses.
-- * "outside": it has forwarded ports, and the advertised addresses refuse connections.
-- * "crossed": it has forwarded ports, and the advertised addresses lead to the other cluster, as
--   short names do in another namespace.
local cjson = require "cjson"
local eventually = require "spec.support.eventually"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local LIBRARY = package.cpath:match "[^;]+":gsub("%?", "spec/faults/harmful/mistakes/routes")
local PROGRAM = "spec/faults/harmful/mistakes/client_process.lua"
local CLOSED = "127.0.0.1:1"

local clients = {}

local Client = {}
Client.__index = Client

local running = {}

local function route(from, to)
  return ("%s=%s "):format(from:match "%d+$", to:match "%d+$")
end

-- Returns the shell assignments that put a command on the client's network.
local function variables(self)
  local routes = ""
  for i, machine in ipairs(self.network == "inside" and {} or self.cluster) do
    local target = self.network == "crossed" and self.cluster.other[i].address or CLOSED
    routes = routes .. route(machine.forwarded, machine.address) .. route(machine.address, target)
  end
  assert(io.open(LIBRARY), "`make spec-modules` builds " .. LIBRARY):close()
  return ("LD_PRELOAD=%s ROUTES='%s'"):format(subprocess.quote(LIBRARY), routes)
end

--- Makes a client. Its pool starts with the first query.
-- @tparam table self its `cluster`, the `machines` whose addresses it has, its `network`, and the
-- option `create`
function clients.new(self)
  self.addresses = {}
  for i, machine in ipairs(self.machines) do
    self.addresses[i] = self.network == "inside" and machine.address or machine.forwarded
  end
  return setmetatable(self, Client)
end

local function launch(self)
  self.log = self.cluster.place:fresh "client"
  self.input = assert(io.popen(("%s %s >>%s"):format(variables(self),
    subprocess.lua_command(PROGRAM, tostring(self.create), table.unpack(self.addresses)),
    subprocess.quote(self.log)), "w"))
  running[self] = true
end

--- Runs a statement on its pool. Returns the first value, and the text of an error.
function Client:query(sql, timeout)
  if not self.input then launch(self) end
  scratch.write(self.log, "")
  self.input:write(timeout, " ", sql, "\n")
  self.input:flush()
  local function read() return scratch.read(self.log):match "^.*\n" end
  pcall(eventually, "the call has ended", read) -- its timeout may be as long as the watchdog's
  local response = cjson.decode(eventually("the client responds", read))
  return response.value, response.error
end

--- Runs luadqlite with its addresses. Returns the output, and that again if the command failed.
function Client:run(...)
  local output, status = subprocess.output_of(("%s DQLITE_CLUSTER=%s %s 2>&1; echo \" $?\""):format(
    variables(self), table.concat(self.addresses, ","),
    subprocess.lua_command("bin/luadqlite", ...))):match "^(.*) (%d+)\n$"
  return output, status ~= "0" and output or nil
end

function Client:stop()
  if self.input then self.input:close() end
  self.input, running[self] = nil, nil
end

--- For after_each.
function clients.stop_all()
  for each in pairs(running) do each:stop() end
end

return clients
