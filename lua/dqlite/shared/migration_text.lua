--- Extracts the statements to run from the text of a migration.
--
-- Files written for other tools may also contain a down migration, after a marker comment such as
-- `-- migrate:down`, `-- +goose Down` or `/* Down */`. The part to run follows the matching "up"
-- marker. A marker must be on its own line, outside parentheses.
-- @module dqlite.shared.migration_text

local core = require "dqlite.core"
local errors = require "dqlite.error"
local sql = require "dqlite.client.statement_info"

local table, ipairs = table, ipairs

local migration_text = {}

local refuse = errors.refuse

-- ---- removing the "down" (undo) sections of a migration file ----

local DIRECTIONS = {
  up = "up", ups = "up",
  down = "down", downs = "down", undo = "down", rollback = "down", revert = "down",
}
-- The words that may follow "up" or "down" in a marker.
local NOUNS = { [""] = true, migration = true, script = true, section = true, sql = true }
local TERN = "create above / drop below" -- the "down" marker of the migration tool tern

-- If the SQL comment marks an up or down section, returns "up" or "down" and the tool name before
-- it, such as "goose". To avoid matching prose, the direction may be followed only by one of NOUNS,
-- unless the comment has directive punctuation, as in "+goose Down" or "migrate:down".
local function read_marker(comment)
  if comment:find(TERN, 1, true) then return "down", "tern" end
  local tool, direction, rest = comment:lower():match "^%W*(%w*)%W*(%w*)(.*)$"
  if DIRECTIONS[tool] then tool, direction, rest = "", tool, direction .. rest end
  local is_short = NOUNS[rest:match "^%W*(%a*)%W*$"]
  if is_short or comment:find "^[-/*]+%s*%a*[+:@!]%a" then return DIRECTIONS[direction], tool end
end

local DEPTHS = { ["("] = 1, [")"] = -1 }

-- True if the token from `first` to `last` is alone on one line. The one before ends at `previous`.
local function is_whole_line(text, previous, first, last)
  return text:sub(previous + 1, first - 1):find "\n" and not text:sub(first, last):find "\n"
    and text:match("^[ \t\r]*([^\n]?)", last + 1) == ""
end

-- Returns the comments that mark up and down sections, and the set of tool names that have an "up"
-- marker. The text must begin with a line feed.
local function find_markers(text)
  local markers, has_up, previous, depth = {}, {}, 0, 0
  for kind, value, begin, last in core.tokens(text, true) do
    if kind == "comment" and depth == 0 and is_whole_line(text, previous, begin, last) then
      local comment = value:match "[^\r]*"
      local direction, tool = read_marker(comment)
      if direction then
        markers[#markers + 1] = { at = begin, direction = direction, tool = tool, text = comment }
      end
      if direction == "up" then has_up[tool] = true end
    end
    depth, previous = depth + (DEPTHS[kind] or 0), last
  end
  return markers, has_up
end

-- Returns the text without its down sections.
local function remove_down_sections(text)
  text = "\n" .. text
  local kept, from, skipping = {}, 1, nil -- the tool whose down section is being skipped
  local markers, has_up = find_markers(text)
  for _, marker in ipairs(markers) do
    local is_alone = marker.direction == "down" and not has_up[marker.tool]
    if is_alone and core.scan(text, marker.at).kind ~= "empty" then
      return refuse("what follows the comment '%s' seems to undo the migration: remove it, or"
        .. " change the comment", errors.visible(marker.text))
    elseif marker.direction == "down" and not skipping then
      kept[#kept + 1], skipping = text:sub(from, marker.at - 1), marker.tool
    elseif marker.direction == "up" and marker.tool == skipping then
      from, skipping = marker.at, nil
    end
  end
  if not skipping then kept[#kept + 1] = text:sub(from) end
  return table.concat(kept, ";\n")
end

-- ---- the statements ----

--- Returns the statements to run in a migration's transaction, without BEGIN and COMMIT.
-- @tparam string text
-- @treturn string|nil the statements; empty if there are none
-- @treturn boolean|table whether foreign keys must be off; or the error
function migration_text.read(text)
  local up, err = remove_down_sections(text)
  if not up then return nil, err end
  local kept, needs_no_keys = {}, false
  for _, info in ipairs(sql.split(up)) do
    if info.kind == "rollback" or info.verb == "VACUUM" then
      return refuse("%s cannot run in a migration, which is already a transaction: remove it",
        info.verb)
    end
    if info.kind ~= "begin" and info.kind ~= "commit" then kept[#kept + 1] = info.text end
    needs_no_keys = needs_no_keys or info.disables_foreign_keys or info.drops_table
  end
  return table.concat(kept, ";\n"), needs_no_keys
end

return migration_text
