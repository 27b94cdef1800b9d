--- Certificates, made with the command `openssl` in a temporary directory, and TLS proxies in front
-- of servers, which are an nginx with its stream module.
--
--    local made = tls.certificates()
--    made:authority "ca"
--    made:issue("node", "ca", "node.test")
--    local proxies = tls.start_proxies(made, { good = { to = "127.0.0.1:9001", shows = "node" } })
--    proxies.addresses.good
local ip = require "dqlite.util.ip"
local nginx = require "spec.support.nginx"
local ports = require "spec.support.ports"
local scratch = require "spec.support.scratch"
local subprocess = require "spec.support.subprocess"

local tls = {}

-- ---- certificates ----

local Certificates = {}
Certificates.__index = Certificates

local MAKE = [[cd %s && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 \
  -noenc -days 2 -subj '/CN=%s' -out '%s.pem' -keyout '%s.key' %s >'%s.log' 2>&1; echo $?]]

-- Signs a certificate that was signed by its own key.
local SIGN_EXPIRED = [[cd %s && openssl x509 -in '%s.pem' -days 0 \
  -CA '%s.pem' -CAkey '%s.key' -out '%s.pem' >'%s.log' 2>&1; echo $?]]

-- Runs a command that makes the certificate of this name.
local function run(self, name, command)
  if subprocess.output_of(command) == "0\n" then return end
  error(("openssl made no certificate '%s': %s"):format(name, scratch.read(
    ("%s/%s.log"):format(self.dir, name))))
end

local function make(self, name, subject, more)
  run(self, name, MAKE:format(subprocess.quote(self.dir), subject, name, name, more, name))
end

--- Makes an empty directory for certificates.
-- @tparam[opt] string dir one that exists, and stays
-- @treturn table `dir`
function tls.certificates(dir)
  local place = not dir and scratch.new()
  return setmetatable({ place = place, dir = dir or place.path }, Certificates)
end

--- Makes a certificate authority.
-- @tparam string name
function Certificates:authority(name)
  make(self, name, name, "-addext basicConstraints=critical,CA:TRUE")
end

local function for_host(host)
  return (" -addext subjectAltName=%s:%s"):format(ip.parse(host) and "IP" or "DNS", host)
end

--- Makes a certificate and its key.
-- @tparam string name the name of both
-- @tparam string by the name of the authority
-- @tparam[opt] string host the host that it is for, a name or a numeric address
-- @tparam[opt] string extension another one, as for `openssl req -addext`
function Certificates:issue(name, by, host, extension)
  local more = ("-CA '%s.pem' -CAkey '%s.key' -addext basicConstraints=critical,CA:FALSE"):format(
    by, by)
  if extension then more = more .. " -addext " .. subprocess.quote(extension) end
  make(self, name, name, more .. (host and for_host(host) or ""))
end

--- The same, but the certificate has expired.
function Certificates:issue_expired(name, by, host)
  make(self, name, name, "-addext authorityKeyIdentifier=none" .. for_host(host))
  run(self, name, SIGN_EXPIRED:format(subprocess.quote(self.dir), name, by, by, name, name))
end

--- Makes the certificates that most specs need, in a temporary directory. `node`, for node.test,
-- and `client` are by the authority `ca`, and so is `late`, which has expired; `stranger` is by
-- `other_ca`.
function tls.usual_certificates()
  local made = tls.certificates()
  made:authority "ca"
  made:authority "other_ca"
  made:issue("node", "ca", "node.test")
  made:issue("client", "ca")
  made:issue("stranger", "other_ca", "node.test")
  made:issue_expired("late", "ca", "node.test")
  return made
end

--- Puts a certificate and its key in the place of others, as a renewal does.
-- @tparam string name of those that are replaced
-- @tparam string by the name of the new ones
function Certificates:replace(name, by)
  for _, file in ipairs { "%s/%s.key", "%s/%s.pem" } do
    local new = scratch.read(file:format(self.dir, by))
    scratch.write(file:format(self.dir, name), new)
  end
end

--- Returns the file of a certificate.
-- @tparam string name
-- @treturn string path
function Certificates:path(name)
  return ("%s/%s.pem"):format(self.dir, name)
end

--- Returns the file of its key.
function Certificates:key_path(name)
  return ("%s/%s.key"):format(self.dir, name)
end

--- Removes the directory.
function Certificates:close()
  self.place:close()
end

-- ---- proxies ----

local Proxies = {}
Proxies.__index = Proxies

local HOST = "127.0.0.1"

-- The log has a line for each connection that has ended.
local STREAM = [[
stream {
  log_format spec "$server_port $status";
  access_log %s/ended spec;
  %s
}]]

local SERVER = [[
  server {
    listen %s ssl;
    ssl_certificate %s;
    ssl_certificate_key %s;
    ssl_protocols %s;
    %s
    %s
    proxy_pass %s;
  }]]

local DEMAND = "ssl_verify_client on; ssl_client_certificate %s;"

local function block(made, proxy, address)
  local demand = proxy.demands and DEMAND:format(made:path(proxy.demands)) or ""
  return SERVER:format(address, made:path(proxy.shows), made:key_path(proxy.shows),
    proxy.protocols or "TLSv1.2 TLSv1.3", demand, proxy.more or "", proxy.to)
end

local function try_start(self, made, wanted)
  local blocks = {}
  for name, proxy in pairs(wanted) do
    local address = ("%s:%d"):format(HOST, ports.free(HOST))
    self.addresses[name] = address
    blocks[#blocks + 1] = block(made, proxy, address)
  end
  self.server = nginx.start {
    workers = 1,
    modules = { "ngx_stream_module" },
    main = STREAM:format(made.dir, table.concat(blocks, "\n")),
  }
end

--- Starts proxies, which run until nginx.stop_all.
-- @tparam table made from tls.certificates
-- @tparam table wanted by name: `to`, an address; `shows`, the name of a certificate; `demands`,
-- the name of the authority for client certificates; `protocols`; `more`, text for nginx.conf
-- @treturn table `addresses` by name
function tls.start_proxies(made, wanted)
  local self = setmetatable({ dir = made.dir, addresses = {}, server = nil }, Proxies)
  for tries = 1, 5 do
    local ok, err = pcall(try_start, self, made, wanted)
    if ok then return self end
    -- another process has taken the free port, or it was chosen twice
    local is_taken = tostring(err):find("bind()", 1, true) or tostring(err):find "duplicate"
    if tries == 5 or not is_taken then error(err, 0) end
  end
end

--- Returns the number of connections to a proxy that have ended.
-- @tparam string name
-- @treturn number
function Proxies:ended(name)
  local line = ("\n%s "):format(self.addresses[name]:match "%d+$")
  return select(2, ("\n" .. scratch.read(self.dir .. "/ended")):gsub(line, ""))
end

return tls
