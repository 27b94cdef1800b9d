--- The one list of the calls that send a text: the methods of a connection, and those of a prepared
-- statement. Specs that promise something of "every path" go through it.
--
--    paths.each(function(path) assert(path.run(conn, "SELECT ?", 1)) end, "rows")
--
-- A path has these fields. `name`. `method`: of the connection or the statement. `prepared`: it
-- prepares the text first. `rows`: it is for statements that return rows. `many`: it is for
-- statements that write. `params`: it takes parameters. `run(conn, text, ...)` returns one result,
-- or nil and the error.
local paths = {}

-- `text_only`: prepared statements do not have this method.
local METHODS = {
  { "execute" },
  { "fetch", rows = true },
  { "fetchall", rows = true },
  { "fetchone", rows = true },
  { "fetchval", rows = true },
  { "fetchcol", rows = true },
  { "query", rows = true },
  { "rows", rows = true },
  { "executemany", many = true },
  { "pipeline", text_only = true },
  { "script", text_only = true },
}

local function all_rows(target, ...)
  local list = {}
  local ok, err = pcall(function(...)
    for row in target:rows(...) do list[#list + 1] = row end
  end, ...)
  if ok then return list end
  return nil, err
end

local function first_result(results, err)
  if not results then return nil, err end
  return results[1]
end

--- Calls a method of a connection, a pool or a statement, and returns one result, or nil and the
-- error. That is a list for `rows`, and the first result for `pipeline` and `atomic`.
function paths.call(target, method, ...)
  if method == "rows" then return all_rows(target, ...) end
  if method == "pipeline" or method == "atomic" then
    return first_result(target[method](target, ...))
  end
  return target[method](target, ...)
end

local function without_first(_, ...)
  return ...
end

local function arguments_of_connection(method, text, ...)
  local is_table, n = type((...)) == "table", select("#", ...)
  if method == "executemany" then return text, { is_table and ... or { n = n, ... } } end
  if method == "pipeline" then
    return { is_table and { text, params = ... } or { text, n = n, ... } }
  end
  if method == "script" then return text end
  return text, ...
end

--- Returns the arguments with which the method of a path runs a text with these parameters.
function paths.arguments(path, text, ...)
  if path.prepared then return without_first(arguments_of_connection(path.method, text, ...)) end
  return arguments_of_connection(path.method, text, ...)
end

local function run(path, conn, text, ...)
  if not path.prepared then
    return paths.call(conn, path.method, paths.arguments(path, text, ...))
  end
  local statement, err = conn:prepare(text)
  if not statement then return nil, err end
  local answer, failed = paths.call(statement, path.method, paths.arguments(path, text, ...))
  statement:close()
  return answer, failed
end

local function new(entry, prepared)
  local method = entry[1]
  local path = {
    name = prepared and "statement:" .. method or method,
    method = method,
    prepared = prepared,
    rows = entry.rows,
    many = entry.many,
    params = method ~= "script",
  }
  function path.run(...) return run(path, ...) end
  return path
end

paths.all = {}
for _, entry in ipairs(METHODS) do paths.all[#paths.all + 1] = new(entry, false) end
for _, entry in ipairs(METHODS) do
  if not entry.text_only then paths.all[#paths.all + 1] = new(entry, true) end
end

--- Calls fn(path) for all paths, or for those with a certain field.
function paths.each(fn, field)
  for _, path in ipairs(paths.all) do
    if not field or path[field] then fn(path) end
  end
end

return paths
