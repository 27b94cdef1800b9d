--- The data that write_samples.lua stores and stored_data.lua expects. The last release loads this
-- file too, so it must use only what both versions have.
local dqlite = require "dqlite"

local samples = {
  BATCHES = { "in the snapshot", "in the log" },
  ORDERS_PER_BATCH = 100,
  TTL_SECONDS = 1000000,
  FLAGS = 0xffffffff,
}

--- The values that dictionaries and `once` keep, by name.
samples.VALUES = {
  smallest = math.mininteger,
  largest = math.maxinteger,
  zero = 0,
  fraction = 0.1,
  whole_float = 3.0,
  infinity = math.huge,
  text = "Grüße, 世界",
  digits = "007",
  empty = "",
  long = ("overflows a page "):rep(5000),
  yes = true,
  no = false,
}

samples.BYTES = "\0\1\254\255\0"

--- The columns of a row with every type: the declaration, the parameter, and the expected result if
-- that is another value.
samples.COLUMNS = {
  { "smallest", math.mininteger },
  { "largest", math.maxinteger },
  { "fraction", 0.1 },
  { "whole_float", 3.0 },
  { "words", samples.VALUES.text },
  { "long", samples.VALUES.long },
  { "bytes", dqlite.blob(samples.BYTES), samples.BYTES },
  { "absent", dqlite.null },
  { "yes BOOLEAN", true },
  { "no BOOLEAN", false },
  { "moment DATETIME", "2024-02-29 12:34:56" },
}

local function inserting(name)
  return function(conn) return conn:execute("INSERT INTO runs VALUES (?)", { name }) end
end

--- Returns a new list of migrations. Each adds a row to `runs`, so a second run would show.
function samples.migration_list()
  return {
    "CREATE TABLE runs (name); /* a comment */ INSERT INTO runs VALUES ('first  one')",
    "INSERT INTO runs VALUES ('second')",
    { name = "third", inserting "third" },
    { name = "fourth", inserting "fourth" },
  }
end

--- Migration files with the same effect. A checksum ignores comments, spaces and down sections.
samples.MIGRATION_FILES = {
  ["001_runs.sql"] = "-- a comment\nCREATE TABLE runs (name);\n"
    .. "INSERT  INTO runs\n\tVALUES ('first  one');\n",
  ["002_second.sql"] = "-- migrate:up\nINSERT INTO runs VALUES ('second');\n"
    .. "-- migrate:down\nDELETE FROM runs;\n",
  ["010_rest.sql"] = "INSERT INTO runs VALUES ('third'), ('fourth')",
}

return samples
