--- Checks appends and reads of lists for strict serializability, as Jepsen's Elle does. Values are
-- unique, so the final state of a list gives the order of its writes. An operation with `max_age`
-- must be serializable, and its staleness is checked separately.
local describe = require "spec.faults.histories.history".describe
local new_graph = require "spec.faults.histories.graph"

local function split(text)
  local values = {}
  for value in text:gmatch "%d+" do values[#values + 1] = value end
  return values
end

-- ---- writes ----

local function index_appends(self, op)
  local latest = {}
  for _, step in ipairs(op.steps) do
    if step.append then
      if latest[step.key] then self.is_intermediate[latest[step.key]] = true end
      self.writer[step.append], self.key_of[step.append] = op, step.key
      latest[step.key] = step.append
    end
  end
end

local function check_stored(self, key, value)
  local op = self.writer[value]
  if self.key_of[value] ~= key then return self.report("garbage", key .. " has " .. value) end
  if self.is_stored[value] then self.report("duplicate", describe(op)) end
  if op.outcome == "failed" then self.report("G1a", describe(op)) end
  self.is_stored[value], self.is_applied[op] = true, true
end

local function add_final_list(self, key, list)
  self.lists[key] = list
  for i, value in ipairs(list) do
    check_stored(self, key, value)
    self.graph:add(self.writer[list[i - 1]], self.writer[value], "ww")
  end
end

local function check_append(self, op, value)
  if self.is_stored[value] then return end
  self.report(op.outcome == "ok" and "lost-write" or "partial-write", describe(op))
end

-- ---- reads; `own` lists what the reader itself has appended before ----

local function find_read_anomaly(self, seen, final, own)
  for i, value in ipairs(seen) do
    if final[i] ~= value then return self.is_stored[value] and "incompatible-order" or "G1a" end
  end
  for i, value in ipairs(own) do
    if seen[#seen - #own + i] ~= value then return "internal" end
  end
  if self.is_intermediate[seen[#seen - #own]] then return "G1b" end
end

-- A pool's own writes invalidate its cache.
local function should_have_seen(self, op, write)
  local max_age = write.client == op.client and 0 or op.max_age
  return write.outcome == "ok" and op.began - write.ended > max_age + self.stale_seconds
end

local function check_staleness(self, op, final, first_missed)
  for i = first_missed, #final do
    local write = self.writer[final[i]]
    if write and should_have_seen(self, op, write) then
      return self.report("stale-read", describe(op) .. " missed " .. describe(write))
    end
  end
end

local function check_read(self, op, step, own)
  local seen, final = split(step.read), self.lists[step.key] or {}
  local anomaly = find_read_anomaly(self, seen, final, own)
  if anomaly then return self.report(anomaly, describe(op)) end
  self.graph:add(self.writer[seen[#seen - #own]], op, "wr")
  self.graph:add(op, self.writer[final[#seen - #own + 1]], "rw")
  if op.max_age and not op.is_discarded then check_staleness(self, op, final, #seen + 1) end
end

local function check_steps(self, op)
  local own = {}
  for _, step in ipairs(op.steps) do
    own[step.key] = own[step.key] or {}
    if step.read then
      check_read(self, op, step, own[step.key])
    else
      table.insert(own[step.key], step.append)
      check_append(self, op, step.append)
    end
  end
end

-- ---- the order ----

local function is_earlier(a, b)
  if a.time ~= b.time then return a.time < b.time end
  return a.begins ~= nil and b.begins == nil
end

-- An ambiguous write may take effect after its call has ended.
local function add_instants(instants, op)
  if not op.max_age then instants[#instants + 1] = { time = op.began, begins = op } end
  if op.outcome == "ok" then instants[#instants + 1] = { time = op.ended, ends = op } end
end

-- Real time is a chain of instants, which keeps the number of edges linear.
local function add_real_time(graph, instants)
  table.sort(instants, is_earlier)
  for i, instant in ipairs(instants) do
    graph:add(instants[i - 1], instant, "rt")
    graph:add(instant.ends, instant, "rt")
    graph:add(instant, instant.begins, "rt")
  end
end

local function describe_cycle(step)
  local text = ""
  while step do
    if step.node.steps then text = (" -%s-> %s"):format(step.kind, describe(step.node)) .. text end
    step = step.previous
  end
  return text
end

-- Even a run that did not count has seen the lists as they were at one instant, however long ago.
local function check_discarded(self, op)
  for _, steps in ipairs(op.discarded or {}) do
    check_steps(self, setmetatable({ kind = "a discarded run of " .. op.kind, steps = steps,
      is_discarded = true }, { __index = op }))
  end
end

local function check_applied(self, ops)
  local instants = {}
  for _, op in ipairs(ops) do
    check_discarded(self, op)
    if op.outcome == "ok" or self.is_applied[op] then
      check_steps(self, op)
      add_instants(instants, op)
    end
  end
  add_real_time(self.graph, instants)
  self.graph:each_cycle(function(name, step) self.report(name, describe_cycle(step)) end)
end

--- A check, as in checker.lua.
return function(run, report)
  local self = { report = report, stale_seconds = run.stale_seconds, graph = new_graph(),
    lists = {}, writer = {}, key_of = {}, is_intermediate = {}, is_stored = {}, is_applied = {} }
  for _, op in ipairs(run.ops) do index_appends(self, op) end
  for key, text in pairs(run.final.lists) do add_final_list(self, key, split(text)) end
  check_applied(self, run.ops)
end
