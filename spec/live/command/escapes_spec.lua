-- No command prints the control characters in a name from a database or a directory. Needs no
-- DQLITE_SERVERS.
local cluster = require "spec.support.cluster"
local operator = require "spec.live.command.operator"
local scratch = require "spec.support.scratch"

-- An escape sequence, the same in one character, a line feed, and a reversal of the direction
local NAME = "a\27[31m\194\155\nFORGED\226\128\174z"

local SCHEMA = ([[
CREATE TABLE "@" ("@" DATE UNIQUE, b CONSTRAINT "@" CHECK (b > 0));
INSERT INTO "@" VALUES (1.5, 1);]]):gsub("@", NAME)

-- They run in this order. $N is the name.
local COMMANDS = {
  [[sql "$N" <schema.sql; luadqlite sql "$N" .tables]],
  [[sql "$N" "SELECT * FROM \"$N\""]],
  [[sql "$N" "SELECT * FROM \"$N\"" --format vertical]],
  [[sql "$N" "INSERT INTO \"$N\" VALUES (1.5, 1)"]],
  [[sql "$N" "INSERT INTO \"$N\" VALUES (2, 0)"]],
  [[sql "$N" "SELECT * FROM \"no$N\""]],
  [[sql "no$N" .tables]],
  [[sql "$N" .databases]],
  [[sql "$N" --insert-into "no$N" schema.sql]],
  [[databases]],
  [[databases --dir $DIR]],
  [[status]],
  [[status "$N" "no$N"]],
  [[statements]],
  [[check "$N"]],
  [[check "no$N"]],
  [[backup "no$N" none.db]],
  [[backup "no$N" none.db --dir $DIR]],
  [[backup "$N" one.db; luadqlite restore "new$N" one.db; luadqlite restore "$N" one.db]],
  [[restore --replace "$N" one.db]],
  [[backup --all set; luadqlite restore --all set]],
  [[restore "no$N" set]],
  [[--version; WRAPPER='exec'; luadqlite archive --dir $DIR archive & WRAPPER=
    until luadqlite archive --list --verify archive || ! kill -0 $!; do :; done; kill $!; wait
    luadqlite restore --at latest --as "at$N" "$N" archive]],
  [[restore --at latest "no$N" archive]],
  [[restore --at latest --all archive]],
  [[migrate "m$N" m]],
  [[migrate "m$N" m --status]],
  [[migrate "m$N" twice]],
  [[migrate "m$N" dangling]],
  [[migrate "m$N" m --baseline 2]],
  [[migrate "m$N" other]],
  [[migrate "$N" m]],
  [[drop "no$N"]],
  [[drop "$N"]],
}

-- These print whole definitions or paths, whose line feeds stay.
local OF_MANY_LINES = {
  [[sql "$N" <schema.sql; luadqlite sql "$N" .schema]],
  [[backup "$N" "$N.db"]],
  [[restore copy "no$N.db"]],
}

describe("a name with control characters", function()
  local place, run

  setup(function()
    place = scratch.new()
    run = operator(place.path)
    scratch.write(place.path .. "/name", NAME)
    scratch.write(place.path .. "/schema.sql", SCHEMA)
    run [[N=$(cat name); mkdir m twice dangling other
      echo "CREATE TABLE t (a)" >"m/1_$N.sql"; echo wrong >"m/2_$N.sql"
      touch "m/$N.sql" "m/3_$N.py" "twice/1_$N.sql" "twice/01_$N.sql" "other/1_other$N.sql"
      ln -s gone "dangling/1_$N.sql"]]
  end)
  teardown(function()
    cluster.stop_all()
    place:close()
  end)

  for _, list in ipairs { COMMANDS, OF_MANY_LINES } do
    for _, command in ipairs(list) do
      it("is escaped by luadqlite " .. command:gsub("%s+", " "), function()
        local output = run("N=$(cat name); luadqlite " .. command)
        assert.matches("a\\x1b[31m", output, 1, true)
        if list == COMMANDS then assert.not_matches("\nFORGED", output) end
        for _, raw in ipairs { "\27", "\194\155", "\226\128\174" } do
          assert.not_matches(raw, output, 1, true)
        end
      end)
    end
  end
end)
