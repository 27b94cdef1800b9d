/* Detects pauses of the machine. A thread on each processor measures how late
 * it wakes up. The threads take no descriptors and no signals, and exist only
 * between watch() and stop(). */
#define _GNU_SOURCE

#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "lua/compat.h"

#define MONITOR "spec.support.pauses"
#define TICK_NS 2000000
#define MAX_THREADS 16

struct sleeper {
  pthread_t thread;
  int cpu;
  int must_stop; /* atomic */
  double woke, longest; /* seconds; the thread's own until it is joined */
};

struct monitor {
  pid_t owner; /* a forked child has no threads to join */
  int count;
  struct sleeper sleepers[MAX_THREADS];
};

static double now(void)
{
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static void pin_to(int cpu)
{
  cpu_set_t set;
  CPU_ZERO(&set);
  CPU_SET((size_t)cpu, &set);
  sched_setaffinity(0, sizeof set, &set);
}

/* Delays in close succession add up to one pause: each tick forgives only as
 * much delay as its own length. */
static void *measure(void *argument)
{
  static const struct timespec tick = {0, TICK_NS};
  struct sleeper *self = argument;
  double delay = 0;
  int is_last;
  pin_to(self->cpu);
  do {
    is_last = __atomic_load_n(&self->must_stop, __ATOMIC_RELAXED);
    if (!is_last) nanosleep(&tick, NULL);
    double before = self->woke;
    self->woke = now();
    delay += self->woke - before - 2 * TICK_NS / 1e9;
    if (delay < 0) delay = 0;
    if (delay > self->longest) self->longest = delay;
  } while (!is_last);
  return NULL;
}

static int add_sleeper(struct monitor *monitor, int cpu)
{
  struct sleeper *sleeper = &monitor->sleepers[monitor->count];
  sigset_t all, before;
  *sleeper = (struct sleeper){.cpu = cpu, .woke = now()};
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  int error = pthread_create(&sleeper->thread, NULL, measure, sleeper);
  pthread_sigmask(SIG_SETMASK, &before, NULL);
  if (!error) monitor->count++;
  return error;
}

/* watch() -> a monitor */
static int watch(lua_State *L)
{
  struct monitor *monitor = lua_newuserdata(L, sizeof *monitor);
  cpu_set_t cpus;
  *monitor = (struct monitor){.owner = getpid()};
  luaL_getmetatable(L, MONITOR);
  lua_setmetatable(L, -2);
  if (sched_getaffinity(0, sizeof cpus, &cpus)) {
    return luaL_error(L, "cannot list the processors");
  }
  for (int cpu = 0; cpu < CPU_SETSIZE && monitor->count < MAX_THREADS; cpu++) {
    int error = CPU_ISSET((size_t)cpu, &cpus) ? add_sleeper(monitor, cpu) : 0;
    if (error) return luaL_error(L, "pthread_create: %s", strerror(error));
  }
  return 1;
}

/* stop(monitor) -> the longest pause, in seconds */
static int stop(lua_State *L)
{
  struct monitor *monitor = luaL_checkudata(L, 1, MONITOR);
  int count = monitor->owner == getpid() ? monitor->count : 0;
  double longest = 0;
  for (int i = 0; i < count; i++) {
    __atomic_store_n(&monitor->sleepers[i].must_stop, 1, __ATOMIC_RELAXED);
  }
  for (int i = 0; i < count; i++) {
    struct sleeper *sleeper = &monitor->sleepers[i];
    pthread_join(sleeper->thread, NULL);
    if (sleeper->longest > longest) longest = sleeper->longest;
  }
  monitor->count = 0;
  lua_pushnumber(L, longest);
  return 1;
}

DQL_EXPORT int luaopen_spec_support_pauses(lua_State *L);

DQL_EXPORT int luaopen_spec_support_pauses(lua_State *L)
{
  static const luaL_Reg functions[] = {
      {"watch", watch}, {"stop", stop}, {NULL, NULL}};
  luaL_newmetatable(L, MONITOR);
  lua_pushcfunction(L, stop);
  lua_setfield(L, -2, "__gc");
  lua_newtable(L);
  dql_setfuncs(L, functions);
  return 1;
}
