--- How a fake node (spec.support.fake) runs statements: transactions, statement ids, parameters,
-- and the requests that would harm a real server of its version.
local frames = require "spec.support.fake.frames"
local text_of = require "spec.support.fake.sql_text"

local statements = {}

local violations = {}

--- Returns the harmful requests that all nodes have received since the last call.
function statements.violations()
  local found = violations
  violations = {}
  return found
end

local function suffers(what, request)
  violations[#violations + 1] = ("%s: %s %s"):format(what, request.name,
    request.text or tostring(request.stmt or ""))
  return { "close" }
end

-- ---- transactions ----

-- What BEGIN, COMMIT, SAVEPOINT and others do to `in_transaction`, to the uncommitted writes in
-- `pending`, and to the committed ones in `applied`.
local function error_1(message)
  return { frames.failure(1, message) }
end

local function done()
  return { frames.result(0, 0) }
end

local function roll_back(self)
  self.in_transaction, self.pending, self.savepoints = false, {}, {}
end

local function commit(self)
  for _, text in ipairs(self.pending) do self.applied[#self.applied + 1] = text end
  roll_back(self)
end

local function find_savepoint(self, name)
  for i = #self.savepoints, 1, -1 do
    if self.savepoints[i].name == name then return i end
  end
end

local control = {}

function control.BEGIN(self)
  if self.in_transaction then
    return error_1 "cannot start a transaction within a transaction"
  end
  self.in_transaction = true
  return done()
end

function control.COMMIT(self)
  if not self.in_transaction then
    return error_1 "cannot commit - no transaction is active"
  end
  commit(self)
  return done()
end
control.END = control.COMMIT

function control.SAVEPOINT(self, text)
  local outermost = not self.in_transaction
  self.savepoints[#self.savepoints + 1] =
    { name = text:match "(%S+)$", at = #self.pending, outermost = outermost }
  self.in_transaction = true
  return done()
end

function control.RELEASE(self, text)
  local name = text:match "(%S+)$"
  local found = find_savepoint(self, name)
  if not found then return error_1("no such savepoint: " .. name) end
  local outermost = self.savepoints[found].outermost
  for i = #self.savepoints, found, -1 do self.savepoints[i] = nil end
  if outermost then commit(self) end
  return done()
end

local function roll_back_to(self, name)
  local found = find_savepoint(self, name)
  if not found then return error_1("no such savepoint: " .. name) end
  for i = #self.savepoints, found + 1, -1 do self.savepoints[i] = nil end
  for i = #self.pending, self.savepoints[found].at + 1, -1 do self.pending[i] = nil end
  return done()
end

function control.ROLLBACK(self, text)
  local name = text:upper():match "%sTO%s" and text:match "(%S+)$"
  if name then return roll_back_to(self, name) end
  if not self.in_transaction then
    return error_1 "cannot rollback - no transaction is active"
  end
  roll_back(self)
  return done()
end

-- ---- running a text ----

local READS = { SELECT = true, VALUES = true, EXPLAIN = true, PRAGMA = true }

local function apply(self, text)
  local list = self.in_transaction and self.pending or self.applied
  list[#list + 1] = text
  self.last_id = self.last_id + 1
end

-- Does the client ask whether one INSERT of many rows may differ from many INSERTs?
local function asks_for_table(text)
  return text:find "sqlite_schema" and text:find "last_insert_rowid"
end

--- Does the client ask whether the schema has triggers that may roll back?
function statements.asks_for_triggers(text)
  return text:find "sqlite_schema" and text:lower():find "'%%?rollback%%?'" ~= nil
end

local function made_up(self, request, verb, as_query)
  local text = request.text
  if statements.asks_for_triggers(text) or asks_for_table(text) then
    return { frames.rows { columns = { "1" }, self.triggers and { 1 } or nil } }
  end
  if not READS[verb] then apply(self, text) end
  if as_query then return { frames.rows { columns = { "a" }, { 1 } } } end
  return { frames.result(self.last_id, 1) }
end

-- Before 1.15, a RETURNING in autocommit is not replicated; from then to 1.18.1, none is.
local function check_returning(self, text, as_query)
  if not text_of.has_word(text, "RETURNING") then return nil end
  if not as_query then return "RETURNING through EXEC" end
  if self.middle then return "RETURNING" end
  if self.old and not self.in_transaction then return "RETURNING outside of a transaction" end
end

local CLAUSES = {
  "INSERT%s+OR%s+FAIL", "UPDATE%s+OR%s+FAIL", "ON%s+CONFLICT%s+FAIL", "RAISE%s*%(%s*FAIL%s*,",
}

-- 1.18 fails later if a write outside of a transaction fails and keeps some rows.
local function check_fail(self, text)
  if self.old or self.in_transaction or READS[text_of.verb(text)] then return nil end
  for _, clause in ipairs(CLAUSES) do
    if text_of.has_word(text, clause) then return "OR FAIL outside of a transaction" end
  end
end

-- A server crashes when it writes a temporary file. The library's own table has a single row,
-- which needs none.
local function check_temporary(self, text)
  if self.temp_store == "MEMORY" or self.version == "1.18.6" then return end
  if text:find "dqlite_typed_null" then return end
  if text:find "^VACUUM" or text:find "^CREATE TEMP" or text:find "^CREATE TABLE temp%." then
    return "a temporary file"
  end
end

local function temp_store(self, text)
  local value = text:match "^PRAGMA temp_store = (%u+)"
  if value then self.temp_store = value end
  if value then return { frames.result(0, 0) } end
  if text ~= "PRAGMA temp_store" then return nil end
  local number = self.temp_store == "MEMORY" and 2 or self.temp_store == "FILE" and 1 or 0
  return { frames.rows { columns = { "temp_store" }, { number } } }
end

-- A real server may write rows of 33 or more columns beyond the end of a small buffer, unless a
-- large row has enlarged it before. spec.support.fake answers the request for that.
local function check_room(self, request, as_query)
  local _, commas = request.text:gsub(",", "")
  self.has_room = self.has_room or request.text == "SELECT zeroblob(4096)"
  if self.has_room or request.has_room or not as_query then return nil end
  if text_of.has_star(request.text) or commas >= 32 then return "rows without room" end
end

local function check_params(self, request)
  local given = request.params and request.params.n or 0
  local wanted = text_of.count_params(request.text) + (self.extra_params or 0)
  if request.schema == 1 and self.version == "1.11.1" then
    return "parameters of schema 1 before 1.12"
  end
  if given ~= wanted then return ("%d parameters for %d"):format(given, wanted) end
end

-- A server reads the names of the columns before SQLite notices that another connection has changed
-- the schema. Reading the schema makes SQLite notice. Prepared statements are not checked: that is
-- up to their owner.
local function check_names(self, request)
  local text = request.text
  if text:find "sqlite_schema" then self.stale = false end
  if self.stale and request.sql and text_of.has_star(text) then
    return "old names over new values"
  end
end

local function planned_for(self, text, request, as_query)
  local planned = self.planned[text]
  if type(planned) == "function" then return planned(request, as_query) end
  return planned
end

-- An INSERT of many rows is applied like so many INSERTs of one row, or not at all.
local function run_rows(self, request, as_query, one)
  local _, count = request.text:gsub("%(%?", "")
  for i = 1, count do
    local planned = planned_for(self, one, request, as_query)
    if planned then
      local list = self.in_transaction and self.pending or self.applied
      for _ = 2, math.min(i, #list + 1) do list[#list] = nil end
      return planned
    end
    apply(self, one)
  end
  return { frames.result(self.last_id, count) }
end

local NO_ROWS = { frames.failure(100, "rows yielded when none expected for EXEC request") }

local function run(self, request, as_query)
  local text = request.text
  if self.restless and not self.in_transaction then self.stale = true end
  local wrong = text_of.danger(text) or check_returning(self, text, as_query)
    or check_fail(self, text) or check_temporary(self, text)
    or check_room(self, request, as_query) or check_params(self, request)
    or as_query and check_names(self, request)
  if wrong then return suffers(wrong, request) end
  if self.middle and text:find "^EXPLAIN CREATE" then return NO_ROWS end
  local planned = planned_for(self, text, request, as_query) or temp_store(self, text)
  if planned then return planned end
  local one = text:match "^(INSERT .-VALUES %([?, ]+%)), %(%?"
  if one then return run_rows(self, request, as_query, one) end
  local verb = text_of.verb(text)
  if control[verb] then return control[verb](self, text) end
  return made_up(self, request, verb, as_query)
end

-- ---- statement ids ----

local NEVER_PREPARED = { PRAGMA = true, EXPLAIN = true, CREATE = true, DROP = true,
  ALTER = true, ATTACH = true, DETACH = true, VACUUM = true, REINDEX = true, ANALYZE = true }

local function lowest_free(slots)
  local id = 0
  while slots[id] do id = id + 1 end
  return id
end

local function prepare(self, request, stream)
  local text = request.sql
  request.text = text
  local verb = text_of.verb(text)
  local is_name_check = text:find "^CREATE TABLE %w+ AS SELECT " -- see preflight.check_names
  if NEVER_PREPARED[verb] and not is_name_check or control[verb] then
    return suffers("PREPARE of " .. verb, request)
  end
  local wrong = text_of.danger(text)
  if wrong then return suffers(wrong, request) end
  if request.schema == 1 and self.version == "1.14" then
    return { frames.failure(1005, "unrecognized schema version") }
  end
  local planned = self.unpreparable[text]
  if planned then return planned end
  local id = lowest_free(self.slots)
  self.slots[id] = { text = text, stream = stream, frame = stream.queued + 1 }
  return { frames.frame("STMT", {
    schema = self.old and 0 or request.schema,
    stmt = id,
    params = self.miscount or text_of.count_params(text),
    tail = not self.old and request.schema == 1 and #text or nil,
  }) }
end

-- Returns the statement with an id, or why it must not be used now.
local function statement(self, request)
  local slot = self.slots[request.stmt]
  if not slot then return nil, "an id that was finalized or never given" end
  if slot.stream.taken < slot.frame then return nil, "an id whose STMT was not read" end
  request.text = slot.text
  return slot
end

local function by_id(as_query)
  return function(self, request)
    local slot, wrong = statement(self, request)
    if not slot then return suffers(wrong, request) end
    return run(self, request, as_query)
  end
end

local function by_text(as_query)
  return function(self, request)
    request.text = request.sql
    return run(self, request, as_query)
  end
end

local function finalize(self, request)
  local slot, wrong = statement(self, request)
  if not slot then return suffers(wrong, request) end
  self.slots[request.stmt] = nil
  return { frames.frame("EMPTY", {}) }
end

local function cluster(self, request)
  if request.format > 1 and self.version ~= "1.11.1" then
    return { frames.failure(1005, "unrecognized cluster format") }
  end
  return { frames.frame("SERVERS", { servers = {} }) }
end

-- With only one connection at a time, the transaction of an earlier one has ended with it.
local function open(self)
  if self.one_at_a_time then roll_back(self) end
  return { frames.frame("DB", {}) }
end

--- By the name of a request: functions of the node, the request and the peer that return frames.
statements.HANDLERS = {
  OPEN = open,
  PREPARE = prepare,
  FINALIZE = finalize,
  CLUSTER = cluster,
  EXEC = by_id(false),
  QUERY = by_id(true),
  EXEC_SQL = by_text(false),
  QUERY_SQL = by_text(true),
}

statements.roll_back, statements.apply = roll_back, apply

--- Adds the state of a database to a node.
function statements.init(self, version)
  self.version = version
  self.old = self.version:find "^1%.1[14]" ~= nil -- before 1.15
  self.middle = self.version == "1.18.1" -- from 1.15 to there
  self.slots = {} -- statements by id
  self.planned, self.unpreparable = {}, {} -- answers by text
  self.miscount = nil -- the number of parameters that STMT reports, if it is to be wrong
  self.triggers = false -- whether the schema has triggers and the word ROLLBACK
  self.restless = false -- whether other connections change the schema at every opportunity
  self.stale = false -- whether they have, since it was read here
  self.temp_store = "DEFAULT"
  self.has_room = false -- whether there is room for rows with many columns
  self.one_at_a_time = false -- whether each connection is the only one
  self.in_transaction = false
  self.pending, self.savepoints = {}, {}
  self.applied = {}
  self.last_id = 0
end

return statements
