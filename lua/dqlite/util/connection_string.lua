--- Parses the strings that name a cluster: "host1:9001,host2:9001", or the URL
-- "dqlite://host1:9001,host2:9001/database". Errors never quote what may be a password.
-- @module dqlite.util.connection_string

local addresses = require "dqlite.util.address"
local errors = require "dqlite.error"

local char, refuse = string.char, errors.refuse
local ipairs, next, rawget, tonumber, type = ipairs, next, rawget, tonumber, type

local connection_string = {}

local FORM = "write dqlite://host1:9001,host2:9001/database"
local NO_USERS = "an address cannot contain a user name or password, as dqlite identifies clients"
  .. " by TLS certificates. In a URL, write a literal @ as %%40"

local function decode(text)
  return (text:gsub("%%(%x%x)", function(hex) return char(tonumber(hex, 16)) end))
end

local function without_slash(address)
  return address:match "^([^/@][^/]*)/+$" or address
end

-- Splits at commas and whitespace. Returns the converted addresses, or nil and an error.
local function split(text, convert)
  local list = {}
  for word in text:gmatch "[^,%s]+" do
    local address = convert(word)
    if address:find "^[^/@]+:%d+/" then return refuse("to name a database, " .. FORM) end
    local refusal = addresses.refusal(address)
    if refusal then return nil, refusal end
    list[#list + 1] = address
  end
  if not list[1] then return nil, addresses.refusal "" end
  return list
end

local function url_problem(scheme, rest)
  if not scheme or rest:find("://", 1, true) then return "a cluster has one URL: " .. FORM end
  if scheme:lower() ~= "dqlite" then
    return ("the URL scheme '%s' is not supported: %s"):format(scheme, FORM)
  elseif rest:find "@" then
    return NO_USERS
  elseif rest:find "[?#]" then
    return "a dqlite URL cannot have a query string or fragment: pass options separately"
  elseif rest:gsub("%%%x%x", ""):find "%%" then
    return "invalid percent-encoding in the URL: write a literal %% as %%25"
  elseif not rest:find "^[^/]" then
    return "the URL has no address: " .. FORM .. ", with %%2F for each / of a socket path"
  end
end

local function parse_url(text)
  local scheme, rest = text:match "^%s*([%w+.-]+)://(.*)$"
  local problem = url_problem(scheme, rest)
  if problem then return refuse(problem) end
  local nodes, path = rest:match "^([^/]*)/?(.*)$"
  local database = path:match "^.*[^/,%s]"
  if database and database:find "[/,%s]" then
    return refuse("only a database name can follow the addresses: " .. FORM
      .. ", and percent-encode any slash, comma or space in the name")
  end
  local list, err = split(nodes, decode)
  if not list then return nil, err end
  return list, database and decode(database)
end

local function parse(text)
  if text:find("://", 1, true) then return parse_url(text) end
  if ("," .. text):find "[,%s][^/@,%s][^@,%s]*@" then return refuse(NO_USERS) end
  return split(text, without_slash)
end

--- Parses one address, several, or a URL.
-- @tparam string text
-- @treturn {string,...}|nil at least one valid address
-- @treturn string|dqlite.error|nil the database, if a URL names one; or an error of kind "value"
function connection_string.parse(text)
  local list, database = parse(text)
  -- The name of a socket may itself contain a comma or "://".
  if not list and text:find "^[/@]" and addresses.check(text) then return { text } end
  return list, database
end

--- Checks that a URL and an option or argument do not name different databases.
-- @tparam[opt] string in_url
-- @tparam[opt] string requested
-- @treturn true|nil
-- @treturn dqlite.error|nil of kind "value"
function connection_string.check_database(in_url, requested)
  if not (in_url and requested) or in_url == requested then return true end
  return refuse("the URL names the database '%s', but '%s' was requested: make them agree, or omit"
    .. " the name from the URL", errors.visible(in_url), errors.visible(requested))
end

-- In a list, the name of a socket is always taken literally.
local function is_compound(entry)
  return type(entry) == "string" and (entry:find(",", 1, true) or entry:find("://", 1, true))
    and not entry:find "^[/@]"
end

local function needs_expansion(list)
  local count, found = 0, false
  for _ in next, list do
    count = count + 1
    if rawget(list, count) == nil then return false end
    found = found or is_compound(list[count])
  end
  return found
end

--- Like `parse`, but also takes a list, and replaces any connection strings in it by their
-- addresses. Other entries and other values are returned unchecked.
-- @param where
-- @return the list, or nil
-- @treturn string|dqlite.error|nil as for `parse`
function connection_string.expand(where)
  if type(where) == "string" then return connection_string.parse(where) end
  if type(where) ~= "table" or not needs_expansion(where) then return where end
  local all, database = {}, nil
  for _, entry in ipairs(where) do
    local list, name = { entry }, nil
    if is_compound(entry) then list, name = parse(entry) end
    if not list then return nil, name end
    local agrees, err = connection_string.check_database(database, name)
    if not agrees then return nil, err end
    database = database or name
    for _, address in ipairs(list) do all[#all + 1] = address end
  end
  return all, database
end

return connection_string
