--- `luadqlite restore --table`: brings back rows of one table while programs keep writing.
-- The backup's rows are sent as the parameters of queries, since even a temporary table would need
-- the write lock. Those that differ are compared again, written and verified in one transaction.
-- @module dqlite.command.restore_rows

local bulk_insert = require "dqlite.cluster.bulk_insert"
local check_file = require "dqlite.cluster.restore".check_file
local contains = require "dqlite.client.statement_info".contains
local core = require "dqlite.core"
local errors = require "dqlite.error"
local expect = require "dqlite.command.backup_files".expect
local limits = require "dqlite.shared.limits"
local output = require "dqlite.command.output"
local quote = require "dqlite".quote_name
local row_plan = require "dqlite.command.row_plan"
local sizes = require "dqlite.cluster.restore_size"
local source = require "dqlite.cluster.restore_source"
local strict = require "dqlite.client.strict"

local concat, insert = table.concat, table.insert
local error, ipairs, math, pcall = error, ipairs, math, pcall
local tonumber, tostring = tonumber, tostring

---@class dqlite.command.restore_rows
local restore_rows = {}

local BATCH_BYTES, MAX_PARAMS = 256 * 1024, 2000 -- of one comparison
local MAX_CHANGE_BYTES = 5e6 -- a larger transaction holds up the other writers (docs/limits.md)
local MAX_REQUEST_BYTES = 2 ^ 30 -- a single value can be this large
local PAGE_BYTES = 4096
local SPLIT = "Restore the rows in parts, each a range of keys in --where"

--- A row of the backup.
---@class dqlite.command.OldRow
---@field values any[] as parameters
---@field tuple string their placeholders
---@field state table the result of its latest comparison

---@class dqlite.command.RowJob
---@field args table
---@field plan dqlite.command.RowPlan
---@field max_params integer
---@field pending dqlite.command.OldRow[] the rows to restore, up to MAX_CHANGE_BYTES
---@field bytes number the size of all rows to restore
---@field pages integer an estimate of how many pages they are on
---@field last_page number? the last of these
---@field left_out integer how many rows differ, but are not restored
---@field last_left_out dqlite.command.OldRow? the one with the highest ID
---@field last_recognized number the highest ID of a row whose other columns are unchanged

---@param job dqlite.command.RowJob
---@param row dqlite.command.OldRow
---@param problem string
local function refuse_row(job, row, problem)
  error(("the row %s %s"):format(job.plan:describe(row.state.label), problem), 0)
end

---@param row dqlite.command.OldRow
---@return number
local function id_of(row)
  return tonumber(row.state.label) or -math.huge
end

-- ---- comparing ----

