--- Keeps the library's own writes within the nodes' quota and transaction_size.
-- @module dqlite.shared.limits

local errors = require "dqlite.error"
local extensions = require "dqlite.core".extensions
local loops = require "dqlite.loop"

local math = math

local limits = {}

local FIRST_BATCH_ROWS, MAX_BATCH_ROWS = 32, 1000
local BATCH_SECONDS = 0.05 -- batches grow until they take this long, apart from their fixed cost

--- Marks a statement, so that its whole transaction may use the reserve beyond the quota. The mark
-- follows the first word, since a trailing comment has no effect.
function limits.with_reserve(text)
  return (text:gsub(" ", " " .. extensions.RESERVE_MARK .. " ", 1))
end

local function is_refused(err, name)
  return errors.is_error(err) and err.name == name and not err.ambiguous
end

--- True if a write was certainly not applied, because it is too large for one transaction.
function limits.is_too_large(err)
  return is_refused(err, "SQLITE_TOOBIG")
end

--- True if a write was certainly not applied, because there is no room for it.
function limits.is_full(err)
  return is_refused(err, "SQLITE_FULL")
end

--- Runs a transaction that, like DROP, does not overwrite the pages that it frees. They then do not
-- count toward its size. The pool does not reuse a connection whose settings have changed.
-- @tparam table pool
-- @tparam function fn as for `pool:transaction`
function limits.without_erasing(pool, fn)
  return pool:transaction(function(conn)
    conn:execute "PRAGMA secure_delete = FAST"
    return fn(conn)
  end)
end

local function delete_batch(pool, text, params, opts)
  local done, err = pool:execute(text, params, opts)
  if params[1] == 1 and limits.is_too_large(err) then
    done, err = limits.without_erasing(pool, function(conn) return conn:execute(text, params) end)
  end
  return done and done.rows_affected, err
end

--- Repeats a DELETE until it finds no more rows, and pauses for other writers in between.
-- @tparam table pool
-- @tparam string text deletes up to ?1 rows that were obsolete ?2 seconds ago. That is when this
-- call began, so it ends even if rows keep arriving
-- @tparam[opt] table opts the options of each statement, from dqlite.options
-- @tparam number max_rows
-- @param[opt] param the value of ?3
-- @treturn int|nil how many rows were deleted
-- @treturn dqlite.error|nil the error; earlier batches stay deleted
function limits.delete_in_batches(pool, text, opts, max_rows, param)
  pool:bind()
  local loop, total, rows, fastest = pool.loop, 0, FIRST_BATCH_ROWS, math.huge
  local began = loop.now()
  while true do
    rows = math.min(rows, MAX_BATCH_ROWS, max_rows - total)
    local sent = loop.now()
    local count, err = delete_batch(pool, text, { rows, sent - began, param }, opts)
    local seconds = loop.now() - sent
    if count then
      total, fastest = total + count, math.min(fastest, seconds)
      if count < rows or total >= max_rows then return total end
      if seconds < BATCH_SECONDS + 2 * fastest then rows = rows * 2 end
    elseif rows > 1 and limits.is_too_large(err) then
      rows = math.ceil(rows / 8)
    else
      return nil, err
    end
    loops.pause(loop, math.min(seconds, BATCH_SECONDS))
  end
end

return limits
