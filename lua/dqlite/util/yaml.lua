--- Reads and writes go-dqlite's cluster.yaml: a list of nodes, with one `Key: value` in each line.
-- Comments and quotes are understood. The rest of YAML is an error, and is never guessed at.
-- @module dqlite.util.yaml

local addresses = require "dqlite.util.address"
local errors = require "dqlite.error"
local lists = require "dqlite.util.node_list"

local table, ipairs = table, ipairs

local yaml = {}

local LINE_MAX = 1024 -- bytes

local ROLES = { ["0"] = "voter", ["1"] = "standby", ["2"] = "spare" }
local NUMBERS = { voter = 0, standby = 1, spare = 2 }
local NOTHING = { ["---"] = true, ["[]"] = true, null = true }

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

-- Returns what is wrong with the line. No value has a blank, so " #" always begins a comment.
local function read_line(nodes, line, number)
  line = (" " .. line):gsub("%s#.*", "")
  if #line > LINE_MAX then return "the line is too long" end
  local indent, rest = line:match "^(%s*)(.-)%s*$"
  if rest == "" or NOTHING[rest] and not nodes[1] then return nil end
  local dash, key, value = rest:match "^(%-?) *(%a+): +(%S+)$"
  local field, text = key and key:lower(), value and unquoted(value)
  if not (FIELDS[field] and text) then return "this is not Address, ID or Role with a value" end
  if dash == "-" then nodes[#nodes + 1] = { line = number } end
  if #nodes > lists.MAX then return ("there are more than %d nodes"):format(lists.MAX) end
  local node = nodes[#nodes]
  if not node or node[field] or dash == "" and #indent == 1 then
    return "each node begins with '- '"
  end
  local read, wrong = FIELDS[field](text)
  node[field] = read
  return wrong and ("'%s': %s"):format(errors.visible(text), wrong)
end

--- Reads a list of nodes.
-- @tparam string text
-- @treturn table|nil list of nodes: id, address, role ("voter" if it is missing); empty for an
-- empty text
-- @treturn string|nil what is wrong, with the number of the line
function yaml.read(text)
  local nodes, number = {}, 0
  for line in text:gsub("^\239\187\191", ""):gmatch "([^\n]*)\n?" do
    number = number + 1
    local wrong = read_line(nodes, line, number)
    if wrong then return nil, ("line %d: %s"):format(number, wrong) end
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
-- @tparam table list of nodes: id (nil becomes 0, as in go-dqlite's own lists of nodes whose ids
-- are not known yet), address, role (nil: a voter)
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
      each.id or "0", NUMBERS[each.role or "voter"])
  end
  return table.concat(parts)
end

return yaml
