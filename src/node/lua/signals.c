/* Signals, for programs whose purpose is to run a node. Runs in the Lua
 * thread, except for the crash handler. */
#define _POSIX_C_SOURCE 200809L

#include <signal.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "node/lua/module.h"
#include "node/lua/values.h"

#define MAX_DESCRIPTORS 65536

/* await_end(seconds) -> whether the program must end. From the first call on,
 * SIGINT and SIGTERM do nothing but make the next call return true, and SIGHUP
 * is ignored. */
static int core_await_end(lua_State *L)
{
  int timeout_ms = dqn_milliseconds(luaL_checknumber(L, 1));
  struct timespec time = {timeout_ms / 1000, timeout_ms % 1000 * 1000000L};
  sigset_t set;
  sigemptyset(&set);
  sigaddset(&set, SIGINT);
  sigaddset(&set, SIGTERM);
  signal(SIGHUP, SIG_IGN);
  pthread_sigmask(SIG_BLOCK, &set, NULL);
  lua_pushboolean(L, sigtimedwait(&set, NULL, &time) > 0);
  return 1;
}

/* The kernel closes the sockets of a process only after it has written its
 * core dump, which takes long if there is much data. */
static void on_crash(int signal)
{
  for (int fd = STDERR_FILENO + 1; fd < MAX_DESCRIPTORS; fd++)
    shutdown(fd, SHUT_RDWR);
  raise(signal); /* ends the process, as soon as this function has returned */
}

/* leave_on_crash(): ends all connections if the process crashes, so that other
 * nodes notice it at once. */
static int core_leave_on_crash(lua_State *L)
{
  static const int crashes[] = {SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV};
  struct sigaction action;
  (void)L;
  memset(&action, 0, sizeof action);
  action.sa_handler = on_crash;
  action.sa_flags = (int)SA_RESETHAND;
  for (size_t i = 0; i < sizeof crashes / sizeof *crashes; i++)
    sigaction(crashes[i], &action, NULL);
  return 0;
}

static const luaL_Reg functions[] = {{"leave_on_crash", core_leave_on_crash},
                                     {"await_end", core_await_end},
                                     {NULL, NULL}};

void dqn_open_signals(lua_State *L)
{
  dql_setfuncs(L, functions);
}
