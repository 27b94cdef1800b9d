--- Reads and writes go-dqlite's cluster.yaml: a list of nodes with one `Key: value` per line.
-- Comments and quotes are supported. Any other YAML syntax is an error.
-- @module dqlite.util.yaml

local addresses = require "dqlite.util.address"
local errors = require "dqlite.error"
local node_list = require "dqlite.util.node_list"

local table, ipairs = table, ipairs

local yaml = {}

local MAX_LINE_BYTES = 1024

local ROLES = { ["0"] = "voter", ["1"] = "standby", ["2"] = "spare" }
local ROLE_NUMBERS = { voter = 0, standby = 1, spare = 2 }
local EMPTY_DOCUMENT = { ["---"] = true, ["[]"] = true, null = true }

local FIELDS = {
  id = addresses.id,
  address = addresses.check,
  role = function(text) return addresses.role(ROLES[text] or text) end,
}

-- ---- reading ----

local function unquoted(value)
  local single = value:match "^'(.*)'$"
  return single and single:gsub("''", "'") or value:match '^"([^\\]*)"$'
    or value:match "^[^'\"].*"
end

-- Parses one line into `nodes`, and returns an error message if it is invalid. Values contain no
-- spaces, so " #" always starts a comment.
local function read_line(nodes, line, number)
  line = (" " .. line):gsub("%s#.*", "")
  if #line > MAX_LINE_BYTES then return "the line is too long" end
  local indent, rest = line:match "^(%s*)(.-)%s*$"
  if rest == "" or EMPTY_DOCUMENT[rest] and not nodes[1] then return nil end
  local dash, key, value = rest:match "^(%-?) *(%a+): +(%S+)$"
  local field, text = key and key:lower(), value and unquoted(value)
  if not (FIELDS[field] and text) then return "expected Address, ID or Role with a value" end
  if dash == "-" then nodes[#nodes + 1] = { line = number } end
  if #nodes > node_list.MAX then return ("there are more than %d nodes"):format(node_list.MAX) end
  local node = nodes[#nodes]
  if not node or node[field] or dash == "" and #indent == 1 then
    return "each node must begin with '- '"
  end
  local read, problem = FIELDS[field](text)
  node[field] = read
  return problem and ("'%s': %s"):format(errors.visible(text), problem)
end

--- Reads a list of nodes.
-- @tparam string text
-- @treturn table|nil list of nodes: id, address, role ("voter" if it is missing); empty for an
-- empty text
-- @treturn string|nil the error message, with a line number
function yaml.read(text)
  local nodes, number = {}, 0
  for line in text:gsub("^\239\187\191", ""):gsub("\r\n?", "\n"):gmatch "([^\n]*)\n?" do
    number = number + 1
    local problem = read_line(nodes, line, number)
    if problem then return nil, ("line %d: %s"):format(number, problem) end
  end
  for i, node in ipairs(nodes) do
    if not (node.address and node.id) then
      return nil, ("line %d: a node needs an Address and an ID"):format(node.line)
    end
    nodes[i] = { id = node.id, address = node.address, role = node.role or "voter" }
  end
  return nodes
end

-- ---- writing ----

local function quote(address)
  if address:find "^%a[%w.-]*:%d+$" or address:find "^%d+%.%d+%.%d+%.%d+:%d+$" then
    return address
  end
  return "'" .. address:gsub("'", "''") .. "'"
end

--- Writes a list of nodes in the same form as go-dqlite, which can read it.
-- @tparam table list nodes with `address`, `id` (default 0, which go-dqlite also uses for an
-- unknown id) and `role` (default "voter")
-- @treturn string|nil
-- @treturn string|nil why the list cannot be written
function yaml.write(list)
  if #list == 0 then return "[]\n" end
  local parts = {}
  for i, each in ipairs(list) do
    if each.address:find "[^\33-\126]" then
      return nil, ("entry %d: the address is not ASCII"):format(i)
    end
    parts[i] = ("- Address: %s\n  ID: %s\n  Role: %d\n"):format(quote(each.address),
      each.id or "0", ROLE_NUMBERS[each.role or "voter"])
  end
  return table.concat(parts)
end

return yaml
