-- Stands in for the search engine or the cache to which feed.lua sends changes.
-- A real one should store the tag together with its data.
local receiver = {}

---@param tag string
local function save(tag)
  local file = assert(io.open("last_tag", "w"))
  assert(file:write(tag) and file:close())
end

---@return string?
function receiver.last_tag()
  local file = io.open "last_tag"
  if not file then return nil end
  local tag = file:read "*a"
  file:close()
  return tag
end

---@param change table
function receiver.apply(change)
  print(change.id, change.data or "deleted")
  save(change.tag)
end

---@param items table[]
---@param tag string
function receiver.replace_all(items, tag)
  print("all items:", #items)
  save(tag)
end

return receiver
