/* Counts Ctrl-C presses. The standalone interpreter's own handler would raise
 * an error at an arbitrary point, and let the next signal kill the program. */
#define _XOPEN_SOURCE 700

#include <stdbool.h>
#include <string.h>

#include "terminal/terminal.h"

static volatile sig_atomic_t count;

static void on_interrupt(int signal)
{
  (void)signal;
  count = count + 1;
}

/* SA_RESTART keeps writes to the terminal from failing. */
void dql_catch_interrupts(struct sigaction *previous)
{
  struct sigaction action;
  memset(&action, 0, sizeof action);
  action.sa_handler = on_interrupt;
  action.sa_flags = SA_RESTART;
  sigaction(SIGINT, &action, previous);
}

bool dql_is_interrupted(void)
{
  return count > 0;
}

/* catch_interrupts(): from now on SIGINT is only counted. Resets the count. */
static int catch_interrupts(lua_State *L)
{
  (void)L;
  count = 0;
  dql_catch_interrupts(NULL);
  return 0;
}

/* release_interrupts(): lets SIGINT end the program again */
static int release_interrupts(lua_State *L)
{
  (void)L;
  signal(SIGINT, SIG_DFL);
  return 0;
}

/* ignore_sigpipe(): makes a write to a closed pipe fail with EPIPE */
static int ignore_sigpipe(lua_State *L)
{
  (void)L;
  signal(SIGPIPE, SIG_IGN);
  return 0;
}

/* interrupts() -> the number of SIGINTs since catch_interrupts() */
static int interrupts(lua_State *L)
{
  lua_pushinteger(L, count);
  return 1;
}

void dql_register_interrupts(lua_State *L)
{
  static const luaL_Reg functions[] = {
      {"catch_interrupts", catch_interrupts},
      {"ignore_sigpipe", ignore_sigpipe},
      {"interrupts", interrupts},
      {"release_interrupts", release_interrupts},
      {NULL, NULL}};
  dql_setfuncs(L, functions);
}
