/* notes NUMBER: saves each line of input in a replicated database embedded in
 * this program. Run it three times, with the arguments 1, 2 and 3: the
 * instances form a cluster, as if each were on a separate machine.
 *
 * dqlite.app runs the node in a separate process, which requires a Lua
 * interpreter. `notes -e CODE` acts as one, so there is nothing to install. */
#include <lauxlib.h>
#include <lualib.h>
#include <stdio.h>
#include <string.h>

#include "luadqlite.h"

static const char notes[] =
    "local number, members = tonumber((...)), {}\n"
    "for i = 1, 3 do members[i] = '127.0.0.1:911' .. i end\n"
    "local app = assert(require 'dqlite.app'.new {\n"
    "  dir = (os.getenv 'TMPDIR' or '/tmp') .. '/notes-in-c-' .. number,\n"
    "  address = members[number], members = members,\n"
    "  interpreter = '/proc/self/exe' })\n"
    "local pool = assert(app:pool 'notes')\n"
    "assert(pool:execute [[\n"
    "  CREATE TABLE IF NOT EXISTS notes (text TEXT PRIMARY KEY)]])\n"
    "for line in io.lines() do\n"
    "  assert(pool:execute('INSERT OR IGNORE INTO notes VALUES (?)',\n"
    "    { line }))\n"
    "  print(pool:fetchval('SELECT text FROM notes WHERE text = ?',\n"
    "    { line }))\n"
    "end\n"
    "pool:close()\n"
    "app:close()\n";

int main(int argc, char **argv)
{
  int is_node = argc == 3 && strcmp(argv[1], "-e") == 0;
  int given = is_node ? 0 : argc - 1;
  lua_State *L = luaL_newstate();
  if (!L) return 1;
  luaL_openlibs(L);
  luadqlite_preload(L);
  luadqlite_preload_node(L);
  int failed = luaL_loadstring(L, is_node ? argv[2] : notes);
  for (int i = 1; i <= given; i++) lua_pushstring(L, argv[i]);
  if (!failed) failed = lua_pcall(L, given, 0, 0);
  if (failed) {
    lua_getglobal(L, "tostring"); /* dqlite errors are tables */
    lua_insert(L, -2);
    lua_call(L, 1, 1);
    fprintf(stderr, "%s\n", lua_tostring(L, -1));
  }
  lua_close(L);
  return failed != 0;
}
