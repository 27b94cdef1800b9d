local yaml = require "dqlite.util.yaml"

local GO = [[
- Address: 127.0.0.1:2911
  ID: 3297041220608546238
  Role: 0
- Address: '[::1]:2912'
  ID: 16961348629693506823
  Role: 1
- Address: '@dqlite'
  ID: 0
  Role: 2
]]
local NODES = {
  { address = "127.0.0.1:2911", id = "3297041220608546238", role = "voter" },
  { address = "[::1]:2912", id = "16961348629693506823", role = "standby" },
  { address = "@dqlite", id = "0", role = "spare" },
}

local ONE = { { id = "1", address = "a:1", role = "voter" } }

-- All of these texts are read as the node above.
local SAME = {
  ["- Address: a:1\n  ID: 1"] = "no newline at the end",
  ["- ID: 1\n  Address: a:1\n"] = "another order",
  ["- Role: 0\n  ID: 1\n  Address: a:1\n"] = "the role first",
  ["- address: a:1\n  id: 1\n  role: voter\n"] = "lower case",
  ["- Address: 'a:1'\n  ID: '1'\n  Role: '0'\n"] = "single quotes",
  ["- Address: \"a:1\"\n  ID: \"1\"\n  Role: \"voter\"\n"] = "double quotes",
  ["- Address: a:1\r\n  ID: 1\r\n"] = "CRLF",
  ["# nodes\r- Address: a:1\r  ID: 1\r"] = "CR line ends, and a comment",
  ["- Address: a:1\r\n  ID: 1\r"] = "a CR at the end",
  ["\239\187\191- Address: a:1\n  ID: 1\n"] = "a byte order mark",
  ["---\n- Address: a:1\n  ID: 1\n"] = "the start of a document",
  ["--- # x\n- Address: a:1\n  ID: 1\n"] = "the same with a comment",
  ["# c\n\n  # c\n\t# c\n- Address: a:1 # c\n\n# - ID: 2\n  ID: 1  # c\n   \n"] = "comments",
  ["-   Address: a:1\n    ID: 1\n"] = "a wide indent",
  ["  - Address: a:1\n    ID: 1\n"] = "an indent of the list",
  ["- Address:   a:1   \n  ID:     1  \n"] = "blanks",
  ["- Address: 'a:1' # c\n  ID: \"1\"   \n"] = "a comment behind quotes",
}

-- Invalid texts, and their errors.
local WRONG = {
  ["- Address: a:1\n"] = "line 1: a node needs an Address and an ID",
  ["\n- ID: 1\n\n- ID: 2\n  Address: a:1\n"] = "line 2: a node needs an Address and an ID",
  ["- ID: 1\n  id: 1\n"] = "line 2: each node must begin with '%- '",
  ["- ID: 1\nRole: 2\n"] = "line 2: each node must begin with '%- '",
  ["- ID: 1\n  Address: a:1\n---\n"] = "line 3: expected Address",
  ["ID: 1\n"] = "line 1: each node must begin with '%- '",
  ["- ID: 1\n  Weight: 1\n"] = "line 2: expected Address",
  ["- ID: # 1\n"] = "line 1: expected Address",
  ["- Address: &x a:1\n"] = "line 1: expected Address",
  ["- {ID: 1, Address: a:1}\n"] = "line 1: expected Address",
  ["- Address: a:1\n  ID: 1\n  Role: 3\n"] = "line 3: '3': a role must be",
  ["- Address: a\n"] = "line 1: 'a': the port is missing",
  ["- Address: 'a:1\n"] = "line 1: expected Address",
  ["- Address: \"a:\\x31\"\n"] = "line 1: expected Address",
  ["- ID: 1\0\n"] = "line 1: '1\\x00': an id must be",
}

