--- Tells the runs of an optimistic function apart.
local locking = {}

--- True if the argument of a transaction's function is a real connection.
function locking.holds_lock(tx)
  return getmetatable(tx).__name ~= "dqlite.optimistic_transaction"
end

return locking
