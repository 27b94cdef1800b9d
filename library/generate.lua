-- generate.lua DIRECTORY: writes definitions for lua-language-server into a directory, made of the
-- doc comments of the library that `require` finds. docs/internals/testing.md explains the rules.

local directory = assert(arg[1], "usage: lua generate.lua DIRECTORY")
local here = arg[0]:match "^(.*)/" or "."
local modules = dofile(here .. "/comments.lua").modules(here .. "/..")

local types_file = assert(io.open(here .. "/types.lua"))
local BY_HAND = types_file:read "*a"
types_file:close()

-- ---- types ----

-- The name of each type for editors, by its full name in doc comments.
local names = { int = "integer", bool = "boolean" }
for name in BY_HAND:gmatch "@class ([%w.]+)" do names[name] = name end

-- The classes that dqlite.client.strict wraps, and the names of their strict counterparts.
local STRICT = {}
for class in ("Connection Statement Transaction Pool Dict Lock"):gmatch "%a+" do
  local name = "dqlite.Strict" .. class
  STRICT["dqlite." .. class], names[name] = name, name
end

-- True while a strict class is written: the objects that it returns or passes on are strict too.
local is_strict = false

-- What the types of the current module begin with: its name, or for a class that of its parent.
local prefix

local function enter(module)
  local head = module.items[1]
  prefix = head.kind == "classmod" and head.name:match "^(.*)%." or head.name
  return head
end

local function resolve(word)
  local name = names[word] or word:find "^%u" and (names[prefix .. "." .. word]
    or names["dqlite." .. word])
  assert(name or not word:find "%u" or word == "T", "unknown type " .. word .. " in " .. prefix)
  return is_strict and STRICT[name] or name
end

-- Converts LDoc's `{a,...}`, `{[a]=b}` and `{a=b}`.
local function convert_table(text)
  local inside = text:sub(2, -2):gsub("%b{}", convert_table)
  local item = inside:match "^(.*),%.%.%.$"
  if item then return (item:find "^[^{]*|" and "(%s)[]" or "%s[]"):format(item) end
  local key, value = inside:match "^%[(.-)%]=(.*)$"
  return key and ("table<%s,%s>"):format(key, value) or "{" .. inside:gsub("=", ":") .. "}"
end

-- Editors do not know `...` behind a generic result, so T is followed by several `any`.
local function convert(type)
  type = type:gsub('"?%a[%w.]*', function(word) return not word:find '^"' and resolve(word) end)
  type = type:gsub("%b{}", convert_table):gsub("%(%.%.%.%)", "(...:any)")
  return (type:gsub(":T$", ":T?,any,any,any"))
end

-- ---- output ----

local lines

