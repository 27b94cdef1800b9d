-- All uses, in the order in which they run.
local GROUPS = {
  "reads", "writes", "batches", "pools", "shared_state", "migrations", "drivers", "nginx", "tls",
  "startup", "command", "backups",
}

---@type bench.wide.Use[]
local catalog = {}
for _, group in ipairs(GROUPS) do
  local uses = require("bench.wide.uses." .. group)
  table.move(uses, 1, #uses, #catalog + 1, catalog)
end
return catalog
