--- Dependency graphs of transactions, and their cycles, named as in Adya's "Weak Consistency"
-- (1999). The edges are "ww" (overwritten by), "wr" (read by), "rw" (did not see) and "rt" (ended
-- before). A node is any table.
local Graph = {}
Graph.__index = Graph

-- Each anomaly is a cycle with one edge of the kind `first`, and any number of those in `rest`.
local ANOMALIES = {
  { name = "G0", first = "ww", rest = "ww" },
  { name = "G1c", first = "wr", rest = "ww wr" },
  { name = "G-single", first = "rw", rest = "ww wr" },
  { name = "G2", first = "rw", rest = "ww wr rw" },
}

local RANK = { ww = 1, wr = 2, rw = 3, rt = 4 } -- of parallel edges, only the lowest is kept

--- Adds an edge, unless an end is nil or both are the same.
function Graph:add(from, to, kind)
  if not from or not to or from == to then return end
  local edges = self.edges
  edges[from], edges[to] = edges[from] or {}, edges[to] or {}
  local old = edges[from][to]
  if not old or RANK[kind] < RANK[old] then edges[from][to] = kind end
end

-- ---- strongly connected components: Tarjan's algorithm, without recursion ----

local function enter(search, node)
  search.count = search.count + 1
  search.index[node], search.low[node] = search.count, search.count
  table.insert(search.stack, node)
  table.insert(search.path, node)
end

local function pop_component(search, root)
  local component = {}
  if search.stack[#search.stack] ~= root then table.insert(search.components, component) end
  repeat
    local node = table.remove(search.stack)
    component[node], search.index[node] = true, math.huge
  until node == root
end

local function leave(search)
  local node, low = table.remove(search.path), search.low
  local parent = search.path[#search.path]
  if parent then low[parent] = math.min(low[parent], low[node]) end
  if low[node] == search.index[node] then pop_component(search, node) end
end

local function follow_next_edge(search, edges, kinds)
  local node = search.path[#search.path]
  local to, kind = next(edges[node], search.cursor[node])
  search.cursor[node] = to
  if not to then return leave(search) end
  if not kinds:find(kind) then return end
  if not search.index[to] then return enter(search, to) end
  search.low[node] = math.min(search.low[node], search.index[to])
end

-- Returns the components that have a cycle, as sets of nodes.
local function find_components(edges, kinds)
  local search = { count = 0, index = {}, low = {}, cursor = {}, stack = {}, path = {},
    components = {} }
  for root in pairs(edges) do
    if not search.index[root] then enter(search, root) end
    while search.path[1] do follow_next_edge(search, edges, kinds) end
  end
  return search.components
end

-- ---- cycles ----

-- A breadth-first search. Returns the last step of the path; each has a link to the `previous` one.
local function find_path(edges, component, kinds, first_step, goal)
  local queue, seen = { first_step }, { [first_step.node] = true }
  for _, step in ipairs(queue) do
    if step.node == goal then return step end
    for to, kind in pairs(edges[step.node]) do
      if component[to] and not seen[to] and kinds:find(kind) then
        seen[to], queue[#queue + 1] = true, { node = to, kind = kind, previous = step }
      end
    end
  end
end

local function find_cycle(edges, component, first, rest)
  for from in pairs(component) do
    for to, kind in pairs(edges[from]) do
      local step = kind == first and component[to]
        and find_path(edges, component, rest, { node = to, kind = kind }, from)
      if step then return step end
    end
  end
end

local function classify(edges, component)
  for _, variant in ipairs { { "", "" }, { "-realtime", " rt" } } do
    for _, anomaly in ipairs(ANOMALIES) do
      local step = find_cycle(edges, component, anomaly.first, anomaly.rest .. variant[2])
      if step then return anomaly.name .. variant[1], step end
    end
  end
end

--- Calls fn(name, last_step) for one cycle of each component. A step has a `node`, the `kind` of
-- the edge that leads to it, and the `previous` step.
function Graph:each_cycle(fn)
  local components = find_components(self.edges, "ww wr rw") -- these are much smaller
  if not components[1] then components = find_components(self.edges, "ww wr rw rt") end
  for _, component in ipairs(components) do fn(classify(self.edges, component)) end
end

return function()
  return setmetatable({ edges = {} }, Graph)
end
