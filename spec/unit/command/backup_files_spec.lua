local backup_files = require "dqlite.command.backup_files"
local scratch = require "spec.support.scratch"

describe("the copy of a backup file", function()
  it("replaces nothing if its source cannot be read to the end", function()
    local dir = scratch.new()
    finally(function() dir:close() end)
    local path = dir:fresh "copy"
    scratch.write(path, "good")
    assert.is_nil((backup_files.copy_file(dir.path, path))) -- a directory opens, but reading fails
    assert.equal("good", scratch.read(path))
  end)
end)
