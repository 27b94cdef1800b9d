--- Lists the public parts of the library: in the modules that config.ld names, everything that is
-- not marked `@local` and does not begin with `_`, and the classes of their objects.

local assert = require "luassert"
local comments = require "library.comments"

local public = {}

local function read(path)
  local file = assert(io.open(path))
  local text = file:read "*a"
  file:close()
  return text
end

-- ---- modules ----

local function name_of(path)
  return (path:gsub("^lua/", ""):gsub("%.lua$", ""):gsub("/init$", ""):gsub("/", "."))
end

local function lines(command)
  local list, pipe = {}, assert(io.popen(command))
  for line in pipe:lines() do list[#list + 1] = line end
  pipe:close()
  return list
end

-- Returns the module names in a file's code. In comments they are examples.
local function required(path)
  local names, code = {}, read(path):gsub("%-%-[^\n]*", "")
  for name in code:gmatch 'require%s*%(?%s*"([%w_.]+)"' do names[name] = true end
  return names
end

--- Returns the modules that are meant for programs, since neither the library nor its command
-- requires them.
-- @treturn table list of paths
function public.entrances()
  local used, entrances = {}, {}
  local paths = lines "find lua -name '*.lua' | sort"
  for _, path in ipairs(lines "find lua bin -type f") do
    for name in pairs(required(path)) do used[name] = true end
  end
  for _, path in ipairs(paths) do
    if not used[name_of(path)] then entrances[#entrances + 1] = path end
  end
  return entrances
end

--- Returns the modules of the library that these files require.
-- @tparam string command that lists the files
-- @treturn table set of names
function public.required_by(command)
  local names = {}
  for _, path in ipairs(lines(command)) do
    for name in pairs(required(path)) do
      if name:find "^dqlite" or name:find "^resty%.dqlite" then names[name] = path end
    end
  end
  return names
end

-- ---- classes ----

local function is_of(fn, path)
  local source = debug.getinfo(fn, "S").source
  return source:sub(-#path) == path
end

local function is_class(name, value)
  return name:find "^%u%l" and type(value) == "table" and rawget(value, "__metatable") ~= nil
end

local walk

local function walk_table(value, path, seen)
  for _, each in pairs(value) do
    if type(each) == "function" then walk(each, path, seen) end
  end
end

-- Returns the classes of a file by name.
function walk(fn, path, seen)
  if seen[fn] or not is_of(fn, path) then return end
  seen[fn] = true
  for i = 1, 255 do
    local name, value = debug.getupvalue(fn, i)
    if not name then return end
    if type(value) == "function" then walk(value, path, seen) end
    if is_class(name, value) then seen.classes[name] = value end
    if type(value) == "table" and not seen[value] then
      seen[value] = true
      walk_table(value, path, seen)
    end
  end
end

local function classes_of(module, path)
  local seen, code = { classes = {} }, read(path)
  walk_table(module, path, seen)
  for name, value in pairs(module) do
    if is_class(name, value) then seen.classes[name] = value end
  end
  for name in pairs(seen.classes) do
    local is_other = not code:find("\nfunction " .. name .. "[.:]")
    if is_other then seen.classes[name] = nil end
  end
  return seen.classes
end

-- ---- the public surface ----

local function is_private(name)
  return type(name) ~= "string" or name:find "^_%U" ~= nil
end

-- Compares a table whose functions programs call with its comments.
local function new_surface(definition, path, value)
  local surface = { definition = definition, path = path, value = value, functions = {},
    documented = {} }
  for name, each in pairs(value) do
    if type(each) == "function" and not is_private(name) then surface.functions[name] = each end
  end
  return surface
end

local function surface_of(module, item)
  local owner, name = item.name:match "^([%w_]+)[.:]([%w_]+)$"
  return module.classes[owner] or module.own, name or item.name
end

-- Assigns each function to its surface; the others are strays.
local function assign(module, item)
  local surface, name = surface_of(module, item)
  if not surface then
    if not item["local"] then table.insert(module.strays, item) end
  elseif item["local"] then
    surface.functions[name] = nil
  else
    surface.documented[name] = item
  end
end

-- Notes the comment of a type: a table, a class, or options that are listed as `opts.name`.
local function add_types(prefix, item)
  if item.kind == "table" or item.kind == "type" then
    public.types[prefix .. "." .. item.name] = item
  end
  local options
  for _, param in ipairs(item.params) do
    local field = param.name:match "^%w+%.(.+)$"
    if field then
      public.types[options] = public.types[options] or { fields = {} }
      table.insert(public.types[options].fields, { name = field, type = param.type })
    else
      options = prefix .. "." .. param.type
    end
  end
end

-- The private files that define internal methods of a public module's class.
local PRIVATE_PARTS = { ["lua/dqlite/cluster/init.lua"] = "lua/dqlite/cluster/state.lua" }

local function hide_private_part(module)
  local path = PRIVATE_PARTS[module.path]
  for class, name in (path and read(path) or ""):gmatch "@local\n[a-z ]*(%w+)[.:]([%w_]+)" do
    module.classes[class].functions[name] = nil
  end
end

-- A class of objects is not a module: other functions of its file are internal.
local function read_module(module)
  local head, path, value = module.items[1], module.path, require(module.name)
  local is_object = head.kind == "classmod"
  local prefix = is_object and head.name:match "^(.*)%." or module.name
  module.classes, module.strays = {}, {}
  module.own = not is_object and new_surface(module.name, path, value) or nil
  for class, methods in pairs(classes_of(value, path)) do
    if methods ~= value then
      module.classes[class] = new_surface(prefix .. "." .. class, path, methods)
      if is_object then public.types[prefix .. "." .. class] = head end
    end
  end
  for _, items in ipairs { module.items, module.locals } do
    for _, item in ipairs(items) do
      if item.kind == "function" then assign(module, item) end
      if not item["local"] then add_types(prefix, item) end
    end
  end
  hide_private_part(module)
  public.types[head.name] = head
end

--- The comments of types by their full names, such as "dqlite.PoolOptions".
public.types = {}

--- Everything public: the modules of library/comments.lua. Each also has `own` (the contents of the
-- module itself; nil for a class), `classes` by name, and `strays` (documented functions that
-- belong to none of these). Each of these has `definition` (its full name), `value`, `functions`
-- and `documented`.
public.modules = comments.modules "."
for _, module in ipairs(public.modules) do read_module(module) end

-- ---- local variables ----

-- Searches breadth first, since the modules that it reaches may use the same name.
local function find_below(module, name)
  local queue, seen = { module }, {}
  local function add(value)
    if type(value) ~= "table" and type(value) ~= "function" or seen[value] then return end
    queue[#queue + 1], seen[value] = value, true
  end
  for _, item in ipairs(queue) do
    for _, value in next, type(item) == "table" and item or {} do add(value) end
    for i = 1, type(item) == "function" and debug.getinfo(item, "u").nups or 0 do
      local each, value = debug.getupvalue(item, i)
      if each == name then return value end
      add(value)
    end
  end
end

--- Finds a local variable of a module by its name, through the module's functions. Raises if no
-- function uses such a variable.
-- @tparam table module
-- @tparam string name
function public.upvalue(module, name)
  return find_below(module, name) or error("no local variable " .. name .. " is used there", 2)
end

-- ---- comparisons ----

--- Returns the documented fields of a type by name, including those of the types that it extends.
-- A type that only library/types.lua describes has none.
function public.fields(name)
  local item, fields = public.types[name] or { fields = {} }, {}
  for parent in (item.extends or ""):gmatch "%u%w+" do
    for key, field in pairs(public.fields("dqlite." .. parent)) do fields[key] = field end
  end
  for _, field in ipairs(item.fields) do fields[field.name] = field end
  return fields
end

--- Returns the words that a type allows, as a set.
-- @tparam string type as in a doc comment: `"a"|"b"`, or the name of such a type
function public.words(type)
  local words, item = {}, public.types["dqlite." .. type]
  for word in (item and (item.is or item.text) or type):gmatch '"(.-)"' do words[word] = true end
  return words
end

--- Returns all keys of some tables, as a set.
function public.union(...)
  local all = {}
  for _, each in ipairs { ... } do
    for name in pairs(each) do all[name] = true end
  end
  return all
end

--- Reports the names that are in only one of two sets.
-- @tparam table problems list
-- @tparam table code set
-- @tparam string where the place of the first set, for the message
-- @tparam table written set
-- @tparam string there the place of the second set
function public.compare(problems, code, where, written, there)
  for name in pairs(code) do
    if written[name] == nil then
      problems[#problems + 1] = ("%s has '%s', which is missing in %s"):format(where, name, there)
    end
  end
  for name in pairs(written) do
    if code[name] == nil then
      problems[#problems + 1] = ("%s has '%s', which is not in %s"):format(there, name, where)
    end
  end
end

--- Asserts that there are no problems; the message lists all of them.
function public.none(problems)
  table.sort(problems)
  assert.equal("", table.concat(problems, "\n"))
end

return public
