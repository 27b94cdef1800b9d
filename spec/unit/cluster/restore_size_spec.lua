local restore_size = require "dqlite.cluster.restore_size"

-- Takes the megabytes of each index in a file of 200 MB, and returns the positions of large ones.
local function find_large(megabytes, quota)
  local file, indexes, positions = { header = { page_count = 2e5, page_size = 1000 } }, {}, {}
  for i, size in ipairs(megabytes) do indexes[i] = { name = i, bytes = size and size * 1e6 } end
  for i, index in ipairs(restore_size.find_large_indexes(file, indexes, quota)) do
    positions[i] = index.name
  end
  return positions
end

describe("a restore builds in steps", function()
  it("no index with ample memory, or without a quota", function()
    assert.same({}, find_large({ 90, 90 }, { spare_bytes = 2e9 }))
    assert.same({}, find_large({ 90, 90 }, false))
  end)

  it("the indexes that do not fit beside the earlier ones, but no small one", function()
    assert.same({ 1, 4 }, find_large({ 31, 4, 25, 25, 4 }, { spare_bytes = 90e6 }))
  end)

  it("indexes of unknown size, unless the whole file would fit", function()
    assert.same({ 1, 2 }, find_large({ false, false }, { spare_bytes = 500e6 }))
    assert.same({}, find_large({ false, false }, { spare_bytes = 700e6 }))
  end)
end)
