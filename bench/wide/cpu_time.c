/* A Lua module: the CPU time of a process, more precisely than in /proc. */
#define _XOPEN_SOURCE 700
#include <lauxlib.h>
#include <sys/resource.h>
#include <time.h>

int luaopen_cpu_time(lua_State *L);

static double seconds_of(struct timeval time)
{
  return (double)time.tv_sec + (double)time.tv_usec / 1e6;
}

/* cpu_time(pid) -> seconds, or 0 if the process has ended. The id 0 means this
 * process, together with its children that have ended. */
static int cpu_time(lua_State *L)
{
  pid_t pid = (pid_t)luaL_checkinteger(L, 1);
  clockid_t clock;
  struct timespec own;
  struct rusage children;
  double seconds = 0;
  if (clock_getcpuclockid(pid, &clock) == 0 && clock_gettime(clock, &own) == 0)
    seconds = (double)own.tv_sec + (double)own.tv_nsec / 1e9;
  if (pid == 0 && getrusage(RUSAGE_CHILDREN, &children) == 0)
    seconds += seconds_of(children.ru_utime) + seconds_of(children.ru_stime);
  lua_pushnumber(L, seconds);
  return 1;
}

int luaopen_cpu_time(lua_State *L)
{
  lua_pushcfunction(L, cpu_time);
  return 1;
}
