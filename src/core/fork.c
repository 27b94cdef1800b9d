/* Counts forks and disconnects inherited sockets, in a pthread_atfork
 * handler. */
#define _POSIX_C_SOURCE 200809L

#include "core/fork.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <unistd.h>

#include "core/status.h"

static unsigned forks;
static int is_registered;

/* One bit for each tracked descriptor, up to Linux's default fs.nr_open.
 * Threads change it atomically. */
#define MAX_DESCRIPTORS (1 << 20)
static uint32_t tracked[MAX_DESCRIPTORS / 32];
static int fd_bound; /* at least the highest descriptor ever tracked */

void dqc_fork_track(int fd)
{
  if (fd >= MAX_DESCRIPTORS) return;
  __atomic_fetch_or(&fd_bound, fd, __ATOMIC_SEQ_CST);
  __atomic_fetch_or(&tracked[fd / 32], 1u << fd % 32, __ATOMIC_SEQ_CST);
}

void dqc_fork_untrack(int fd)
{
  if (fd >= MAX_DESCRIPTORS) return;
  __atomic_fetch_and(&tracked[fd / 32], ~(1u << fd % 32), __ATOMIC_SEQ_CST);
}

/* The descriptor must stay in use, because its owner closes it later. */
static void replace_with_empty_pipe(int fd)
{
  int ends[2];
  if (pipe(ends)) return;
  if (dup2(ends[0], fd) == fd) (void)fcntl(fd, F_SETFD, FD_CLOEXEC);
  close(ends[0]);
  close(ends[1]);
}

/* Needs no lock: a new child process has only one thread. */
static void on_fork_in_child(void)
{
  int saved = errno;
  forks++;
  for (int fd = 0; fd <= fd_bound; fd++) {
    if (!(tracked[fd / 32] & 1u << fd % 32)) continue;
    dqc_fork_untrack(fd);
    replace_with_empty_pipe(fd);
  }
  errno = saved;
}

/* Threads that race here may each register the handler, so that a fork is
 * counted more than once. That is harmless, whereas a mutex held during a fork
 * would stay locked forever in the child. */
int dqc_fork_watch(void)
{
  if (__atomic_load_n(&is_registered, __ATOMIC_ACQUIRE)) return DQC_DONE;
  if (pthread_atfork(NULL, NULL, on_fork_in_child)) return DQC_ENOMEM;
  __atomic_store_n(&is_registered, 1, __ATOMIC_RELEASE);
  return DQC_DONE;
}

unsigned dqc_fork_count(void)
{
  return forks;
}
