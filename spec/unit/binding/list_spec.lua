local core = require "dqlite.core"
local dqlite = require "dqlite"
local new_random = require "spec.support.random"

local null = dqlite.null
local jit = rawget(_G, "jit")

local function json(...)
  return tostring(core.list(...))
end

-- The specs with a server check that SQLite reads these texts as intended.
local function raises(pattern, table)
  local ok, message = pcall(core.list, table)
  assert.is_false(ok)
  assert.matches(pattern, message)
end

describe("a list", function()
  it("is a JSON array", function()
    assert.equal("[]", json {})
    assert.equal("[]", json { n = 0 })
    assert.equal('[1,"x",null]', json { 1, "x", null })
  end)

  it("has n elements, or the length of the table", function()
    assert.equal("[1,null,null]", json { 1, n = 3 })
    assert.equal("[null,2]", json { nil, 2, n = 2 })
    assert.equal("[1,2,3]", json { 1, 2, 3 })
  end)

  it("may end with up to 1000 nils, whatever n says", function()
    assert.equal("[1" .. (",null"):rep(1000) .. "]", json { 1, n = 1001 })
    raises("at most 1000 trailing nils", { 1, n = 1002 })
    raises("at most 1000 trailing nils", { n = 1e8 })
    raises("at most 1000 trailing nils", { n = 2 ^ 31 - 1 })
  end)

  it("keeps all digits of integers", function()
    for _, digits in ipairs { "9223372036854775807", "-9223372036854775808", "0", "-1",
      "9007199254740993" } do
      assert.equal("[" .. digits .. "]", json { dqlite.int64(digits) })
    end
    if jit then
      assert.equal("[9007199254740993]", json { require "ffi".new("int64_t", 2 ^ 53) + 1 })
    elseif core.integers then
      assert.equal("[9223372036854775807]", json { math.maxinteger })
    end
  end)

  it("writes REALs differently from integers", function()
    for text, real in pairs {
      ["3.0"] = 3, ["0.5"] = 0.5, ["-0.0"] = -0.0, ["1e+20"] = 1e20,
      ["9.9999999999999995e-08"] = 1e-7, ["100000.0"] = 100000, ["0.10000000000000001"] = 0.1,
      ["-2.5"] = -2.5, ["9e999"] = math.huge, ["-9e999"] = -math.huge,
    } do
      assert.equal("[" .. text .. "]", json { dqlite.real(real) })
    end
    assert.equal("[0.5]", json { 0.5 })
    for _, nan in ipairs { 0 / 0, dqlite.real(0 / 0) } do
      assert.error_matches(function() dqlite.list { 1, nan } end, "element 2: .* NaN")
    end
  end)

  it("keeps every bit of a real", function()
    local random = new_random(1)
    local reals, wrapped = {}, {}
    for i = 1, 2000 do
      local exponent = random:upto(2000) - 1000
      reals[i] = (random:number() - 0.5) * 2 ^ exponent * (1 + random:number() / 2 ^ 30)
      wrapped[i] = dqlite.real(reals[i])
    end
    for _, real in ipairs { 2 ^ -1074, 2 ^ -1022, 1.7976931348623157e308, 1 / 3, 2 ^ 53, 2 ^ 63,
      2 ^ 53 + 2, 1e22, 1e23 } do
      reals[#reals + 1], wrapped[#wrapped + 1] = real, dqlite.real(real)
    end
    local i = 0
    for text in json(wrapped):gmatch "[^%[%],]+" do
      i = i + 1
      assert.equal(reals[i], tonumber(text))
      assert.matches("[.e]", text)
    end
    assert.equal(#reals, i)
  end)

  it("escapes characters that a JSON string cannot hold", function()
    assert.equal([=[["a\"b\\c/\u000a\u0001\u001f"]]=], json { "a\"b\\c/\n\1\31" })
    assert.equal('["\195\164\127\255"]', json { "\195\164\127\255" })
    assert.equal('[""]', json { "" })
    local long = ("x"):rep(100000)
    assert.equal('["' .. long .. '\\""]', json { long .. '"' })
  end)

  it("turns booleans into 1 and 0, since SQLite has none", function()
    assert.equal("[1,0]", json { true, false })
  end)

  it("cannot hold blobs, nor texts that would have to be blobs", function()
    raises("element 2: a blob cannot be in a list", { 1, dqlite.blob "x" })
    raises("element 1: a string with a NUL .* nor can a blob", { "a\0b" })
  end)

  it("raises for values that SQL does not have", function()
    raises("element 1: a function is not an SQL value", { print })
    raises("element 2: a table is not an SQL value", { 1, {} })
    if not math.maxinteger then
      raises("element 1: .*dqlite.int64", { 2 ^ 53 + 2 })
    end
  end)

  it("raises for keys that are not positions", function()
    raises("positions 1 to n", { 1, x = 2 })
    raises("positions 1 to n", { 1, [1.5] = 2 })
    raises("positions 1 to n", { 1, [0] = 2 })
    raises("positions 1 to n", { 1, [10] = 2 })
    raises("positions 1 to n", { 1, 2, n = 1 })
    for _, n in ipairs { -1, 0.5, "1", 2 ^ 31, 0 / 0 } do
      raises("the field n of a list must be a whole number", { 1, n = n })
    end
    assert.has_error(function() json(1) end)
    assert.has_error(function() json() end)
  end)

  it("reads the table itself, without its metamethods", function()
    local function asked() error "asked" end
    assert.equal("[1]", json(setmetatable({ 1 }, { __index = asked, __len = asked,
      __pairs = asked })))
  end)
end)
