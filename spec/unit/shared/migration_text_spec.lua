-- Which statements of a migration's text are to run.

local checksum = require "dqlite.shared.migration_text".checksum
local read = require "dqlite.shared.migration_text".read

-- What each text comes to; false: it is refused. Of files with two parts, only A is to run.
local CASES = {
  { "", "" },
  { " \n-- nothing to do\n/* here */;", "" },
  -- parts
  { "-- migrate:up\nA;\n-- migrate:down\nB;", "A" },
  { "-- migrate:up transaction:false\r\nA\r\n-- migrate:down transaction:false\r\nB", "A" },
  { "\239\187\191--migrate:up\nA;\n--migrate:down drops it\nB", "A" },
  { "-- MIGRATE: UP\nA;\n  -- MIGRATE: DOWN\nB", "A" },
  { "-- migrate:down\nB;\n-- migrate:up\nA;", "A" },
  { "-- migrate:up\nA\n-- migrate:down\nB;\n-- clean up\nB\n-- migrate:up\nC", "A;\nC" },
  { "-- +goose Up\n-- +goose StatementBegin\nA;\n-- +goose StatementEnd\n-- +goose Down\nB", "A" },
  { "-- +migrate Up notransaction\nA;\n-- +migrate Down notransaction\nB", "A" },
  { "-- rambler up\nA;\n-- rambler down\nB", "A" },
  { "------\n-- Up\n------\nA;\n------\n-- Down\n------\nB", "A" },
  { "-- Up Migration\nA;\n-- Down Migration\nB", "A" },
  { "-- !Ups\nA;\n-- !Downs\nB", "A" },
  { "A;\n-- //@UNDO\nB", false, "'-- //@UNDO' seems to undo the migration" },
  { "A;\n-- migrate:down\nB", false, "'-- migrate:down' seems to undo" },
  { "/* migrate:up */\nA;\n/* migrate:down */\nB", "A" },
  { "-- migrate\nA;\n-- rollback\nB", false, "'-- rollback' seems to undo" },
  { "-- Up script\nA;\n-- Down script\nB", "A" },
  { "A;\n---- create above / drop below ----\nB", false, "drop below ----' seems to undo" },
  { "-- Thumbs up\nA;\n-- Thumbs down\nB", false, "'-- Thumbs down' seems to undo" },
  { "-- +other Up\nA;\n-- +other Down\nB", false, "'-- +other Down' seems to undo" },
  { "-- up\nA;\n-- undo\nB", false, "'-- undo' seems to undo" },
  { "-- migrate:up\nA;\n-- scale down\nB;\n-- migrate:down\nC", false, "'-- scale down' seems" },
  { "-- migrate:up\nA;\n-- migrate:down\nB;\n-- up\nB;\n-- scale down\nB", "A" },
  { "-- Up\nA;\n-- Down: drop it\nB", false, "remove those statements" },
  { "-- Up Migration\nA;\n-- Down Migration -- undo it\nB", false, "seems to undo" },
  { "-- Up\nA;\n-- Down-payments too\nB;\n-- Download: new\nC", "A;\nB;\nC" },
  -- comments that are none of these
  { "A;\n-- no rollback", "A" },
  { "A;\n/* down\nthe road */ B;\n/* down */ C", "A;\nB;\nC" },
  { "A 'it''s\n-- migrate:down\n'", "A 'it''s\n-- migrate:down\n'" },
  { 'A "\n-- down\n"', 'A "\n-- down\n"' },
  { "A [\n-- down\n]", "A [\n-- down\n]" },
  { "A /*\n-- migrate:down\n*/;", "A" },
  { "A (a, -- up\n-- down\nb); -- down", "A (a, -- up\n-- down\nb)" },
  { "-- clean up\nA;\n-- slow down the rest\nB;\n-- Note: down payments\nC", "A;\nB;\nC" },
  -- transactions
  { "BEGIN IMMEDIATE; A; END TRANSACTION; A", "A;\nA" },
  { "SAVEPOINT a; ROLLBACK TO a; RELEASE a", "SAVEPOINT a;\nROLLBACK TO a;\nRELEASE a" },
  { "BEGIN; A; ROLLBACK", false, "ROLLBACK cannot run in a migration" },
  { "A; VACUUM", false, "VACUUM cannot run in a migration" },
}

describe("the text of a migration", function()
  it("comes to the statements that lead to the next version", function()
    for _, case in ipairs(CASES) do
      local text, wanted, reason = case[1], case[2], case[3]
      local statements, err = read(text)
      assert.equal(wanted or nil, statements, text)
      if reason then assert.matches(reason, err.message, 1, true) end
    end
  end)

  it("has a checksum that ignores only comments, white space and down sections", function()
    local TEXT = [[UPDATE "a b" SET c = 'd  e', f = 1.5e+3 - x'0A' WHERE [g]>=.5; END]]
    local STORED = "2242b1930e5afe2d" -- databases keep these, so it must never change
    for _, text in ipairs {
      TEXT, "\239\187\191" .. TEXT .. ";;\r\n", "-- Thumbs down\n" .. TEXT,
      "-- migrate:up\n" .. TEXT .. "\n-- migrate:down\nB",
      [[UPDATE"a b"SET/**/c='d  e',f=1.5e+3-x'0A' -- it's
        WHERE[g] >= .5 ;END]],
    } do
      assert.equal(STORED, checksum(text), text)
    end
    for old, new in pairs { ["a b"] = "ab", ["d  e"] = "d e", ["T c"] = "Tc", [";"] = "",
      ["'d"] = "'/**/d", c = "C", END = "-- END" } do
      assert.not_equal(STORED, checksum((TEXT:gsub(old, new))), old)
    end
  end)

  it("tells whether foreign keys must be off", function()
    for text, wanted in pairs {
      ["A; DROP TABLE a"] = true, ["PRAGMA foreign_keys = OFF; A"] = true,
      ["DELETE FROM a"] = false, ["-- up\nA;\n-- down\nDROP TABLE a"] = false,
    } do
      assert.equal(wanted, select(2, read(text)), text)
    end
  end)
end)
