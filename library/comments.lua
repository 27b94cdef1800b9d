--- Reads the doc comments of the public modules, for generate.lua and the specs. It knows the part
-- of LDoc's syntax that this project uses, so that users need no LDoc.

local comments = {}

-- Tags that are short for `@tparam TYPE`.
local TYPED = { string = true, number = true, int = true, bool = true }

local KINDS = { module = true, classmod = true, type = true, section = true, table = true,
  ["function"] = true }

local function read(path)
  local file = io.open(path)
  if not file then return nil end
  local text = file:read "*a"
  file:close()
  return text
end

-- Reads what follows a tag such as `@tparam`: `[modifier=value] type name text`.
local function read_value(tag, rest)
  local modifier, value, behind = rest:match "^%[(%a+)=?(.-)%] (.*)$"
  local entry, text = { type = TYPED[tag] and tag or "any" }, behind or rest:match "^%s*(.*)$"
  if modifier then entry[modifier] = value end
  if tag:find "^t" then entry.type, text = text:match "^(%S+)%s*(.*)$" end
  if not tag:find "return$" then entry.name, text = text:match "^(%S+)%s*(.*)$" end
  entry.text = text
  return entry
end

local function add_tag(item, tag, rest)
  if KINDS[tag] then
    item.kind, item.name = tag, rest:match "%S+"
  elseif tag == "local" or tag == "is" or tag == "extends" then
    item[tag] = rest:match "^%s*(.*)$"
  elseif tag == "return" or tag == "treturn" then
    table.insert(item.results, read_value(tag, rest))
  elseif tag == "field" or tag == "tfield" then
    table.insert(item.fields, read_value(tag, rest))
  elseif tag == "param" or tag == "tparam" or TYPED[tag] then
    table.insert(item.params, read_value(tag, rest))
  end
end

-- Without a tag that says what it describes, a comment is about a field of the module, or about the
-- line of code behind it: `function a.b(c)`, or `a.b = a.c`.
local function add_code(item, code)
  if item.fields[1] then
    item.kind, item.fields[1].text = "field", item.text:gsub("%s+", " "):sub(2)
  else
    item.name, item.same = code:match "^([%w_]+%.[%w_]+) = ([%w_.]*)"
    item.name = item.name or code:match "^function ([%w_.:]+)"
    item.kind = item.name and "function"
  end
end

local function read_item(comment, code)
  local item, parts = { params = {}, results = {}, fields = {} }, {}
  comment = comment:gsub("\n%-%-+", "\n"):gsub("\n (@%l)", "\f%1")
  for part in (comment .. "\f"):gmatch "(.-)\f" do parts[#parts + 1] = part end
  item.text = table.remove(parts, 1):sub(2)
  for _, part in ipairs(parts) do add_tag(item, part:gsub("%s+", " "):match "^@(%a+)(.*)$") end
  if not item.kind then add_code(item, code) end
  return item
end

local function add_item(module, item)
  if item.kind == "field" then
    table.insert(module.items[1].fields, item.fields[1])
  elseif item.kind then
    table.insert(item["local"] and module.locals or module.items, item)
  end
end

local function read_items(module, source)
  local comment
  source = source:gsub("\n%-%-%-@[^\n]*", "") -- the annotations for the type checker
  for line in (source .. "\n"):gmatch "(.-)\n" do
    if line:find(comment and "^%-%-" or "^%-%-%- ") then
      comment = (comment or "") .. "\n" .. line
    elseif comment then
      add_item(module, read_item(comment, line))
      comment = nil
    end
  end
  return module
end

-- The modules of the lua-dqlite-node rock, which need not be installed.
local OPTIONAL = { ["dqlite.app"] = true, ["dqlite.node"] = true }

local function read_source(name)
  for pattern in package.path:gmatch "[^;]+" do
    local source = read((pattern:gsub("%?", (name:gsub("%.", "/")))))
    if source then return source end
  end
  if not OPTIONAL[name] then error("module " .. name .. " is not in package.path", 0) end
end

--- Returns the modules that config.ld lists. Each has its `path` in the sources, its `name` for
-- require, `items` (the first is the module), and `locals`, the items that are marked as local.
--
-- An item has `kind` (a key of KINDS), `name` as it is written ("Connection:fetch"), `text`, and
-- the lists `params`, `results` and `fields`. It may have `is`, `extends`, and `same`: the function
-- that it is another name of.
-- @tparam string root the directory of the sources, or of the rock
-- @treturn table list
function comments.modules(root)
  local config = assert(read(root .. "/config.ld") or read(root .. "/conf/config.ld"))
  local modules = {}
  for path in config:gmatch '"(lua/.-%.lua)"' do
    local name = path:match "^lua/(.*)%.lua$":gsub("/init$", ""):gsub("/", ".")
    local module = { path = path, name = name, items = {}, locals = {} }
    local source = read_source(name)
    if source then modules[#modules + 1] = read_items(module, source) end
  end
  return modules
end

return comments
