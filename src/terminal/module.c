/* dqlite.terminal_core: the terminal of the command luadqlite. It needs only
 * the C library. It is separate from dqlite.core because it handles signals
 * and waits for input, which a library must not do. */
#define _XOPEN_SOURCE 700

#include "lua/version.h"
#include "terminal/terminal.h"

DQL_EXPORT int luaopen_dqlite_terminal_core(lua_State *L);

int luaopen_dqlite_terminal_core(lua_State *L)
{
  luaL_checkversion(L);
  lua_newtable(L);
  lua_pushliteral(L, DQL_VERSION);
  lua_setfield(L, -2, "_VERSION");
  dql_register_csv(L);
  dql_register_editor(L);
  dql_register_input(L);
  dql_register_interrupts(L);
  dql_register_screen(L);
  dql_register_text(L);
  return 1;
}
