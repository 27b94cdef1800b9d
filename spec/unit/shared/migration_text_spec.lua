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
  { "-- Up\nA;\n-- Down-remove it\nB", false, "seems to undo" },
  { "-- Users of the shop (up)\nA;\n-- Users of the shop (down)\nB", false, "seems to undo" },
  { "A;\n-- Down-payments too\nB;\n-- Download: new\nC", "A;\nB;\nC" },
  -- comments that are none of these
  { "A;\n-- no rollback", "A" },
  { "-- Up\nA;\n-- Rollback is below\n-- Down\nB", "A" },
  { "-- undo_log is new\nA;\n-- Step 2: count down the days\nB", "A;\nB" },
  { "A a, -- down votes\nb; B", "A a, -- down votes\nb;\nB" },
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
      assert.equal(wanted or nil, statements and table.concat(statements.texts, ";\n"), text)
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

  it("never has a down section that runs, however its marker is written", function()
    for _, marker in ipairs { "%s", "%s Migration", "Migration %s", "migrate:%s", "migrate %s",
      "+goose %s", "goose %s", "@%s", "rambler %s", "!%s", "BEGIN %s", "Step 2: %s", "%s script",
      "%s-migration", "[%s]", "=== %s", "%sMigration", "Migrate%s", "%s_users" } do
      for _, rest in ipairs { "", ": notes", " - notes", " (notes)", " the notes", " ==" } do
        for _, form in ipairs { "\n-- %s\n", "\n--%s\r\n", " -- %s\n", "\n/* %s */ ",
          "\n/*\n * %s\n */\n" } do
          for _, word in ipairs { "Down", "DOWN", "Rollback", "Roll back", "Undo", "Downgrade" } do
            local function comment(which) return form:format(marker:format(which) .. rest) end
            local text = comment "Up" .. "A;" .. comment(word) .. "B;"
            local statements, err = read(text)
            assert(err or table.concat(statements.texts, ";") == "A", text)
          end
        end
      end
    end
  end)

  it("tells the line of each statement, and of a refusal", function()
    local text = "-- A;\r\nBEGIN;;\nA\n'\n'; B;\n-- migrate:down\nX;\n-- migrate:up\n/*\n*/ C; END"
    assert.same({ 3, 5, 10 }, read(text).lines)
    assert.equal(2, select(3, read "A;\nVACUUM"))
    assert.equal(3, select(3, read "A;\n\n-- Down: all\nB"))
  end)
end)
