-- What the handbook and comments name must exist. `make doc` checks the links.
local function read(path)
  local file = io.open(path)
  local text = file and file:read "*a"
  if file then file:close() end
  return text
end

local function lines_of(command)
  local pipe = assert(io.popen(command))
  local text = pipe:read "*a"
  pipe:close()
  return text:gmatch "[^\n]+"
end

-- The pages that name files relative to a folder.
local BASES = {
  ["docs/internals/architecture.md"] = "lua/dqlite/",
  ["docs/internals/leadership.md"] = "src/node/",
  ["docs/internals/node.md"] = "src/node/",
}

describe("the handbook", function()
  it("names only files that exist", function()
    local missing, count = {}, 0
    for path in lines_of "find README.md DEVELOPMENT.md docs -name '*.md'" do
      for folder, name in read(path):gmatch "`(%l+)(/[%w_/.-]+%.%l+)`" do
        count = count + 1
        local file = folder .. name
        if folder ~= "build" and not (read(file) or read((BASES[path] or "") .. file)) then
          missing[#missing + 1] = path .. ": " .. folder .. name
        end
      end
    end
    assert.same({}, missing)
    assert.is_true(count > 30)
  end)

  it("has the pages that comments refer to", function()
    local missing, count = {}, 0
    local find = "grep -roE '[[:alnum:]_./-]+\\.md\\b' lua src library spec bench examples"
      .. " --exclude=record.lua" -- it generates a page, whose links `make doc` checks
    for line in lines_of(find) do
      local path, name = line:match "^(.-):(.*)$"
      count = count + 1
      local is_there = read(name) or read(path:match "^(.*/)" .. name)
      if not is_there then missing[#missing + 1] = line end
    end
    assert.same({}, missing)
    assert.is_true(count > 50)
  end)
end)

-- `make doc` checks that the pages are current. This reads them as a code host does.
describe("the API reference", function()
  local anchors, repeated = {}, {}

  setup(function()
    for page in lines_of "ls docs/api" do
      anchors[page] = { [""] = true }
      for heading in read("docs/api/" .. page):gmatch "\n#+ ([^\n]*)" do
        local anchor = "#" .. heading:lower():gsub("[^%w_ -]", ""):gsub(" ", "-")
        if anchors[page][anchor] then repeated[#repeated + 1] = page .. anchor end
        anchors[page][anchor] = true
      end
    end
  end)

  it("repeats no heading on a page", function()
    assert.is_true(anchors["README.md"]["#other-modules"])
    assert.same({}, repeated)
  end)

  it("links only to pages and headings that exist", function()
    local broken, count = {}, 0
    for page in pairs(anchors) do
      for target, anchor in read("docs/api/" .. page):gmatch "%]%(([^#:)]*)([^:)]*)%)" do
        count = count + 1
        local is_there = (anchors[target == "" and page or target] or {})[anchor]
          or target:find "^%.%./" and read("docs/api/" .. target) -- a page of the handbook
        if not is_there then broken[#broken + 1] = page .. ": " .. target .. anchor end
      end
    end
    assert.same({}, broken)
    assert.is_true(count > 300)
  end)

  -- The name of one of our own types has a capital letter.
  it("links each of our own types", function()
    local unlinked, count = {}, 0
    for page in pairs(anchors) do
      local text = read("docs/api/" .. page):gsub("%b[]%b()", "link"):gsub('"%w+"', "string")
      for _, pattern in ipairs { "\n *%* `[^`]*` (%b())", "\nReturns: ([^:\n]*)",
        "\n%d%. ([^:\n]*)", "\nType: ([^\n]*)", "\nIt also has the fields of ([^\n]*)" } do
        for types in text:gmatch(pattern) do
          count = count + 1
          if types:find "%u%l" then unlinked[#unlinked + 1] = page .. ": " .. types end
        end
      end
    end
    assert.same({}, unlinked)
    assert.is_true(count > 500)
  end)
end)
