--- Stores keep the addresses of a cluster's nodes. A store is any table with a `get` method and
-- optionally a `set` method. This module provides an in-memory store and a YAML file store.
-- @module dqlite.store
-- @alias stores

local classes = require "dqlite.util.class"
local core = require "dqlite.core"
local errors = require "dqlite.error"
local node_list = require "dqlite.util.node_list"
local yaml = require "dqlite.util.yaml"

local string, getmetatable, pcall = string, getmetatable, pcall
local setmetatable, type = setmetatable, type

local stores = {}

local MAX_FILE_BYTES = 1024 * 1024

local function value_error(...)
  return errors.new { kind = "value", message = string.format(...) }
end

local function check_list(list)
  if type(list) ~= "table" and type(list) ~= "string" then
    errors.misuse("a store must be set to a list of nodes, not a " .. type(list))
  end
end

-- ---- in memory ----

local Memory = {}

--- Creates an in-memory store. Raises if the argument is not a list of nodes.
-- @tparam[opt] {string|Member,...}|string list addresses, also as one string, or nodes, whose
-- `role` is "voter" by default. If several entries have the same address, only the first is kept
-- @treturn Memory
function stores.memory(list)
  local read, problem = node_list.read(list == nil and {} or list)
  if not read then errors.misuse("the store's list: " .. problem) end
  local store = {
    quick = true, -- tells callers that `get` and `set` never yield
    _list = read,
  }
  return setmetatable(store, Memory)
end

--- An in-memory store, created by @{memory}.
-- @type Memory
-- @extends Store

--- Returns copies of the nodes.
-- @treturn {Member,...}
function Memory:get()
  return node_list.copy(self._list)
end

--- Replaces the nodes. If the list is invalid, nothing changes.
-- @tparam {string|Member,...}|string list as in @{memory}
-- @treturn true|nil
-- @treturn dqlite.error|nil an error of kind "value"
function Memory:set(list)
  check_list(list)
  local read, problem = node_list.read(list)
  if not read then return nil, value_error("the list of nodes: %s", problem) end
  self._list = read
  return true
end

function Memory:__tostring()
  return ("dqlite store in memory (%d nodes)"):format(#self._list)
end

-- ---- in a file ----

local Yaml = {}

--- @section end

--- Creates a store for go-dqlite's cluster.yaml, which can be shared with Go programs. The file is
-- read on every `get`, and can hold up to 10,000 nodes and 1 MiB. A missing or empty file is an
-- empty store. Symbolic links are rejected.
-- @tparam string path
-- @treturn Yaml
function stores.yaml(path)
  if type(path) ~= "string" or path == "" or path:find "%z" then
    errors.misuse "the path of a store must be a non-empty string without a NUL"
  end
  local store = {
    quick = true,
    path = path,
  }
  return setmetatable(store, Yaml)
end

function Yaml:_error(reason)
  return value_error("%s: %s", errors.visible(self.path), reason)
end

--- A file store, created by @{yaml}.
-- @type Yaml
-- @extends Store
-- @tfield string path

--- Returns the nodes in the file. An id is 0 if go-dqlite did not know it.
-- @treturn {Member,...}|nil
-- @treturn dqlite.error|nil an error of kind "value", if the file cannot be read or its content is
-- invalid
function Yaml:get()
  local text, kind, reason = core.read_file(self.path, MAX_FILE_BYTES)
  if not text and kind == "missing" then return {} end
  if not text then return nil, self:_error(reason) end
  local list, problem = yaml.read(text)
  if not list then return nil, self:_error(problem) end
  return (node_list.read(list))
end

--- Replaces the file atomically. The new file is readable only by its owner. On error, the old file
-- is left unchanged.
-- @tparam {string|Member,...}|string list as in @{memory}; a missing id becomes 0
-- @treturn true|nil
-- @treturn dqlite.error|nil an error of kind "value"
function Yaml:set(list)
  check_list(list)
  local read, problem = node_list.read(list)
  if not read then return nil, value_error("the list of nodes: %s", problem) end
  local text, unwritable = yaml.write(read)
  if not text then return nil, self:_error(unwritable) end
  if #text > MAX_FILE_BYTES then
    return nil, self:_error(("the list is larger than %d bytes"):format(MAX_FILE_BYTES))
  end
  local done, _, reason = core.replace_file(self.path, text)
  if not done then return nil, self:_error(reason) end
  return true
end

function Yaml:__tostring()
  return "dqlite store in " .. errors.visible(self.path)
end

-- ---- calling any store, including one supplied by the user ----

local Error = getmetatable(value_error "")

-- Wraps the error from a store's method. An error value of this library is returned unchanged.
local function failure(name, err)
  if getmetatable(err) == Error then return err end
  return value_error("the store's %s: %s", name, errors.visible(errors.describe(err)))
end

-- Calls a method of a user's store, which may raise or be missing.
local function call(store, name, ...)
  local ok, result, err = pcall(function(...) return store[name](store, ...) end, ...)
  if not ok then return nil, failure(name, result) end
  if not result then return nil, failure(name, err == nil and "it returned nothing" or err) end
  return result
end

--- Reads any store. This may wait, if the store's `get` does.
-- @tparam table store
-- @treturn table|nil a new list of nodes, in new tables
-- @treturn dqlite.error|nil the store's own error, if it is one of this library; otherwise an error
-- of kind "value" for what it raised or returned
-- @local
function stores.read(store)
  local result, err = call(store, "get")
  if not result then return nil, err end
  local list, problem = node_list.read(result)
  if not list then
    return nil, value_error("the store's get returned an invalid list: %s", problem)
  end
  return list
end

--- Writes to any store. Does nothing if the store has no `set`.
-- @tparam table store
-- @tparam table list the nodes; the store receives a copy
-- @treturn boolean|nil true
-- @treturn dqlite.error|nil the error, as in stores.read
-- @local
function stores.write(store, list)
  if store.set == nil then return true end
  local result, err = call(store, "set", node_list.copy(list))
  if not result then return nil, err end
  return true
end

classes.lock(Memory)
classes.lock(Yaml)

return stores
