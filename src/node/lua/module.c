/* The entry point of dqlite.node_core. Runs in the Lua thread. */
#define _DEFAULT_SOURCE

#include "node/lua/module.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "lua/version.h"
#include "node/lua/values.h"
#include "node/os/memory.h"

/* disk_space(dir) -> bytes that are free, bytes of the whole disk | nil,
 * message */
static int core_disk_space(lua_State *L)
{
  const char *dir = luaL_checkstring(L, 1);
  struct statvfs disk;
  if (statvfs(dir, &disk) != 0) return dqn_push_os_error(L, dir, errno);
  lua_pushnumber(L, (lua_Number)disk.f_bavail * (lua_Number)disk.f_frsize);
  lua_pushnumber(L, (lua_Number)disk.f_blocks * (lua_Number)disk.f_frsize);
  return 2;
}

/* current_directory() -> its absolute path | nil */
static int core_current_directory(lua_State *L)
{
  char path[PATH_MAX];
  lua_pushstring(L, getcwd(path, sizeof path));
  return 1;
}

/* configure_allocator(): see os/memory.h */
static int core_configure_allocator(lua_State *L)
{
  (void)L;
  dqn_configure_allocator();
  return 0;
}

/* Otherwise a node's socket or file could get the descriptor of a closed
 * standard stream, and with it whatever the program prints. */
static void fill_standard_streams(void)
{
  for (int fd = 0; fd <= STDERR_FILENO; fd++) {
    if (fcntl(fd, F_GETFD) < 0) (void)open("/dev/null", O_RDONLY);
  }
}

DQL_EXPORT int luaopen_dqlite_node_core(lua_State *L);

int luaopen_dqlite_node_core(lua_State *L)
{
  luaL_checkversion(L);
  fill_standard_streams();
  lua_newtable(L);
  lua_pushliteral(L, DQL_VERSION);
  lua_setfield(L, -2, "_VERSION");
  lua_pushcfunction(L, core_disk_space);
  lua_setfield(L, -2, "disk_space");
  lua_pushcfunction(L, core_current_directory);
  lua_setfield(L, -2, "current_directory");
  lua_pushcfunction(L, core_configure_allocator);
  lua_setfield(L, -2, "configure_allocator");
  dqn_open_library(L);
  dqn_open_node(L);
  dqn_open_supervisor(L);
  dqn_open_supervised(L);
  dqn_open_signals(L);
  dqn_open_sqlite_file(L);
  dqn_open_bootstrap_server(L);
  dqn_open_storage(L);
  dqn_open_service(L);
  dqn_open_http(L);
  dqn_open_temporary(L);
  return 1;
}
