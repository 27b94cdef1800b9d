-- The commands that read a copy of a database have a node's limits on JSON.
local cluster = require "spec.support.cluster"
local operator = require "spec.live.command.operator"
local scratch = require "spec.support.scratch"

describe("a generated column beyond the limits on JSON", function()
  local dir, shell

  before_each(function()
    dir = scratch.new()
    shell = operator(dir.path)
    assert.equal("", shell "luadqlite sql shop 'CREATE TABLE orders (item)'")
  end)

  after_each(function()
    cluster.stop_all()
    dir:close()
  end)

  -- SQLite itself handles the first path, and overflows its stack with the second.
  for levels, constraint in pairs { [1001] = "", [300000] = " TEXT" } do
    it(("stops no backup or check with %d levels"):format(levels), function()
      scratch.write(dir.path .. "/schema", ([[CREATE TABLE t (path);
        INSERT INTO t VALUES ('$' || replace(hex(zeroblob(%d)), '00', '.a'));
        ALTER TABLE t ADD COLUMN doc%s AS (json_set('{}', path, 1))]]):format(levels, constraint))
      shell "luadqlite sql guest <schema"
      local said = shell "luadqlite backup --all --keep 1 sets"
      assert.not_matches("status %d", said)
      assert.matches("warning: not all rows of guest .* t.doc .* 1000 levels", said)
      assert.equal("guest.db\nshop.db\n", shell "cd sets/2* && ls *.db")
      assert.matches("the only copy is intact", shell "luadqlite check guest")
      assert.matches("cannot be restored: .* t.doc .* 1000 levels",
        shell "luadqlite restore --replace shop sets/2*/guest.db")
      assert.equal("n\n0\n", shell "luadqlite sql shop 'SELECT count(*) n FROM orders'")
      assert.equal("", shell "luadqlite sql guest 'ALTER TABLE t DROP COLUMN doc'")
      assert.not_matches("warning", shell "luadqlite backup guest guest.db")
    end)
  end
end)
