--- What the writers of one database were told (writer.lua), and its comparison with a replica.
local writers = require "spec.faults.writers"

local ledger = {}

local Ledger = {}
Ledger.__index = Ledger

function ledger.new()
  return setmetatable({
    confirmed = {}, -- by the number of a row: its id, or 0 if the writer got none
    refused = {}, -- numbers of rows that were certainly not written
    paired = {}, -- by the number of a row: the other row of the same atomic list
    sums = {}, -- of the confirmed increments
    unrefused_increments = 0, -- including those that were under way when a writer was killed
  }, Ledger)
end

local LINES = {
  committed = function() end,
  confirmed = function(self, number, id) self.confirmed[number] = id end,
  refused = function(self, number) table.insert(self.refused, number) end,
  paired = function(self, number, other) self.paired[number] = other end,
  incrementing = function(self) self.unrefused_increments = self.unrefused_increments + 1 end,
  not_incremented = function(self) self.unrefused_increments = self.unrefused_increments - 1 end,
  incremented = function(self, sum) table.insert(self.sums, sum) end,
}

--- Adds the output of a writer.
function Ledger:add(output)
  for word, first, second in output:gmatch "(%S+) ?(%S*) ?(%S*)\n" do
    LINES[word](self, tonumber(first), tonumber(second))
  end
end

--- Returns the number of atomic lists that were confirmed.
function Ledger:count_lists()
  local count = 0
  for number in pairs(self.paired) do count = count + (self.confirmed[number] and 1 or 0) end
  return count
end

-- Returns the ids of the rows by their numbers, or nil and what is wrong.
local function read_ids(file)
  local ids = {}
  for _, row in ipairs(file:select "SELECT id, v FROM t" or {}) do
    local number = tonumber(tostring(row[2]):match "^row (%d+)%.$" or "")
    if not number then return nil, ("nobody wrote %s"):format(tostring(row[2])) end
    if ids[number] then return nil, ("row %d is there twice"):format(number) end
    ids[number] = row[1]
  end
  return ids
end

local function find_wrong_row(self, ids)
  for number, id in pairs(self.confirmed) do
    if not ids[number] then return ("the confirmed row %d is lost"):format(number) end
    if id ~= 0 and id ~= ids[number] then
      return ("row %d has the id %d, but its writer got %d"):format(number, ids[number], id)
    end
  end
  for _, number in ipairs(self.refused) do
    if ids[number] then return ("the refused row %d is there"):format(number) end
  end
end

local function find_partial_list(self, ids)
  for number, other in pairs(self.paired) do
    if ids[other] ~= (ids[number] and ids[number] + 1) then
      return ("rows %d and %d of one list have the ids %s and %s"):format(number, other,
        tostring(ids[number]), tostring(ids[other]))
    end
  end
end

local function find_miscount(self, file)
  local row = (file:select(writers.COUNTER) or {})[1]
  return writers.find_miscount(row and row[1] or 0, self.sums,
    self.unrefused_increments - #self.sums)
end

--- Compares a database with what its writers were told.
-- @tparam table file of dqlite.cluster.restore_source
-- @treturn string|nil what is wrong
function Ledger:find_mismatch(file)
  local ids, fault = read_ids(file)
  return fault or find_wrong_row(self, ids) or find_partial_list(self, ids)
    or find_miscount(self, file)
end

return ledger
