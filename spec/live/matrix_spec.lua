-- Every class of statement, through every route, in and outside a transaction, must give the
-- results and leave the data that plain SQLite does, or be in spec/support/matrix/refusals.lua.
-- SCALE is the number of combinations of a call and an option for each, and SEED selects them.
-- Tags: #concurrent
local cells = require "spec.support.matrix.cells"
local eventually = require "spec.support.eventually"
local live = require "spec.support.live"
local random = require "spec.support.random"
local routes = require "spec.live.matrix_routes"
local scale = require "spec.support.scale"
local server_features = require "dqlite.client.server_features"
local state_of = require "dqlite.util.class".state_of
local statements = require "spec.support.matrix.statements"

local CELLS, SEED = scale.count(1), tonumber(os.getenv "SEED" or 1)

-- Returns the cell without an option whose call is `fetch`, or else `execute`.
local function usual_cell(list)
  local by_call = {}
  for _, cell in ipairs(list) do by_call[cell.call.name] = by_call[cell.call.name] or cell end
  return by_call.fetch or by_call.execute
end

-- The routes that share connections, commits or results always get a cell without an option.
local function sample(route, group)
  local chosen, generator = {}, random(SEED + #route.name * 1000 + #group)
  for _, statement in ipairs(group) do
    for _, context in ipairs(route.contexts) do
      local list = cells.of(statement, route, context)
      if route == routes.SATURATED or route.options then
        chosen[#chosen + 1] = table.remove(list, 1)
      elseif context.mode == "optimistic" then
        chosen[#chosen + 1] = usual_cell(list)
      end
      for _ = 1, math.min(CELLS, #list) do
        chosen[#chosen + 1] = table.remove(list, generator:upto(#list))
      end
    end
  end
  return chosen
end

-- Neither a cache nor SQLite's copy of the schema notices a reset at once. A pool is kept after a
-- change to a connection, which its later users must not see.
local function needs_new_target(cell, has_changed)
  if cell.route.is_unreachable then return false end
  return cell.class == "connection change" and not cell.route.pooled
    or has_changed and (cell.route.options or cell.class == "schema change")
end

live.each("the matrix", function(server)
  local observer, target
  local opened = {}

  local function own(object)
    opened[#opened + 1] = object
    return object
  end

  local function close()
    for _, object in ipairs(opened) do object:close(0) end
    opened, target = {}, nil
  end

  before_each(function()
    observer = server:connect()
    cells.reset(observer)
  end)
  after_each(close)

  local function check(cell)
    local route = cell.route
    target = target or route.open(server, own)
    local difference, has_changed = cells.check(cell, target, observer)
    if difference or needs_new_target(cell, has_changed) then close() end
    if has_changed then cells.reset(observer) end
    return difference and cells.name(cell) .. ": " .. difference
  end

  for _, route in ipairs(routes.all) do
    for _, group in ipairs(statements.CLASSES) do
      it(("runs a %s through %s as SQLite does"):format(group.class, route.name), function()
        local differences = {}
        for _, cell in ipairs(sample(route, group)) do
          differences[#differences + 1] = check(cell)
        end
        assert(#differences == 0, ("SEED=%d\n%s"):format(SEED, table.concat(differences, "\n")))
      end)
    end
  end

  it("really runs optimistic statements without the lock, unless they fail", function()
    local route, expected, found = routes.OPTIMISTIC, {}, {}
    for i = 1, 3 do -- reads and writes
      for _, statement in ipairs(statements.CLASSES[i]) do
        local cell = usual_cell(cells.of(statement, route, route.contexts[1]))
        close()
        assert.is_nil(check(cell))
        found[statement.sql] = routes.lock_free[statement.sql]
        expected[statement.sql] = state_of(observer).core:runs_trials() and not cell.has_failed
      end
    end
    assert.same(expected, found)
  end)

  -- A slow response keeps a statement from being multiplexed again, hence the new pools.
  it("really multiplexes and batches the statements of a saturated pool", function()
    local route, texts = routes.SATURATED, { read = routes.multiplexed }
    if server_features.group_commit(state_of(observer)) then texts.write = routes.batched end
    for _, group in ipairs(statements.CLASSES) do
      for _, statement in ipairs(texts[group.class] and group or {}) do
        eventually(statement.sql, function()
          close()
          assert.is_nil(check(cells.of(statement, route, route.contexts[1])[1]))
          return texts[group.class][statement.sql] or statement.sql:find "OR FAIL"
        end)
      end
    end
  end)
end)
