/* Starts threads that leave signals to the host. Runs in any thread. */
#define _DEFAULT_SOURCE

#include "node/os/thread.h"

#include <signal.h>
#include <time.h>
#include <unistd.h>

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

int dqn_start_thread(pthread_t *thread, void *(*run)(void *), void *data)
{
  sigset_t before;
  block_signals(&before);
  int error = pthread_create(thread, NULL, run, data);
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
