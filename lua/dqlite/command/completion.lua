--- Tab completion of SQL keywords and table names at the prompt.
-- @module dqlite.command.completion

local core = require "dqlite.core"
local errors = require "dqlite.error"

local ipairs = ipairs

local function words(text)
  local list, set = {}, {}
  for word in text:gmatch "%S+" do list[#list + 1], set[word] = word, true end
  return list, set
end

local KEYWORDS, IS_KEYWORD = words [[
  ABORT ADD AFTER ALL ALTER ANALYZE AND AS ASC AUTOINCREMENT BEFORE BEGIN BETWEEN BLOB BY CASCADE
  CASE CAST CHECK COLLATE COLUMN COMMIT CONFLICT CONSTRAINT CREATE CROSS CURRENT_DATE CURRENT_TIME
  CURRENT_TIMESTAMP DEFAULT DEFERRABLE DEFERRED DELETE DESC DISTINCT DO DROP EACH ELSE END ESCAPE
  EXCEPT EXCLUSIVE EXISTS EXPLAIN FILTER FOR FOREIGN FROM FULL GENERATED GLOB GROUP HAVING IF
  IGNORE IMMEDIATE IN INDEX INNER INSERT INSTEAD INTEGER INTERSECT INTO IS JOIN KEY LEFT LIKE LIMIT
  MATCH NATURAL NOT NOTHING NULL OF OFFSET ON OR ORDER OUTER OVER PARTITION PLAN PRAGMA PRIMARY
  QUERY REAL RECURSIVE REFERENCES REINDEX RELEASE RENAME REPLACE RESTRICT RETURNING RIGHT ROLLBACK
  ROW ROWID SAVEPOINT SELECT SET STRICT TABLE TEMPORARY TEXT THEN TO TRANSACTION TRIGGER UNION
  UNIQUE UPDATE USING VACUUM VALUES VIEW VIRTUAL WHEN WHERE WINDOW WITH WITHOUT]]

local _, PRECEDES_TABLE = words "FROM INTO JOIN REFERENCES TABLE UPDATE VIEW"

local completion = {}

--- Returns the entries of `list` that start with `word`, ignoring case. The editor would print
-- those with control characters as they are, so they are left out.
function completion.matching(word, list)
  local found = {}
  for _, each in ipairs(list) do
    local is_match = each:sub(1, #word):lower() == word:lower()
    if is_match and errors.escaped(each) == each then found[#found + 1] = each end
  end
  return found
end

local function quote(name, is_opened)
  local is_plain = name:find "^[%a_\128-\255][%w_\128-\255]*$" and not IS_KEYWORD[name:upper()]
  if is_plain and not is_opened then return name end
  return (is_opened and "" or '"') .. name:gsub('"', '""') .. '"'
end

--- Completes a word of a statement. Keywords follow the case of the word.
-- @tparam string word
-- @tparam string before the text of the statement before the word
-- @tparam function list_tables returns the table names
-- @treturn {string,...}
function completion.sql(word, before, list_tables)
  local is_quoted = before:sub(-1) == '"'
  local previous = ""
  for kind, value in core.tokens(before) do previous = kind == "word" and value or "" end
  local wants_table = is_quoted or PRECEDES_TABLE[previous:upper()]
  if word == "" and not wants_table then return {} end
  local found = before:find "%S" and completion.matching(word, list_tables()) or {}
  for i, name in ipairs(found) do found[i] = quote(name, is_quoted) end
  if is_quoted or wants_table and (found[1] or word == "") then return found end
  for _, keyword in ipairs(completion.matching(word, KEYWORDS)) do
    found[#found + 1] = word:find "%u" and word .. keyword:sub(#word + 1) or keyword:lower()
  end
  return found
end

return completion
