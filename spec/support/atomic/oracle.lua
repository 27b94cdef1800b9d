--- What `atomic` must return: the outcome of the same statements, sent one by one between BEGIN and
-- COMMIT. It uses neither `atomic`, `pipeline` nor `transaction`.
local dqlite = require "dqlite"

local unpack = table.unpack or rawget(_G, "unpack")

local oracle = {}

local NO_ROW = { kind = "constraint", name = "DQLITE_CONSTRAINT_REQUIRED" }

-- An upsert may omit the id of a new row, depending on what its connection has done before.
local function remove_optional_id(sql, result)
  local id = sql:match "^INSERT INTO t %(id, u%) VALUES %((%d+)"
  if id and result.last_insert_id == tonumber(id) then result.last_insert_id = nil end
end

--- Returns what is compared of the results of a list, or of its error.
function oracle.outcome(list, results, err)
  for i, result in ipairs(results or {}) do remove_optional_id(list[i][1], result) end
  if results then return { results = results } end
  local details = err.name ~= NO_ROW.name and err or {}
  return { err = { kind = err.kind, name = err.name, index = err.index, code = details.code,
    message = details.message, sql = details.sql, retryable = err.retryable or false,
    ambiguous = err.ambiguous or false, fatal = err.fatal or false } }
end

local function returns_rows(sql)
  return sql:find "^SELECT" or sql:find "^VALUES" or sql:find "%) SELECT %l FROM c"
    or sql:find " RETURNING " or sql:find "^PRAGMA %S+$"
end

local function run_entry(conn, entry, options)
  local method = returns_rows(entry[1]) and (options.arrays and "fetchall" or "fetch") or "execute"
  local params = entry.params or { n = entry.n, unpack(entry, 2) }
  local opts = { next(options) and not options.arrays and dqlite.options(options) or nil }
  local result, err = conn[method](conn, entry[1], params, unpack(opts))
  if result and entry.required and (result.rows_affected or #result) == 0 then
    return nil, { kind = NO_ROW.kind, name = NO_ROW.name }
  end
  return result, err
end

local function run_entries(conn, call)
  local results = {}
  for i, entry in ipairs(call.list) do
    local result, err = run_entry(conn, entry, call.options or {})
    if not result then return nil, setmetatable({ index = i }, { __index = err }) end
    results[i] = result
  end
  return results
end

--- Runs a call's statements one by one, in a transaction that is open. Returns as `atomic` does.
oracle.run_entries = run_entries

local function commit_would_fail(conn)
  return assert(conn:fetchall "PRAGMA foreign_key_check")[1] ~= nil
end

--- Runs a call of lists.lua, and returns its outcome.
-- @tparam table conn
-- @tparam table call
-- @tparam boolean is_dry_run leaves the database unchanged
function oracle.run(conn, call, is_dry_run)
  assert(conn:execute "BEGIN IMMEDIATE")
  local results, err = run_entries(conn, call)
  if results and (not is_dry_run or commit_would_fail(conn)) then
    err = select(2, conn:execute "COMMIT")
  end
  if conn:in_transaction() then conn:execute "ROLLBACK" end -- which an error may have done
  return oracle.outcome(call.list, not err and results, err)
end

return oracle
