--- Prints `RETRY file:line: cause: error` on a line of its own.
-- @tparam function fn what is retried
-- @tparam string cause what was detected
-- @param err only its first line is printed
return function(fn, cause, err)
  local where = debug.getinfo(fn, "S")
  local message = tostring(type(err) == "table" and err.message or err):match "[^\n]*"
  io.write(("\nRETRY %s:%d: %s: %s\n"):format(where.short_src, where.linedefined, cause, message))
  io.flush()
end
