--- Extracts the statements to run from the text of a migration.
--
-- Files written for other tools may also contain a down migration, after a marker comment such as
-- `-- migrate:down`, `-- +goose Down` or `/* Down */`. The part to run follows the matching "up"
-- marker. A marker must be on its own line, outside parentheses.
-- @module dqlite.shared.migration_text

local core = require "dqlite.core"
local errors = require "dqlite.error"
local sql = require "dqlite.client.statement_info"

local table, ipairs, next = table, ipairs, next

local migration_text = {}

local refuse = errors.refuse

-- ---- removing the "down" (undo) sections of a migration file ----

-- The markers that divide a file. Each pattern captures "up" or "down".
local MARKERS = {
  "^migrate: ?(%a+)", -- dbmate
  "^%+goose (%a+)",
  "^%+migrate (%a+)", -- sql-migrate
  "^rambler (%a+)$",
  "^!(%a+)s$", -- Play evolutions
  "^(%a+) migration$", -- node-pg-migrate
  "^(%a+) script$",
  "^(%a+)$", -- node-sqlite
}

local UNDO_WORDS = { down = true, downs = true, undo = true, rollback = true, revert = true }
local NOUNS = { [""] = true, migration = true, script = true, section = true, sql = true }
local TERN = "create above / drop below" -- the "down" marker of the migration tool tern

-- True if a comment may be the down marker of some other tool. To avoid matching prose, the word
-- may be followed only by one of NOUNS, unless the comment has the punctuation of a directive.
local function resembles_down(comment)
  if comment:find(TERN, 1, true) then return true end
  local tool, word, rest = comment:lower():match "^%W*(%w*)%W*(%w*)(.*)$"
  if UNDO_WORDS[tool] then word, rest = tool, word .. rest end
  return UNDO_WORDS[word]
    and (NOUNS[rest:match "^%W*(%a*)%W*$"] or comment:find "^[-/*]+%s*%a*[+:@!]%a")
end

-- If a comment marks a section, returns "up" or "down", and the entry of MARKERS if it has one.
-- `is_open` is true after an up marker, where "Down: drop the table" is suspicious, too.
local function read_marker(comment, is_open)
  local words = comment:lower():gsub("[-/*=%s]+", " "):match "^ (.-) ?$"
  for _, style in ipairs(MARKERS) do
    local direction = words:match(style)
    if direction == "up" or direction == "down" then return direction, style end
  end
  local is_variant = is_open and NOUNS[comment:lower():match "^%W*down ?(%a*) ?[:(]"
    or comment:lower():match "^%W*down ?(%a*) %-"]
  return (is_variant or resembles_down(comment)) and "down"
end

local DEPTHS = { ["("] = 1, [")"] = -1 }

-- True if the token from `first` to `last` is alone on one line. The one before ends at `previous`.
local function is_whole_line(text, previous, first, last)
  return text:sub(previous + 1, first - 1):find "\n" and not text:sub(first, last):find "\n"
    and text:match("^[ \t\r]*([^\n]?)", last + 1) == ""
end

-- Returns the comments that mark up and down sections, and the set of styles that have an "up"
-- marker. The text must begin with a line feed.
local function find_markers(text)
  local markers, has_up, previous, depth = {}, {}, 0, 0
  for kind, value, begin, last in core.tokens(text, true) do
    if kind == "comment" and depth == 0 and is_whole_line(text, previous, begin, last) then
      local comment = value:match "[^\r]*"
      local direction, style = read_marker(comment, next(has_up) ~= nil)
      if direction then
        markers[#markers + 1] = { at = begin, direction = direction, style = style, text = comment }
      end
      if direction == "up" then has_up[style] = true end
    end
    depth, previous = depth + (DEPTHS[kind] or 0), last
  end
  return markers, has_up
end

-- Returns the text without its down sections. The second result is a comment that looks like a down
-- marker but divides nothing, if statements follow one.
local function remove_down_sections(text)
  text = "\n" .. text
  local kept, from, doubtful = {}, 1, nil
  local skipping = nil -- the style of the down section that is being skipped
  local markers, has_up = find_markers(text)
  for _, marker in ipairs(markers) do
    if skipping then
      if marker.direction == "up" and marker.style == skipping then
        from, skipping = marker.at, nil
      end
    elseif marker.direction == "down" and has_up[marker.style] then
      kept[#kept + 1], skipping = text:sub(from, marker.at - 1), marker.style
    elseif marker.direction == "down" and core.scan(text, marker.at).kind ~= "empty" then
      doubtful = doubtful or marker.text
    end
  end
  if not skipping then kept[#kept + 1] = text:sub(from) end
  return table.concat(kept, ";\n"), doubtful
end

-- ---- the statements ----

--- Returns the checksum of a migration. It ignores comments, white space and down sections.
-- @tparam string text
-- @treturn string
function migration_text.checksum(text)
  return core.sql_checksum((remove_down_sections(text)))
end

--- Returns the statements to run in a migration's transaction, without BEGIN and COMMIT.
-- @tparam string text
-- @treturn string|nil the statements; empty if there are none
-- @treturn boolean|table whether foreign keys must be off; or the error
function migration_text.read(text)
  local up, doubtful = remove_down_sections(text)
  if doubtful then
    return refuse("what follows the comment '%s' seems to undo the migration. If it does, remove"
      .. " those statements; otherwise, reword the comment", errors.visible(doubtful))
  end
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
