/* Registers the TLS module in a Lua state (luadqlite.h). This is a separate
 * object in the archive, so that only programs that call it need OpenSSL. */
#include "host/embedded.h"
#include "host/luadqlite.h"

DQL_EXPORT int luadqlite_preload_tls(lua_State *L)
{
  static const struct dqh_module none[] = {{0}};
  dqh_preload(L, none, NULL, "dqlite.tls_core", luaopen_dqlite_tls_core);
  return 0;
}
