/* Hides the differences between the socket APIs of Linux and other systems.
 * Include this file after <sys/socket.h>. Build with -DDQC_PORTABLE to test
 * the non-Linux code paths on Linux. */
#ifndef DQC_SYSTEM_H
#define DQC_SYSTEM_H

#include <fcntl.h>
#include <unistd.h>

#if defined(__linux__) && !defined(DQC_PORTABLE)
#define DQC_LINUX 1
#else
#define DQC_LINUX 0
#endif

#ifdef DQC_PORTABLE
#undef SOCK_CLOEXEC
#undef SOCK_NONBLOCK
#undef TCP_QUICKACK
#endif

/* Define missing flags as 0. dqc_adopt_socket then gets the same effect with
 * fcntl() and setsockopt(). */
#ifndef MSG_NOSIGNAL
#define MSG_NOSIGNAL 0
#endif
#ifndef SOCK_CLOEXEC
#define SOCK_CLOEXEC 0
#define SOCK_NONBLOCK 0
#endif

#if !defined(TCP_KEEPIDLE) && defined(TCP_KEEPALIVE) /* macOS */
#define TCP_KEEPIDLE TCP_KEEPALIVE
#endif

/* Applies to a new socket what this system cannot request through flags:
 * close-on-exec, non-blocking mode (for every socket, if SOCK_NONBLOCK is
 * missing) and no SIGPIPE. Returns its descriptor or -1. That is never the one
 * of a closed standard stream, to which the program may still print. */
static inline int dqc_adopt_socket(int fd)
{
  if (fd >= 0 && fd <= STDERR_FILENO) {
    int moved = fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    close(fd);
    fd = moved;
  }
  if (fd < 0) return fd;
  if (!SOCK_CLOEXEC) {
    (void)fcntl(fd, F_SETFD, FD_CLOEXEC);
    (void)fcntl(fd, F_SETFL, O_NONBLOCK);
  }
#ifdef SO_NOSIGPIPE
  int on = 1;
  (void)setsockopt(fd, SOL_SOCKET, SO_NOSIGPIPE, &on, sizeof on);
#endif
  return fd;
}

#endif
