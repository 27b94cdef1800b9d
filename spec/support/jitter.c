/* A preloaded library for `make test-jitter`. It delays every call of one
 * kind, so that an order of events that is normally rare becomes the usual
 * one. The variable JITTER names the kind. */
#define _GNU_SOURCE
/* These would rename some of the functions that are defined here. */
#undef _FILE_OFFSET_BITS
#undef _TIME_BITS
#undef _FORTIFY_SOURCE

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* All but one of these stay 0. */
static useconds_t allocate_ms, disk_ms, thread_ms, net_ms;

/* attempts.lua cannot detect these delays, so they are below its margin. */
__attribute__((constructor)) static void configure(void)
{
  const char *kind = getenv("JITTER");
  if (!kind) return;
  if (strcmp(kind, "allocate") == 0) allocate_ms = 320;
  if (strcmp(kind, "disk") == 0) disk_ms = 40;
  if (strcmp(kind, "thread") == 0) thread_ms = 40;
  if (strcmp(kind, "net") == 0) net_ms = 2;
}

static void delay(useconds_t ms)
{
  int before = errno;
  if (ms > 0) usleep(1000 * ms);
  errno = before;
}

#define DELAYED(ms, name, parameters, ...)                                    \
  int name parameters                                                         \
  {                                                                           \
    delay(ms);                                                                \
    return REAL(name)(__VA_ARGS__);                                           \
  }

DELAYED(allocate_ms, posix_fallocate, (int fd, off_t at, off_t n), fd, at, n)
DELAYED(disk_ms, ftruncate, (int fd, off_t n), fd, n)
DELAYED(disk_ms, rename, (const char *from, const char *to), from, to)
DELAYED(disk_ms, fsync, (int fd), fd)
DELAYED(disk_ms, fdatasync, (int fd), fd)
DELAYED(net_ms, listen, (int fd, int backlog), fd, backlog)
DELAYED(net_ms, connect, (int fd, const struct sockaddr *to, socklen_t n), fd,
        to, n)

/* Only a poll that may wait is delayed. A busy loop must keep its pace, since
 * the node batches responses only within a millisecond. */
DELAYED(ms ? net_ms : 0, poll, (struct pollfd * fds, nfds_t n, int ms), fds, n,
        ms)
DELAYED(ms ? net_ms : 0, epoll_wait,
        (int fd, struct epoll_event *events, int n, int ms), fd, events, n, ms)
DELAYED(ms ? net_ms : 0, epoll_pwait,
        (int fd, struct epoll_event *events, int n, int ms,
         const sigset_t *mask),
        fd, events, n, ms, mask)

#ifdef __GLIBC__
DELAYED(allocate_ms, posix_fallocate64, (int fd, off64_t at, off64_t n), fd,
        at, n)
DELAYED(disk_ms, ftruncate64, (int fd, off64_t n), fd, n)
#endif

struct start {
  void *(*run)(void *);
  void *argument;
};

static void *start_late(void *argument)
{
  struct start start = *(struct start *)argument;
  free(argument);
  delay(thread_ms);
  return start.run(start.argument);
}

/* Delays the new thread rather than its creator. */
int pthread_create(pthread_t *thread, const pthread_attr_t *attributes,
                   void *(*run)(void *), void *argument)
{
  struct start *start = malloc(sizeof(*start));
  if (!start) return EAGAIN;
  *start = (struct start){run, argument};
  int error = REAL(pthread_create)(thread, attributes, start_late, start);
  if (error) free(start);
  return error;
}
