/* Starts threads that leave signals to the host. Runs in any thread. */
#define _DEFAULT_SOURCE

#include "node/os/thread.h"

#include <signal.h>
#include <time.h>
#include <unistd.h>

/* SQLite recurses, and musl's default is only 128 KB. This is glibc's usual
 * default. Only the pages in use take up memory. */
#define MIN_STACK_BYTES ((size_t)8 << 20)

static void block_signals(sigset_t *before)
{
  static const int faults[] = {SIGSEGV, SIGBUS,  SIGFPE,
                               SIGILL,  SIGABRT, SIGTRAP};
  sigset_t mask;
  sigfillset(&mask);
  for (size_t i = 0; i < sizeof faults / sizeof *faults; i++)
    sigdelset(&mask, faults[i]);
  pthread_sigmask(SIG_SETMASK, &mask, before);
}

int dqn_without_signals(int (*function)(void *), void *data)
{
  sigset_t before;
  block_signals(&before);
  int result = function(data);
  pthread_sigmask(SIG_SETMASK, &before, NULL);
  return result;
}

int dqn_create_thread(pthread_t *thread, const pthread_attr_t *attributes,
                      void *(*run)(void *), void *data)
{
  if (attributes) return pthread_create(thread, attributes, run, data);
  pthread_attr_t defaults;
  size_t size = 0;
  pthread_attr_init(&defaults);
  pthread_attr_getstacksize(&defaults, &size);
  pthread_attr_setstacksize(&defaults,
                            size > MIN_STACK_BYTES ? size : MIN_STACK_BYTES);
  int error = pthread_create(thread, &defaults, run, data);
  pthread_attr_destroy(&defaults);
  return error;
}

int dqn_start_thread(pthread_t *thread, void *(*run)(void *), void *data)
{
  sigset_t before;
  block_signals(&before);
  int error = dqn_create_thread(thread, NULL, run, data);
  pthread_sigmask(SIG_SETMASK, &before, NULL);
  return error;
}

/* libdqlite writes to sockets without MSG_NOSIGNAL, even in libuv's thread
 * pool, which may be older than the node and so lack its signal mask. */
void dqn_ignore_sigpipe(void)
{
  struct sigaction action;
  if (sigaction(SIGPIPE, NULL, &action) != 0) return;
  if (action.sa_flags & SA_SIGINFO || action.sa_handler != SIG_DFL) return;
  action.sa_handler = SIG_IGN;
  sigaction(SIGPIPE, &action, NULL);
}

static int64_t read_clock(clockid_t clock)
{
  struct timespec now;
  clock_gettime(clock, &now);
  return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

int64_t dqn_now(void)
{
  return read_clock(CLOCK_MONOTONIC);
}

int64_t dqn_coarse_now(void)
{
  return read_clock(CLOCK_MONOTONIC_COARSE);
}

int64_t dqn_boot_time_us(void)
{
  struct timespec now;
  clock_gettime(CLOCK_BOOTTIME, &now);
  return (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

int64_t dqn_wall_clock(void)
{
  return read_clock(CLOCK_REALTIME);
}

/* The variable is cleared first, so that a process that another thread forks
 * meanwhile never closes the descriptor twice. */
void dqn_close(int *fd)
{
  int copy = *fd;
  *fd = -1;
  if (copy >= 0) close(copy);
}
