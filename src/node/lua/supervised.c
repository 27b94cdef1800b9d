/* What the child of a supervisor (supervisor.c) calls to get its host's
 * commands, and to survive its host briefly. Runs in the Lua thread. */
#define _GNU_SOURCE

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "node/lua/module.h"
#include "node/lua/values.h"
#include "node/os/spawn.h"

/* The kernel sends SIGALRM when the host dies (spawn.c), once for each host
 * thread that was the child's parent in turn. So the child exits only on the
 * signal that comes when its own alarm has expired. Another process may still
 * hold a copy of the host's socket, so the input is shut down here. */
static void begin_grace_period(int signal)
{
  static volatile sig_atomic_t has_begun;
  bool is_running = alarm(DQN_GRACE_PERIOD_S) > 0;
  if (has_begun && !is_running) _exit(128 + signal);
  has_begun = 1;
  shutdown(STDIN_FILENO, SHUT_RD);
}

/* outlive_host(): gives the child some time after the end of its host, in
 * which command() returns nil. Without this, it ends with the host. */
static int core_outlive_host(lua_State *L)
{
  struct sigaction action;
  (void)L;
  memset(&action, 0, sizeof action);
  action.sa_handler = begin_grace_period;
  action.sa_flags = SA_RESTART;
  sigaction(SIGALRM, &action, NULL);
  return 0;
}

/* command(seconds) -> the next line of standard input | false: none came in
 * time | nil: the host has closed it, or has ended. For the child; reads byte
 * by byte, so that nothing is left in a buffer. */
static int core_command(lua_State *L)
{
  struct pollfd input = {STDIN_FILENO, POLLIN, 0};
  int timeout_ms = dqn_milliseconds(luaL_checknumber(L, 1)), ready;
  luaL_Buffer line;
  char byte;
  do {
    ready = poll(&input, 1, timeout_ms);
  } while (ready < 0 && errno == EINTR);
  if (ready <= 0) {
    lua_pushboolean(L, 0);
    return 1;
  }
  luaL_buffinit(L, &line);
  while (read(STDIN_FILENO, &byte, 1) == 1) {
    if (byte != '\n') {
      luaL_addchar(&line, byte);
      continue;
    }
    luaL_pushresult(&line);
    return 1;
  }
  lua_pushnil(L);
  return 1;
}

static const luaL_Reg functions[] = {
    {"command", core_command},
    {"outlive_host", core_outlive_host},
    {NULL, NULL},
};

void dqn_open_supervised(lua_State *L)
{
  dql_setfuncs(L, functions);
}
