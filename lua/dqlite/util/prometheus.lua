--- Writes metrics in the text format of Prometheus.
-- @module dqlite.util.prometheus

local errors = require "dqlite.error"
local numbers = require "dqlite.util.number"

local table, ipairs, pairs, setmetatable, tostring = table, ipairs, pairs, setmetatable, tostring

local prometheus = {}

local Writer = {}
Writer.__index = Writer

local ESCAPES = { ["\\"] = "\\\\", ['"'] = '\\"', ["\n"] = "\\n" }

local function format_label(name, value)
  local text = numbers.tostring(value)
  if errors.to_utf8(text) ~= text then text = errors.visible(text) end
  return ('%s="%s"'):format(name, (text:gsub('[\\"\n]', ESCAPES)))
end

local function format_number(number)
  return numbers.format("%.14g", number)
end

local function add_labels(list, labels, except)
  local own = {}
  for name, value in pairs(labels or {}) do
    if not (except and except[name]) then own[#own + 1] = format_label(name, value) end
  end
  table.sort(own)
  for _, label in ipairs(own) do list[#list + 1] = label end
  return list
end

--- Creates a writer.
-- @tparam[opt] table labels names and values that are added to every sample
function prometheus.writer(labels)
  for name in pairs(labels or {}) do
    if not tostring(name):find "^[%a_][%w_]*$" then
      errors.misuse "a label name may contain only letters, digits and underscores"
    end
  end
  return setmetatable({ labels = labels, lines = {}, described = {} }, Writer)
end

local function describe(self, name, kind, help)
  if self.described[name] then return end
  self.described[name] = true
  self.lines[#self.lines + 1] = ("# HELP %s %s\n# TYPE %s %s\n"):format(name, help, name, kind)
end

local function add_sample(self, name, text, labels)
  local list = table.concat(add_labels(add_labels({}, self.labels, labels), labels), ",")
  self.lines[#self.lines + 1] = ("%s%s %s\n"):format(name, list ~= "" and "{" .. list .. "}" or "",
    text)
end

--- Adds a sample. Samples with the same name must be added consecutively.
-- @tparam string name a counter if it ends with "_total", otherwise a gauge
-- @tparam string help
-- @tparam number|boolean|nil value nil adds nothing
-- @tparam[opt] table labels additional labels for this sample
function Writer:add(name, help, value, labels)
  if value == nil then return end
  describe(self, name, name:find "_total$" and "counter" or "gauge", help)
  add_sample(self, name, format_number(value == true and 1 or value or 0), labels)
end

--- Adds a histogram.
-- @tparam string name
-- @tparam string help
-- @tparam table histogram `count`, `sum`, and `buckets` with `le` and a cumulative `count`
function Writer:add_histogram(name, help, histogram)
  describe(self, name, "histogram", help)
  for _, bucket in ipairs(histogram.buckets) do
    add_sample(self, name .. "_bucket", format_number(bucket.count),
      { le = format_number(bucket.le) })
  end
  add_sample(self, name .. "_bucket", format_number(histogram.count), { le = "+Inf" })
  add_sample(self, name .. "_sum", numbers.format("%.9f", histogram.sum))
  add_sample(self, name .. "_count", format_number(histogram.count))
end

--- Returns all metrics added so far, in Prometheus text format.
function Writer:finish()
  return table.concat(self.lines)
end

return prometheus
