-- Allows only the globals that Lua 5.1 to 5.5 and LuaJIT have in common.
std = "min"
-- Only some versions have these. The code checks for them before it uses them.
read_globals = {
  "jit",
  "loadstring",
  "unpack",
  math = { fields = { "mininteger", "maxinteger", "tointeger", "type" } },
  table = { fields = { "pack", "unpack" } },
}
max_line_length = 100
cache = false
-- 581 warns about `not (x > y)`. Unlike `x <= y`, this is true for NaN, which must be refused.
ignore = { "581" }

files["**/nginx*.lua"] = { read_globals = { "ngx" } }
files["lua/dqlite/nginx"] = { read_globals = { "ngx" } }
files["spec/support/stand_ins"] = { globals = { "ngx" } }
files["examples/openresty"] = { globals = { "ngx" } }
files["examples/recipes"] = { read_globals = { "ngx" } }
files["spec"] = { std = "min+busted" }
files["bench/writes/clients"] = { std = "lua54" }
files["bench/wide"] = { std = "lua54" }
files["config.ld"] = { std = "ldoc" }
-- wrk calls these globals, and defines `wrk`.
files["**/wrk*.lua"] = { globals = { "init", "request", "response", "setup", "done", "delay" },
  read_globals = { "wrk" } }
-- A type for editors has to be on one line.
files["library/types.lua"] = { max_comment_line_length = false }