-- Sets the `state` of each row.
---@param job dqlite.command.RowJob
---@param db table a strict pool or connection
---@param rows dqlite.command.OldRow[]
---@param lacks? string
local function compare(job, db, rows, lacks)
  local query, width = job.plan:comparison(lacks), #job.plan.columns
  local count, first = math.max(math.floor(job.max_params / width), 1), 1
  while rows[first] do
    local tuples, params = {}, {}
    for i = first, math.min(first + count - 1, #rows) do
      insert(tuples, rows[i].tuple)
      for k = 1, width do params[#params + 1] = rows[i].values[k] end
    end
    local states = db:fetch(job.plan:with(concat(tuples, ", ")) .. query, params)
    for i, state in ipairs(states) do rows[first + i - 1].state = state end
    first = first + count
  end
end

---@param job dqlite.command.RowJob
---@param row dqlite.command.OldRow
---@return boolean
local function is_pending(job, row)
  if job.plan.is_update then return row.state.is_restored == 0 end
  return row.state.is_restored == nil
end

-- Without AUTOINCREMENT, a new row gets the highest ID plus one. So no ID has been reused below
-- that of a row which is still recognizable.
---@param job dqlite.command.RowJob
---@param row dqlite.command.OldRow
---@return boolean
local function may_be_reused(job, row)
  return job.plan.reuses_ids and row.state.is_recognized == 0 and id_of(row) >= job.last_recognized
end

---@param job dqlite.command.RowJob
---@param row dqlite.command.OldRow
---@param page number about where it is in the table
local function classify(job, row, page)
  local state = row.state
  if state.has_key == 0 then
    refuse_row(job, row, "cannot be recognized by a key that is NULL. Leave it out with --where")
  end
  -- A row that needs no change may have been inserted again, after lower IDs were reused.
  if state.is_recognized == 1 and (is_pending(job, row) or not job.plan.is_update) then
    job.last_recognized = math.max(job.last_recognized, id_of(row))
  end
  if is_pending(job, row) then
    local has_room = job.bytes <= MAX_CHANGE_BYTES
    for _, value in ipairs(row.values) do job.bytes = job.bytes + 4 + #tostring(value) end
    if has_room then insert(job.pending, row) end
    if page ~= job.last_page then job.pages, job.last_page = job.pages + 1, page end
  elseif state.is_restored ~= 1 then
    job.left_out = job.left_out + 1
    if id_of(row) >= id_of(job.last_left_out or row) then job.last_left_out = row end
  end
end

-- The file has passed its integrity check, so an error of its query comes from --where.
---@param job dqlite.command.RowJob
---@param reason string
local function refuse_query(job, reason)
  error((job.args.where and "--where: " or "") .. reason, 0)
end

-- Returns the next rows of the file's query, and their size.
---@param job dqlite.command.RowJob
---@param file table
---@return dqlite.command.OldRow[]
---@return integer
local function read_rows(job, file)
  local plain, odd, size = file.file:rows(BATCH_BYTES, core)
  if not plain then refuse_query(job, odd) end
  local rows, tuple = {}, bulk_insert.tuple(#job.plan.columns, {})
  for i, values in ipairs(plain) do rows[i] = { values = values, tuple = tuple } end
  for _, each in ipairs(odd) do
    insert(rows, { values = bulk_insert.escape(each[1], each[2]),
      tuple = bulk_insert.tuple(#each[1], each[2]) })
  end
  return rows, size
end

---@param job dqlite.command.RowJob
---@param context dqlite.command.Context
---@param db table
---@param file table
local function scan(job, context, db, file)
  local query = job.plan:source(job.args.where or "1")
  local total, is_valid, reason = 0, file.file:query(query)
  if is_valid then is_valid, reason = file.file:query(core.with_backticks(query)) end
  if not is_valid then refuse_query(job, reason) end
  repeat
    context:progress("comparing", total)
    local rows, size = read_rows(job, file)
    compare(job, db, rows)
    for i, row in ipairs(rows) do
      classify(job, row, math.floor((total + size * i / #rows) / PAGE_BYTES))
    end
    total = total + size
  until size < BATCH_BYTES
  context:progress()
  if total == 0 then output.write "Note: the backup has no such rows\n" end
end

---@param job dqlite.command.RowJob
---@param rows dqlite.command.OldRow[]
local function check_ids(job, rows)
  local first
  for _, row in ipairs(rows) do
    if may_be_reused(job, row) and id_of(row) <= id_of(first or row) then first = row end
  end
  if not first or job.args.trust_ids then return end
  refuse_row(job, first, "differs in other columns too, so it and the rows after it may be new ones"
    .. " that have taken the IDs of deleted rows. Leave them out with --where or, if they are the"
    .. " same rows, add --trust-ids")
end

-- A few small rows can change many pages. The node itself refuses what this estimate misses.
---@param job dqlite.command.RowJob
---@param cluster table
local function check_size(job, cluster)
  local bytes, limit = job.bytes, MAX_CHANGE_BYTES
  if bytes <= limit and job.pages * PAGE_BYTES > limit then
    bytes, limit = job.pages * PAGE_BYTES, expect(sizes.max_transaction_bytes(cluster))
  end
  if bytes <= limit or not job.pending[2] then return end
  error(("the change takes about %s, but one transaction should take at most %s. %s")
    :format(core.format_size(bytes), core.format_size(limit), SPLIT), 0)
end

-- ---- writing ----

---@param job dqlite.command.RowJob
---@param conn table
---@param rows dqlite.command.OldRow[]
local function write_rows(job, conn, rows)
  local first, sets = 1, {}
  for i, row in ipairs(rows) do
    insert(sets, row.values)
    if not rows[i + 1] or rows[i + 1].tuple ~= row.tuple then
      local _, err =
        strict.unwrap(conn):executemany(job.plan:with(row.tuple) .. job.plan:change(), sets)
      if err and err.index and err.kind == "constraint" then
        refuse_row(job, rows[first + err.index - 1], ("cannot be restored (%s). Resolve that, or"
          .. " leave it out with --where"):format(err.message))
      end
      if err then errors.raise(err) end
      first, sets = i + 1, {}
    end
  end
end

---@param job dqlite.command.RowJob
---@param conn table
---@param rows dqlite.command.OldRow[]
local function verify(job, conn, rows)
  compare(job, conn, rows, job.plan:missing_parent(conn))
  for _, row in ipairs(rows) do
    if row.state.lacks then
      refuse_row(job, row, ("refers to a row that is missing from '%s'. Restore that one first, or"
        .. " leave this one out with --where"):format(errors.visible(row.state.lacks)))
    elseif row.state.is_restored ~= 1 then
      refuse_row(job, row, "would not get its old values. If a trigger changes it, add"
        .. " --skip-trigger. If a column's type has changed, convert it in a copy of the backup")
    end
  end
end

-- The function of the transaction, so no other client can miss a trigger. All triggers are created
-- anew, since that determines the order in which they fire. Returns the number of restored rows.
---@param job dqlite.command.RowJob
---@param conn table
---@return integer
local function apply(job, conn)
  local rows, triggers = {}, job.args.skip_trigger[1] and row_plan.triggers(conn, job.args) or {}
  compare(job, conn, job.pending)
  for _, row in ipairs(job.pending) do
    if is_pending(job, row) then insert(rows, row) end
  end
  check_ids(job, rows)
  conn:execute "PRAGMA defer_foreign_keys = ON" -- a row may refer to a later one
  for _, each in ipairs(triggers) do
    if each.is_skipped then conn:execute("DROP TRIGGER main." .. quote(each.name)) end
  end
  write_rows(job, conn, rows)
  verify(job, conn, rows)
  for _, each in ipairs(triggers) do
    conn:execute("DROP TRIGGER IF EXISTS main." .. quote(each.name))
    conn:execute(each.sql)
  end
  return #rows
end

-- ---- the command ----

---@param count integer
---@return string
local function rows_text(count)
  return count == 1 and "1 row" or ("%d rows"):format(count)
end

---@param job dqlite.command.RowJob
---@param count integer
local function print_report(job, count)
  local plan, example = job.plan, job.last_left_out
  output.write(errors.visible(job.args.table), job.args.yes and ": " or ": would have ",
    plan.is_update and "reverted " or "inserted ", rows_text(count), "\n")
  if plan.lost then output.write("Note: the column ", plan.lost, " no longer exists\n") end
  if not example then return end
  output.write("Note: left out ", rows_text(job.left_out), ", such as ",
    plan:describe(example.state.label),
    plan.is_update and ", that the table no longer has. To insert missing rows, omit --column\n"
    or ", that the table has with other values. To revert those, add --column\n")
  if may_be_reused(job, example) then
    output.write "Note: that row may be a new one, which has taken the ID of a deleted row\n"
  end
end

---@param job dqlite.command.RowJob
---@param triggers table[]
local function print_preview(job, triggers)
  local event = job.plan.is_update and "update" or "insert"
  for _, each in ipairs(triggers) do
    local may_fire = contains(each.sql, event, "on") or contains(each.sql, event, "of")
    if may_fire and not each.is_skipped then
      output.write("Note: the trigger ", errors.visible(each.name),
        " will fire, unless you add --skip-trigger\n")
    end
  end
  output.write "Nothing was changed. To go ahead, add --yes\n"
end

-- Older servers accept fewer parameters.
---@param db table
---@return integer
local function find_max_params(db)
  local params = {}
  for i = 1, MAX_PARAMS do params[i] = 0 end
  local is_accepted =
    pcall(db.fetchval, db, "SELECT 1 IN " .. bulk_insert.tuple(MAX_PARAMS, {}), params)
  return is_accepted and MAX_PARAMS or bulk_insert.MAX_PARAMS
end

---@param context dqlite.command.Context
---@param db table a strict pool
---@param file table
local function restore(context, db, file)
  local args, schema = context.args, expect(check_file(context:cluster(), file))
  local job = { args = args, plan = row_plan.new(db, file, schema, args), pending = {}, bytes = 0,
    pages = 0, left_out = 0, last_recognized = -math.huge, max_params = find_max_params(db) }
  local triggers = row_plan.triggers(db, args)
  scan(job, context, db, file)
  check_size(job, context:cluster())
  check_ids(job, job.pending)
  local count = #job.pending
  if args.yes and count > 0 then
    count = db:transaction(function(conn) return apply(job, conn) end)
  end
  print_report(job, count)
  if not args.yes then print_preview(job, triggers) end
end

---@param raised any
---@return any
local function explain(raised)
  local err = errors.behind(raised)
  if not err then error(raised, 0) end
  local advice = err.ambiguous and "Either all rows were restored, or none: to see which, run the"
    .. " command again without --yes" or limits.is_too_large(err) and SPLIT
  return advice and errors.describe(err) .. ". " .. advice or err
end

---@param context dqlite.command.Context
---@param database string
---@param path string an SQLite file
---@return true?
---@return dqlite.Error?
function restore_rows.run(context, database, path)
  local pool = expect(context:pool(database,
    { max_size = 1, create = false, max_message_size = MAX_REQUEST_BYTES }))
  context:progress("verifying " .. path)
  local file, err = source.open(path, context.extensions)
  if file then
    local ok, raised = pcall(restore, context, pool:strict(), file)
    file:close()
    if not ok then err = explain(raised) end
  end
  pool:close()
  if err then return nil, err end
  return true
end

return restore_rows
