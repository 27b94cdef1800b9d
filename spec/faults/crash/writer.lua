-- lua writer.lua DATABASE FIRST_NUMBER alone|concurrent ADDRESS...: inserts rows until it is
-- killed, and prints what it was told about each (ledger.lua). One writer makes a write every few
-- milliseconds; "concurrent" adds those of spec.faults.writers.
local dqlite = require "dqlite"
local writers = require "spec.faults.writers"

local INSERT = "INSERT INTO t (v) VALUES (printf('row %d.', ?))"

local addresses, next_number = { table.unpack(arg, 4) }, tonumber(arg[2])
local options = { database = arg[1], timeout = 3 }

local function say(...)
  io.write(table.concat({ ... }, " ") .. "\n")
end

local function new_number()
  next_number = next_number + 1
  return next_number - 1
end

-- ---- writes: each returns the id of its row, 0 if that is unknown ----

local function insert(target, number)
  local done, err = target:execute(INSERT, number)
  return done and (done.last_insert_id or 0), err
end

local function insert_returning(target, number)
  local row, err = target:fetchone(INSERT .. " RETURNING id, v", number)
  return row and (row.v == ("row %d."):format(number) and row.id or -1), err
end

-- The second row violates a constraint, so the first must not stay.
local function insert_half(target, number)
  local done, err = target:execute(INSERT .. ", (NULL)", number)
  return done and -1, err
end

-- Returns a list that inserts this row and another. It begins with a read, whose lost response must
-- not lead to a retry.
local function list_of(number, last_entry)
  local other = new_number()
  say("paired", number, other)
  return { { "SELECT max(id) FROM t" }, { INSERT, number }, { INSERT, other }, last_entry }
end

local function insert_pair(target, number, last_entry)
  local results, err = target:atomic(list_of(number, last_entry))
  return results and (results[2].last_insert_id or 0), err
end

-- A result of this size does not fit into a shared commit.
local function insert_pair_alone(target, number)
  return insert_pair(target, number, { "SELECT zeroblob(70000)" })
end

local function insert_no_pair(target, number)
  local id, err = insert_pair(target, number, { "DELETE FROM t WHERE id = 0", required = true })
  return id and -1, err
end

local function insert_pair_once(target, number)
  if not target.once then return insert_pair(target, number) end -- a connection
  local done, err = target:once(tostring(number), list_of(number))
  return done and 0, err
end

local MIX = { insert, insert_pair, insert, insert_returning, insert_pair_once, insert,
  insert_no_pair, insert, insert_pair, insert_returning, insert_half, insert_pair,
  insert_pair_alone }
local INCREMENT_EVERY = 8

-- ---- writers ----

local function write_row(target, write)
  local number = new_number()
  local id, err = write(target, number)
  if id then say("confirmed", number, id) elseif not err.ambiguous then say("refused", number) end
  return id
end

local function increment(dict)
  say "incrementing"
  local sum, err = writers.increment(dict)
  if sum then say("incremented", sum) elseif not err.ambiguous then say "not_incremented" end
end

local turn = 0

local function write_next(target, dict)
  turn = turn + 1
  if dict and turn % INCREMENT_EVERY == 0 then return increment(dict) end
  write_row(target, MIX[turn % #MIX + 1])
end

-- No two of these writes share a commit, so they count entries of the log.
local function write_steadily()
  local pool = writers.create_pool(addresses, options)
  while true do
    local id = write_row(pool, insert)
    if id then say "committed" end
    dqlite.sleep(id and 0.004 or 0.05)
  end
end

io.stdout:setvbuf "line"
dqlite.run(function()
  if arg[3] == "alone" then return write_steadily() end
  dqlite.spawn(write_steadily)
  writers.run { addresses = addresses, options = options, period = 0.06, write = write_next }
end)
