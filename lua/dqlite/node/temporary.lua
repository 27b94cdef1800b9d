--- The private node of dqlite.temporary. It listens on an abstract socket, where libdqlite serves
-- only its own process.
-- @module dqlite.node.temporary

local errors = require "dqlite.error"
local node_core = require "dqlite.node_core"
local embedded_node = require "dqlite.node"

local collectgarbage, next = collectgarbage, next

local temporary = {}

local running = setmetatable({}, { __mode = "k" }) -- the set of nodes that have not been stopped

--- Starts a node in a new directory.
-- @tparam[opt] {string,...} extensions
-- @treturn string|nil its address
-- @treturn function|dqlite.error a function that stops the node and removes its files, which also
-- happens when the function is garbage-collected; or the error
function temporary.start(extensions)
  -- The collector does not know that an unreachable node holds descriptors and disk space.
  if next(running) then collectgarbage() end
  -- The directory is created first, so that it is finalized after the node.
  local directory, path = node_core.transient_directory()
  if not directory then
    return errors.refuse("cannot create a temporary directory: %s", errors.visible(path))
  end
  local address = "@temporary-" .. embedded_node.generate_id(path)
  local node, err = embedded_node.new { address = address, dir = path, extensions = extensions }
  local started
  if node then started, err = node:start() end
  if not started then
    directory:close()
    return nil, err
  end
  running[node] = true
  return node.address, function()
    running[node] = nil
    node:stop()
    directory:close()
  end
end

return temporary
