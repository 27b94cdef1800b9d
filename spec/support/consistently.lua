--- Reads the directory of a running node. Even an idle node allocates, truncates and renames
-- segments in the background, so a reader may miss a file or find half of one.
local eventually = require "spec.support.eventually"
local files = require "dqlite.node.files"
local uv = require "luv"

local function names_and_sizes(dir)
  local lines = {}
  for i, name in ipairs(files.names(dir)) do
    local stat = uv.fs_stat(dir .. "/" .. name)
    lines[i] = name .. " " .. (stat and stat.size or "is gone")
  end
  table.sort(lines)
  return table.concat(lines, "\n")
end

--- Calls a function until no file has been created, resized or removed during the call. What it has
-- read is then what a crash at that moment would have left.
-- @tparam string dir
-- @tparam function read gets `dir`; only an error in its last call is raised
-- @return its first two results
return function(dir, read)
  local ok, first, second
  eventually("the files in " .. dir .. " stay the same", function()
    local before = names_and_sizes(dir)
    ok, first, second = pcall(read, dir)
    return names_and_sizes(dir) == before
  end)
  if not ok then error(first, 0) end
  return first, second
end
