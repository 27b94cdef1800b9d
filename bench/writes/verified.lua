-- Checks what a load of transactions has left in the database.

---@class bench.Invariants Queries that select one number each.
---@field count string how many transactions have been applied
---@field violations? string how many of the load's rules are broken

--- Wraps a `take_sample` of loads.lua. The result raises an error unless each acknowledged
--- transaction was applied once, and no rule is broken.
---@param take_sample function
---@param invariants bench.Invariants
---@return function
return function(take_sample, invariants)
  return function(cluster, load, seconds)
    local before = cluster.query(invariants.count)
    local sample = take_sample(cluster, load, seconds)
    local excess = cluster.query(invariants.count) - before - sample.acknowledged
    assert(excess >= 0 and excess <= sample.errors, "transactions were lost or repeated")
    assert(not invariants.violations or cluster.query(invariants.violations) == 0,
      "the sums differ")
    return sample
  end
end
