--- The one setting for the size of a spec. SCALE multiplies the number of rows, rounds, seeds and
-- seconds that a spec uses. The default of 1 is the size in the merge gate, and SCALE=0 runs one
-- case of each generator, which repeats a failure together with SEED.
local random = require "spec.support.random"

local scale = {}

scale.FACTOR = tonumber(os.getenv "SCALE" or 1)
assert(scale.FACTOR and scale.FACTOR >= 0, "SCALE must be a number, such as 10 or 0.5")

--- Returns a default size multiplied by SCALE, as a whole number of at least 1.
function scale.count(default)
  return math.max(1, math.floor(default * scale.FACTOR + 0.5))
end

local generator = random(tonumber(os.getenv "SEED" or 1))

--- Returns elements of a list, in their order. SEED selects them, and each call selects others.
-- @tparam table list
-- @tparam number share of the list at the default size, such as 1 / 4
function scale.sample(list, share)
  local chosen, wanted = {}, scale.count(share * #list)
  for i, element in ipairs(list) do
    if generator:upto(#list - i + 1) <= wanted - #chosen then chosen[#chosen + 1] = element end
  end
  return chosen
end

return scale
