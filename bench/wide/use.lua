-- What a use consists of, and functions for writing one.

--- Does `count` units of work, and checks the result.
---@alias bench.wide.Side fun(conn: any, count: integer, server: any): any

---@class bench.wide.Use
---@field title string
---@field per string the unit of work
---@field count integer units in one measurement
---@field ours bench.wide.Side
---@field peers table<string, bench.wide.Side?>
---@field sqlite? bench.wide.Side a local SQLite, which is shown but does not count as a peer
---@field measures? "elapsed"|"kB" instead of CPU time; for "kB", the sides return the figure
---@field node? fun(): bench.wide.Server our server, if it is not the usual node
---@field helper? fun(): bench.wide.Server another process, whose time counts as the client's
---@field is_standalone? boolean the sides get no server
---@field is_cold? boolean there is nothing to warm up
---@field is_extra? boolean it is not one of the fixed set, whose mean is compared between releases
---@field before? fun(server: any, side: string) runs before each measurement
---@field after? fun(server: any, side: string)

---@class bench.wide.use
local use = {}

--- Returns a function that calls `fn` only once, and then remembers its result.
---@generic T
---@param fn fun(): T
---@return fun(): T
function use.lazy(fn)
  local value
  return function()
    value = value or fn()
    return value
  end
end

--- Returns a side that calls `fn` for each unit. It must return a true value.
---@param fn fun(conn: any, i: integer, server: any): any, ...
---@return bench.wide.Side
function use.each(fn)
  return function(conn, count, server)
    for i = 1, count do assert(fn(conn, i, server)) end
  end
end

--- Like `each`, but `fn` handles `size` units, which follow the first `done`.
---@param size integer
---@param fn fun(conn: any, done: integer): any, any
---@return bench.wide.Side
function use.in_batches(size, fn)
  return function(conn, count)
    for done = 0, count - 1, size do assert(fn(conn, done)) end
  end
end

--- Like `each`, but `fn` gets the node's pool.
---@param fn fun(pool: any, i: integer): any, any
---@return bench.wide.Side
function use.pooled(fn)
  return use.each(function(_, i, server) return fn(server.pool, i) end)
end

---@param side bench.wide.Side
---@return bench.wide.Side
function use.in_transaction(side)
  return function(conn, ...)
    assert(conn:execute "BEGIN")
    local ok, err = pcall(side, conn, ...) -- an older tree may lack what a use needs
    assert(conn:execute(ok and "COMMIT" or "ROLLBACK"))
    if not ok then error(err, 0) end
  end
end

--- Empties the tables that uses write to.
---@param server bench.wide.Server
function use.empty(server)
  if server.empty then server.empty() end
end

--- Completes a use that must leave a row for each unit in the table `sink`.
---@param definition bench.wide.Use
---@return bench.wide.Use
function use.filling(definition)
  definition.before = definition.before or use.empty
  function definition.after(server)
    assert(server.count "sink" == definition.count, "rows are missing")
  end
  return definition
end

return use
