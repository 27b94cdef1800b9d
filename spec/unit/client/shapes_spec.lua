-- Statements of one shape share a description. It must equal the one that each would get by itself.
local core = require "dqlite.core"

local STATEMENTS = {
  "SELECT @ FROM t", "VALUES (@)", "INSERT INTO t VALUES (@)", "REPLACE INTO t SELECT @",
  "UPDATE t SET a = @", "DELETE FROM t WHERE @", "INSERT OR FAIL INTO t VALUES (@)",
  "UPDATE OR ROLLBACK temp.t SET a = @", "DELETE FROM t RETURNING @",
  "DELETE FROM t WHERE @ RETURNING a", "PRAGMA foreign_keys = @", "DROP TABLE @", "SAVEPOINT @",
}
local PREFIXES = { "", "EXPLAIN ", "WITH w AS (SELECT 1) ", " /* c */ " }
local SUFFIXES = { "", ";", "; SELECT 1", " -- \\'" }
local VALUES = { "1", "'a'", "*", "a" .. (", a"):rep(40), "?", "?2", ":a", "$2", "?0", "changes()",
  "last_insert_rowid()", "temp.t.a", "pragma_wal_checkpoint()", "1 FROM pragma_wal_checkpoint",
  "1 FROM 'pragma_journal_mode'", '"a"', "`a`", "[a]", "x'00'" }
for byte = 0, 255 do
  VALUES[#VALUES + 1] = "'a" .. string.char(byte) .. "'"
end

-- Returns a new instance of the module, in which nginx's checks are active.
local function load_as_in_nginx()
  local loaded, NAME = package.loaded, "dqlite.nginx.quoting"
  local platform, quoting = require "dqlite.util.platform", require(NAME)
  loaded["dqlite.util.platform"] = { ngx = {} }
  loaded[NAME] = dofile "lua/dqlite/nginx/quoting.lua"
  local statement_info = dofile "lua/dqlite/client/statement_info.lua"
  loaded["dqlite.util.platform"], loaded[NAME] = platform, quoting
  return statement_info
end

local function each_text(visit)
  for _, statement in ipairs(STATEMENTS) do
    for i, value in ipairs(VALUES) do
      local text = statement:gsub("@", function() return value end)
      for j = 0, i < 22 and 15 or 0 do
        visit(PREFIXES[j % 4 + 1] .. text .. SUFFIXES[math.floor(j / 4) + 1])
      end
    end
  end
end

local function assert_same_fields(a, b, text)
  for _, fields in ipairs { a, b, getmetatable(b) and getmetatable(b).__index } do
    for name in pairs(fields) do
      if a[name] ~= b[name] then error(("%s differs for %q"):format(name, text)) end
    end
  end
end

describe("statements of one shape", function()
  it("differ for the scanner only in their text", function()
    local first_of = {}
    each_text(function(text)
      local shape, statement = core.scan(text, 1, true)
      if not statement then return end
      local scanned = core.scan(text)
      assert.equal(scanned.text, statement)
      scanned.text, scanned.next = nil, nil
      first_of[shape] = first_of[shape] or scanned
      assert_same_fields(first_of[shape], scanned, text)
    end)
  end)

  it("get every finding that depends on a literal", function()
    local statement_info, shared = load_as_in_nginx(), 0
    each_text(function(text)
      local info = statement_info.examine(text)
      if not getmetatable(info) then return end
      shared = shared + 1
      local list = statement_info.split(text) -- which shares nothing
      assert.equal(1, #list)
      assert_same_fields(list[1], info, text)
    end)
    assert.is_true(shared > 2000)
  end)

  it("are not suspected together", function()
    local statement_info = load_as_in_nginx()
    local text = "SELECT 1 FROM t"
    statement_info.suspect(text, statement_info.examine(text))
    assert.is_false(statement_info.examine(text).plain)
    assert.is_true(statement_info.examine "SELECT 2 FROM t".plain)
  end)
end)
