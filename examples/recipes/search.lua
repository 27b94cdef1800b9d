-- search.lua WORDS: full-text search in an FTS5 table (https://www.sqlite.org/fts5.html), which is
-- replicated like any other. A query can have up to 1024 words.
local db = require "db"

db:execute [[
  CREATE VIRTUAL TABLE IF NOT EXISTS articles USING fts5 (title, body, tokenize = porter)]]
db:executemany("REPLACE INTO articles (rowid, title, body) VALUES (?, ?, ?)", {
  { 1, "Bolts", "Tightening a 1/4-inch bolt" },
  { 2, "Screws", "Removing a rusty screw" },
})

local SEARCH = "SELECT title FROM articles WHERE articles MATCH ? ORDER BY rank LIMIT 20"

-- MATCH has a query language of its own, so this quotes each word that the user has typed.
---@param text string
local function search(text)
  local query = text:gsub('[%c"]', " "):gsub("%S+", '"%0"')
  if not query:find "%S" then return {} end
  return db:fetchcol(SEARCH, { query })
end

print(table.concat(search(arg[1] or ""), "\n"))
