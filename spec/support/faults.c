/* Preloaded into a node. Its disk is full while the file $FAULTS.disk
 * exists, which contains the number of free bytes. Its clock is wrong by the
 * number of seconds in $FAULTS.clock; the monotonic clock never jumps.
 * Storing its term or its vote takes the milliseconds in $FAULTS.vote. */
#define _GNU_SOURCE

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* Does this fault exist? Reads its number. */
static bool is_faulty(const char *what, long long *number)
{
  char path[4096], text[32] = "";
  int before = errno;
  snprintf(path, sizeof(path), "%s.%s", getenv("FAULTS"), what);
  int file = (int)syscall(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC);
  bool found = file >= 0 && read(file, text, sizeof(text) - 1) > 0;
  if (file >= 0) close(file);
  errno = before;
  *number = atoll(text);
  return found;
}

/* libuv opens files with this function. */
int open64(const char *path, int flags, ...)
{
  long long left;
  va_list rest;
  va_start(rest, flags);
  mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  if (strstr(path, "/metadata") && is_faulty("vote", &left))
    usleep((useconds_t)left * 1000);
  if (flags & O_CREAT && is_faulty("disk", &left) && left == 0) {
    errno = ENOSPC;
    return -1;
  }
  return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

int posix_fallocate(int file, off_t from, off_t size)
{
  long long left;
  if (is_faulty("disk", &left) && size > left) return ENOSPC;
  return syscall(SYS_fallocate, file, 0, from, size) ? errno : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
  long long seconds;
  if (syscall(SYS_clock_gettime, clock, now) != 0) return -1;
  bool jumps = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
  if (jumps && is_faulty("clock", &seconds)) now->tv_sec += seconds;
  return 0;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone)
{
  struct timespec exact;
  (void)zone;
  clock_gettime(CLOCK_REALTIME, &exact);
  now->tv_sec = exact.tv_sec;
  now->tv_usec = exact.tv_nsec / 1000;
  return 0;
}

time_t time(time_t *now)
{
  struct timespec exact;
  clock_gettime(CLOCK_REALTIME, &exact);
  if (now) *now = exact.tv_sec;
  return exact.tv_sec;
}