local function emit(...)
  lines[#lines + 1] = string.format(...):gsub("@{(.-)}", "`%1`"):gsub(" #? ?$", "")
end

local function emit_text(text)
  if text ~= "" then emit("---%s", (text:gsub("\n", "\n---"))) end
end

-- Returns the name, type and description of a parameter or a field.
local function describe(entry)
  local default = (entry.opt or "") ~= "" and (" (default: %s)"):format(entry.opt) or ""
  return ("%s%s %s # %s%s"):format(entry.name:match "^%w+%.(.+)$" or entry.name,
    entry.opt and "?" or "", convert(entry.type), entry.text, default)
end

local function emit_class(name, item, is_options)
  local parents = item.extends and convert(item.extends):gsub(" ", ", ")
    or is_options and "dqlite.KnownOptions"
  emit_text(item.text)
  emit("---@class %s%s", name, parents and ": " .. parents or "")
  -- without `public`, a field could not have the name `private`
  for _, field in ipairs(item.fields) do emit("---@field public %s", describe(field)) end
end

-- A table without fields is another name for a type, or for the words that its text lists.
local function emit_table(item)
  local name = resolve(item.name)
  if item.fields[1] or item.extends then return emit_class(name, item, name:find "Options$") end
  emit_text(item.text:match "^(.-)\n+ %* " or item.text)
  emit("---@alias %s %s", name, convert(item.is or ""))
  for word, text in item.text:gmatch '\n %* (".-"): ([^\n]*)' do
    emit("---| %s # %s", word, text)
  end
end

local function is_generic(item)
  return item.results[1] and item.results[1].type:find "^T%f[%W]"
end

-- Returns the types of the results. Only the first can be nil, as editors see it.
local function emit_results(item)
  local first = item.results[1]
  if first and (first.nodiscard or item.text:find "^ Returns") then emit "---@nodiscard" end
  for i, result in ipairs(item.results) do
    local type = convert(i > 1 and result.type:gsub("|nil$", "") or result.type)
      :gsub("^fun%(%):dqlite.Row", "dqlite.RowsIterator")
    local rest = result.text:match "^%.%.%. ?(.*)$"
    emit("---@return %s%s # %s", type, rest and " ..." or "", rest or result.text)
  end
  if is_generic(item) then emit "---@return any err\n---@return any ..." end
end

-- `@param[options=Name] ...` stands for a table of parameters or a single value, then options.
-- The options may also stand alone.
local function emit_parameters(formal)
  emit "---@param params? dqlite.Parameters|dqlite.Parameter|dqlite.Options"
  emit "---@param opts? dqlite.Options"
  formal[#formal + 1] = "params, opts"
end

local function emit_function(item, name)
  local formal = {}
  emit_text(item.text)
  if item.same and not item.results[1] then return emit("%s = %s", name, item.same) end
  if is_generic(item) then emit "---@generic T" end
  for _, param in ipairs(item.params) do
    if param.options then
      emit_parameters(formal)
    else
      formal[#formal + 1] = param.name
      emit("---@param %s", describe(param))
    end
  end
  emit_results(item)
  emit("function %s(%s) end", name, table.concat(formal, ", "))
end

-- ---- modules ----

local NO_COMMENT = { text = "", fields = {} }

-- `@tparam Name opts` followed by `@tparam type opts.field` defines the class Name.
local function extract_options(item)
  local params = {}
  for _, param in ipairs(item.params) do
    if param.name:find "^%w+%." then
      item.options = item.options or { name = params[#params].type, text = "", fields = {} }
      table.insert(item.options.fields, param)
    else
      params[#params + 1] = param
    end
  end
  item.params = params
end

-- Adds the constants that have no comment, such as the codes of lsqlite3.
local function add_constants(head)
  local loaded, values = pcall(require, head.name) -- dqlite.node may lack its C module
  local known, TYPES = {}, { string = "string", number = "int" }
  for _, field in ipairs(head.fields) do known[field.name] = true end
  for name, value in pairs(loaded and values or {}) do
    if TYPES[type(value)] and not known[name] and not name:find "^__" then
      table.insert(head.fields, { name = name, type = TYPES[type(value)], text = "" })
    end
  end
end

local function class_of(item)
  return item.kind == "function" and item.name:match "^(%u%w*)[.:]" or nil
end

local function declare(name)
  names[prefix .. "." .. name] = prefix .. "." .. name
  return prefix .. "." .. name
end

-- Declares the types of a module, and returns the comments of its classes by name. The class of
-- `@classmod dqlite.pool` is dqlite.Pool.
local function declare_all(module)
  local head, classes = enter(module), {}
  names[head.name] = head.name
  if head.kind == "classmod" then
    local class = head.name:match "%w+$":gsub("^%l", string.upper)
    classes[class], names[head.name] = head, declare(class)
  end
  for _, item in ipairs(module.items) do
    local class = item.kind == "type" and item.name or class_of(item)
    extract_options(item)
    if class then classes[class] = classes[class] or item.kind == "type" and item or NO_COMMENT end
    if class or item.kind == "table" then declare(class or item.name) end
    if item.options then declare(item.options.name) end
  end
  return classes
end

local function emit_item(item)
  if item.options then emit_class(resolve(item.options.name), item.options, true) end
  emit ""
  if class_of(item) then
    emit_function(item, item.name)
  elseif item.kind == "function" then
    emit_function(item, "M" .. (item.name:match "[.:].*$" or "." .. item.name))
  elseif item.kind == "table" then
    emit_table(item)
  end
  emit ""
end

-- Returns the results of a method without the failures that a strict object raises: error objects,
-- and a lock's "lost". The first result can still be nil if another reason remains, such as a
-- dictionary's "not found", or if its comment says "nil without an error".
local function strict_results(item)
  local first, second = item.results[1], item.results[2]
  local reasons, can_fail = (second and second.type or ""):gsub("|?dqlite%.error|nil$", "")
  if can_fail == 0 and not is_generic(item) then return item.results end
  if reasons ~= "" and reasons ~= '"lost"' then
    return { first, { type = reasons, text = "why it failed" }, item.results[3] }
  end
  if first.text:find "nil without an error" then return { first } end
  local type, text = first.type:gsub("|nil$", ""), first.text:gsub("[;,] or nil and [^.]*", "")
  return { { type = type, text = text, nodiscard = first.nodiscard } }
end

local function emit_strict_class(module, class)
  is_strict = true
  emit_class(resolve(class), { fields = module.classes[class].fields,
    text = (" A `dqlite.%s` whose methods raise errors instead of returning them."):format(class) })
  emit("local Strict%s = {}\n", class)
  for _, item in ipairs(module.items) do
    if class_of(item) == class then
      local method = setmetatable({ results = strict_results(item) }, { __index = item })
      emit_function(method, "Strict" .. item.name)
      emit ""
    end
  end
  is_strict = false
end

local function definitions(module)
  local head = enter(module)
  lines = { "---@meta " .. (head.kind == "module" and head.name or "_"), "" }
  if head.kind == "module" then
    add_constants(head)
    emit_class(head.name, head)
    emit "local M = {}\n"
  end
  for name, item in pairs(module.classes) do
    emit_class(resolve(name), item)
    emit("local %s = {}\n", name)
  end
  for _, item in ipairs(module.items) do emit_item(item) end
  for class in pairs(module.classes) do
    if STRICT[resolve(class)] then emit_strict_class(module, class) end
  end
  if head.kind == "module" then emit "return M" end
  return table.concat(lines, "\n"):gsub("\n\n+", "\n\n") .. "\n"
end

local function write(name, text)
  local file = assert(io.open(("%s/%s.lua"):format(directory, name), "w"))
  assert(file:write(text))
  assert(file:close())
end

os.execute(("mkdir -p '%s'"):format((directory:gsub("'", [['\'']]))))
for _, module in ipairs(modules) do module.classes = declare_all(module) end
for _, module in ipairs(modules) do write(module.name, definitions(module)) end
write("types", BY_HAND)