describe("cluster.yaml", function()
  it("is read in the form that go-dqlite writes", function()
    assert.same(NODES, yaml.read(GO))
  end)

  it("is written in the form that go-dqlite writes", function()
    assert.equal(GO, yaml.write(NODES))
  end)

  it("may have other forms", function()
    for text, about in pairs(SAME) do
      local read, wrong = yaml.read(text)
      assert.same({ ONE, nil }, { read, wrong }, about)
    end
  end)

  it("may be empty or an empty list", function()
    for _, text in ipairs { "", "\n", "# c\n\n", "---\n", "[]\n", "[] # c\n", "---\n[]\n# c\n",
      "null\n", "\239\187\191", "  \r\n" } do
      assert.same({}, (yaml.read(text)), text)
    end
    assert.equal("[]\n", yaml.write {})
  end)

  it("may name each role in several ways", function()
    for role, texts in pairs { voter = { "0", "voter" }, standby = { "1", "stand-by", "standby" },
      spare = { "2", "spare" } } do
      for _, text in ipairs(texts) do
        assert.equal(role, yaml.read("- ID: 1\n  Address: a:1\n  Role: " .. text)[1].role)
      end
    end
  end)

  it("keeps all 64 bits of ids", function()
    for _, id in ipairs { "0", "9007199254740993", "9223372036854775808",
      "18446744073709551615" } do
      assert.equal(id, yaml.read("- Address: a:1\n  ID: " .. id)[1].id)
    end
    for _, id in ipairs { "18446744073709551616", ("9"):rep(500), "1e3", "0x10", "0o17", "017",
      "-1", "+1", "1.0", "1_000", "1:30", ".inf", "true", "null", "~", "- 1", "1 2", "'1 '" } do
      local read, wrong = yaml.read("- Address: a:1\n  ID: " .. id .. "\n")
      assert.is_nil(read, id)
      assert.matches("^line 2: ", wrong)
    end
  end)

  it("is otherwise refused with the number of the line", function()
    for text, wanted in pairs(WRONG) do
      local read, wrong = yaml.read(text)
      assert.is_nil(read, text)
      assert.equal(1, (wrong:find("^" .. wanted)), wrong .. " is not " .. wanted)
    end
  end)

  it("is read back as written", function()
    local list = {}
    for i, address in ipairs { "a:1", "1.2.3.4:5", "12:30", "0x1:2", "true:1", "a_b:1", "/a:",
      "/x#y", "/it's", "@q\"\\", "@'", "[fe80::1%eth0]:1", "/-", "-:1", "~:1" } do
      list[i] = { id = tostring(i), address = address, role = "spare" }
    end
    local text = yaml.write(list)
    assert.same(list, yaml.read(text))
    assert.same(list, yaml.read((text:gsub("\n", "\r\n"))))
  end)

  it("has the id 0 for unknown ids, and only ASCII", function()
    assert.equal("- Address: a:1\n  ID: 0\n  Role: 0\n",
      yaml.write { { address = "a:1", role = "voter" } })
    assert.same({ nil, "entry 2: the address is not ASCII" }, { yaml.write {
      { address = "a:1", role = "voter" }, { address = "/\195\169", role = "voter" } } })
  end)

  it("has at most 10,000 nodes", function()
    local parts = {}
    for i = 1, 10000 do parts[i] = ("- Address: h%d:1\n  ID: %d\n"):format(i, i) end
    local text = table.concat(parts)
    assert.equal(10000, #yaml.read(text))
    assert.same({ nil, "line 20001: there are more than 10000 nodes" },
      { yaml.read(text .. "- Address: h:1\n  ID: 1\n") })
  end)

  -- In quadratic time, these texts would take longer than the watchdog waits.
  it("is parsed in linear time", function()
    local MIB = 1024 * 1024
    for _, text in ipairs { (" "):rep(MIB), (" "):rep(MIB) .. "x", ("-"):rep(MIB),
      ("- "):rep(MIB / 2), ("["):rep(MIB), "- Address: " .. ("'"):rep(MIB),
      "- Address: x" .. (" "):rep(MIB) .. "x", ("\n"):rep(MIB), ("\r"):rep(MIB),
      ("#\n"):rep(MIB / 2), ("\t"):rep(MIB), (" \n"):rep(MIB / 2), ("x:"):rep(MIB / 2) } do
      local read, wrong = yaml.read(text)
      assert.is_true(wrong ~= nil or #read == 0)
    end
    assert.equal("line 1: the line is too long", select(2, yaml.read(("x"):rep(1025))))
  end)
end)
