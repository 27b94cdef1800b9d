--- The only ways in which a cell of the matrix may differ from plain SQLite. Each has a pattern for
-- the message, and a condition on the cell. A refused statement must have no effect.
local function is_read(cell)
  return cell.class == "read" or cell.class == "report"
end

local function is_query_or_write(cell)
  return cell.class == "read" or cell.class:find "^write"
end

return {
  { "PRAGMA optimize cannot be used", function() return true end }, -- see docs/limits.md
  { "VACUUM would destroy the database with this version", function() return true end },
  { "VACUUM needs guarded nodes", function(cell) return not cell.is_guarded end },
  { "cannot run through a pool", function(cell)
    return cell.is_pooled
      and (cell.class == "connection change" or cell.class == "transaction control")
  end },
  { "cannot run in a pipeline", function(cell) return cell.class == "transaction control" end },
  { "cannot run in an atomic list", function(cell) return cell.class == "transaction control" end },
  { "cannot be used in a pipeline outside a transaction", function(cell)
    local sql, limit = cell.statement.sql, cell.option.max_rows or cell.option.max_result_bytes
    return not cell.context.ending and (sql:find "OR FAIL" or sql:find "RETURNING %*"
      or sql:find "RETURNING" and (limit or not cell.is_guarded))
  end },
  { "would take this server down: run PRAGMA temp_store", function(cell)
    return not cell.is_guarded and (cell.context.ending or cell.call.name == "atomic")
  end },
  { "be prepared", function(cell) return cell.route.prepares and not is_query_or_write(cell) end },
  { "cannot run in a read%-only transaction", function(cell)
    return cell.context.mode == "read" and not is_read(cell)
  end },
  { "option 'max_age' applies only to", function(cell)
    return cell.call.name == "execute" or not is_read(cell)
  end },
  { "option 'consistency' applies only to", function(cell) return not is_read(cell) end },
  { "a linearizable read cannot run in a transaction", function(cell)
    return cell.context.ending and cell.option.consistency == "linearizable"
  end },
  { "foreign keys cannot be turned off in a transaction", function(cell)
    return (cell.context.ending or cell.call.name == "atomic") and cell.statement.disables_keys
  end },
  { "this PRAGMA cannot be repeated", function(cell)
    local sql = cell.statement.sql
    return cell.route.name == "lsqlite3" and (sql:find "^EXPLAIN" or sql:find "^PRAGMA temp%.")
  end },
  { "attempt to write a readonly database", function(cell) -- BEGIN IMMEDIATE does
    return cell.call.name == "atomic" and cell.statement.sql:find "query_only"
  end },
  { "PRAGMA foreign_keys", function(cell)
    return cell.route.driver and cell.statement.cascades
  end },
}
