--- Generates histories from the grammar. Each statement is tried on plain SQLite, so that later
-- ones can refer to what exists.
local grammar = require "spec.support.round_trip.grammar"
local plain = require "spec.support.round_trip.plain"
local random = require "spec.support.random"

local LARGE_EVERY = 30 -- one seed in so many has more than 5 MB
local NEIGHBOR_EVERY = 3 -- which includes all of those
local LATER_WRITES = 8

local history = {}
local rules = {} -- those that the grammar cannot express

local function expand(self, text)
  return (text:gsub("<([%w_]+)>", function(symbol)
    local rule = symbol:lower()
    local result = self.kept[symbol] or rules[rule] and rules[rule](self)
      or expand(self, self.random:pick(grammar[rule]))
    if rule ~= symbol then self.kept[symbol] = result end
    return result
  end))
end

local function pick_name(self, names)
  return plain.quote(names[1] and self.random:pick(names) or "missing")
end

-- The first column distinguishes shadow tables from generated tables with similar names.
local IS_SHADOW = "(0"
for column in ("id docid blockid level segid k nodeno"):gmatch "%S+" do
  IS_SHADOW = IS_SHADOW .. ([[ OR sql GLOB '*_*[''"](%s[ ,]*']]):format(column)
end
IS_SHADOW = IS_SHADOW .. [[ OR sql GLOB '*_rowid"(rowid *')]]

local KINDS = {
  table = "type = 'table' AND rootpage AND NOT " .. IS_SHADOW,
  shadow = "type = 'table' AND rootpage AND " .. IS_SHADOW,
  virtual = "type = 'table' AND NOT rootpage",
  fts = "sql GLOB '*USING fts[345](*'",
  view = "type = 'view'", index = "type = 'index'", trigger = "type = 'trigger'",
}

local function names_of(self, kind)
  return self.db:list("SELECT name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'"
    .. " AND name NOT GLOB 'fixed_*' AND " .. KINDS[kind])
end

for kind in pairs(KINDS) do
  rules[kind] = function(self) return pick_name(self, names_of(self, kind)) end
end

local function columns_of(self, symbol)
  return self.db:list(expand(self, "PRAGMA table_info(" .. symbol .. ")"), 2)
end

function rules.column(self) return pick_name(self, columns_of(self, "<Table>")) end
function rules.shadow_column(self) return pick_name(self, columns_of(self, "<Shadow>")) end
function rules.name(self) return pick_name(self, self.names) end
rules.other = rules.name

function rules.like_shadow(self)
  return expand(self, "<Name>"):sub(1, -2) .. expand(self, '_<suffix>"')
end

function rules.row(self)
  return expand(self, "<value>" .. (", <value>"):rep(#columns_of(self, "<Table>") - 1))
end

-- With two more columns, the widths are near the limits on parameters (255) and columns (2000).
-- A table with all 2000 loses its rowids, as docs/api/dqlite.cluster.md says.
function rules.wide(self)
  local columns, value = {}, expand(self, " DEFAULT (<value>)")
  for i = 1, self.random:pick { 126, 252, 253, 254, 300, 509, 1990 } do
    columns[i] = "w" .. i .. (i % 50 == 0 and value or "")
  end
  return table.concat(columns, ",")
end

local function statements_of(self, step)
  self.kept = {}
  return (expand(self, step) .. ";;"):gmatch "(.-);;"
end

-- Returns true if the statement succeeds. Otherwise, it has no effect.
local function try(db, sql)
  if sql:find "^PRAGMA" then return db:run(sql) end
  assert(db:run "BEGIN")
  if db:run(sql) and db:run "COMMIT" then return true end
  db:run "ROLLBACK"
end

local function add_step(self, list, step)
  for sql in statements_of(self, step) do
    if try(self.db, sql) then
      list[#list + 1] = sql
    elseif sql:find "^CREATE" then
      return
    end
  end
end

-- Returns statements that build a database with at least one table, and leaves it in `self.db`.
local function build(self, steps, is_large)
  local list = {}
  self.db = plain.open ":memory:"
  for i = 1, steps do
    add_step(self, list, i == 1 and "<create_table>" or "<step>")
    if is_large and i == math.ceil(steps / 2) then add_step(self, list, "<large>") end
  end
  while not (names_of(self, "table")[1] or names_of(self, "virtual")[1]) do
    add_step(self, list, "<create_table>")
  end
  return list
end

-- These may fail, which shows that constraints are still enforced.
local function later_writes(self)
  local list = {}
  for _, name in ipairs(names_of(self, "table")) do
    list[#list + 1] = ("INSERT INTO %s (b) VALUES ('later')"):format(plain.quote(name))
  end
  for _ = 1, LATER_WRITES do
    for sql in statements_of(self, "<write>") do
      if not sql:find '"missing"' then list[#list + 1] = sql end
    end
  end
  for _, name in ipairs(names_of(self, "fts")) do
    local quoted = plain.quote(name)
    list[#list + 1] = ("INSERT INTO %s (%s) VALUES ('integrity-check')"):format(quoted, quoted)
  end
  return list
end

-- A seed uses few names, so that they are reused, and so that its two databases share them.
local function choose_names(generator)
  local names, share = {}, generator:pick { 0, 0.2, 0.2, 0.8 }
  for letter in ("tuvwxyzfghjm"):gmatch "." do
    names[#names + 1] = generator:chance(share) and generator:pick(grammar.awkward_name) or letter
  end
  return names
end

--- Returns the plan of a round trip. It depends on the seed and on the version of SQLite.
-- @treturn table `history` builds the database, `old` builds the one that it replaces, and `later`
-- runs after the restore; all are lists of statements. `is_large`: it has more than 5 MB.
-- `from_dir` and `in_steps` each name one of the two restores, "new" or "old". `has_neighbor`: the
-- latter is repeated while another program uses the database
function history.round_trip(seed)
  local generator = random(seed)
  local self = { random = generator, names = choose_names(generator) }
  local plan = { is_large = seed % LARGE_EVERY == 0, has_neighbor = seed % NEIGHBOR_EVERY == 0 }
  plan.step_bytes = generator:pick { 100, 400, 3000 }
  plan.from_dir, plan.in_steps = generator:pick { "new", "old" }, generator:pick { "new", "old" }
  plan.old = build(self, generator:pick { 3, 10, 25 })
  self.db:close()
  local steps = generator:pick { 1, 6, 15, 30, 30, 60 }
  if steps == 1 then self.names = grammar.awkward_name end
  plan.history = build(self, steps, plan.is_large)
  plan.later = later_writes(self)
  self.db:close()
  return plan
end

--- Returns statements that create and fill a table `t`, whose columns include `a` and `b`.
function history.one_table(generator)
  local self = { random = generator, names = { "t" }, db = plain.open ":memory:" }
  local list = {}
  while not list[1] do add_step(self, list, "<create_table>") end
  for _ = 1, 6 do add_step(self, list, "<fill>;;INSERT INTO t VALUES (<row>)") end
  self.db:close()
  return list
end

--- Returns a function that takes a number of steps, and returns that many further steps of a new
-- database's history as a list of statements.
function history.endless(generator)
  local self = { random = generator, names = choose_names(generator), db = plain.open ":memory:" }
  return function(steps)
    local list = {}
    if not names_of(self, "table")[1] then add_step(self, list, "<create_table>") end
    for _ = 1, steps do add_step(self, list, "<life_step>") end
    return list
  end
end

return history
