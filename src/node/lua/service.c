/* The log, and notifications for systemd. Runs in the Lua thread. */
#define _GNU_SOURCE

#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

#include "node/lua/module.h"
#include "node/lua/values.h"
#include "node/os/spawn.h"
#include "node/server/activity.h"
#include "node/sql/normalize.h"

/* open_log(seconds [, stderr_prefix]): sends events to the host from now on,
 * including statements that take this long. For the child of a supervisor. */
static int core_open_log(lua_State *L)
{
  dqn_slow_statement_ms = dqn_milliseconds(luaL_checknumber(L, 1));
  dqn_log_open(STDOUT_FILENO, luaL_optstring(L, 2, ""));
  return 0;
}

/* log(level, name, message [, address, database, SQL]) */
static int core_log(lua_State *L)
{
  char sql[DQN_SQL_SIZE];
  struct dqn_event event = {
      luaL_checkstring(L, 1),
      luaL_checkstring(L, 2),
      luaL_optstring(L, 4, NULL),
      luaL_optstring(L, 5, NULL),
      dqn_redact(luaL_optstring(L, 6, ""), sql, sizeof sql),
      .certificate = NULL};
  dqn_log(&event, "%s", luaL_checkstring(L, 3));
  dqn_log_flush();
  return 0;
}

/* is_output_blocked() -> whether writing a line to standard output would wait */
static int core_is_output_blocked(lua_State *L)
{
  struct pollfd output = {STDOUT_FILENO, POLLOUT, 0};
  lua_pushboolean(L, poll(&output, 1, 0) == 0);
  return 1;
}

/* wall_clock() -> seconds since 1970 */
static int core_wall_clock(lua_State *L)
{
  lua_pushnumber(L, (lua_Number)dqn_wall_clock() / 1000);
  return 1;
}

/* raise_file_limit() -> how many descriptors the process may now have */
static int core_raise_file_limit(lua_State *L)
{
  lua_pushnumber(L, (lua_Number)dqn_raise_file_limit());
  return 1;
}

/* notify(text): as sd_notify(3) does, if a service manager has asked for it */
static int core_notify(lua_State *L)
{
  const char *text = luaL_checkstring(L, 1), *path = getenv("NOTIFY_SOCKET");
  struct sockaddr_un name = {.sun_family = AF_UNIX};
  size_t length = path ? strlen(path) : 0;
  if (length == 0 || length >= sizeof name.sun_path) return 0;
  memcpy(name.sun_path, path, length);
  if (*path == '@') *name.sun_path = '\0';
  int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  sendto(fd, text, strlen(text), MSG_NOSIGNAL, (struct sockaddr *)&name,
         (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length));
  dqn_close(&fd);
  return 0;
}

static const luaL_Reg functions[] = {
    {"open_log", core_open_log},
    {"log", core_log},
    {"is_output_blocked", core_is_output_blocked},
    {"wall_clock", core_wall_clock},
    {"raise_file_limit", core_raise_file_limit},
    {"notify", core_notify},
    {NULL, NULL}};

void dqn_open_service(lua_State *L)
{
  dql_setfuncs(L, functions);
}
