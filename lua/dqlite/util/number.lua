--- Formats numbers with a decimal point, whichever locale the program has set.
-- @module dqlite.util.number

local tostring, type = tostring, type

local number = {}

local function with_point(text)
  return (text:gsub("(%d)[^%de+-]+(%d)", "%1.%2"))
end

--- Formats a number.
-- @tparam string form a single conversion of string.format, such as "%.1f"
-- @tparam number value
-- @treturn string
function number.format(form, value)
  return with_point(form:format(value))
end

--- Like tostring, for a value of any type.
function number.tostring(value)
  return type(value) == "number" and with_point(tostring(value)) or tostring(value)
end

return number
