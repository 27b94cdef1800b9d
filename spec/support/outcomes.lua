--- Takes the results of `pipeline`. Returns the outcome of each statement, even if some have
-- failed, or nil and the error if none was sent. Raises unless the call fails if one of them does.
return function(results, err)
  if not (results or err.results) then return nil, err end
  local outcomes, has_failed = results or err.results, false
  for _, outcome in ipairs(outcomes) do has_failed = has_failed or outcome.error ~= nil end
  assert(has_failed == (results == nil), "the pipeline's result contradicts its statements")
  assert(results or outcomes[err.index].error.message == err.message, "the index is wrong")
  return outcomes
end
