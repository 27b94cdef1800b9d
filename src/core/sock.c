/* The client's TCP and Unix stream sockets, tuned to save system calls. */
#define _GNU_SOURCE /* struct tcp_info of musl */

#include "core/sock.h"

#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#include "core/fork.h"
#include "core/ip.h"
#include "core/poll.h"
#include "core/status.h"
#include "core/system.h"

/* Blocking sockets save calls to poll(), but are used only on Linux. Elsewhere
 * they could block past a deadline: SO_SNDTIMEO does not limit connect(), and
 * on macOS send() ignores MSG_DONTWAIT. */
#define MAY_BLOCK DQC_LINUX

/* With these TCP keepalive settings, a dead peer is detected within a minute.
 * TCP_USER_TIMEOUT would also end the connection to a healthy node that does not
 * read during a slow statement, so dqc_sock_is_unreachable takes its place. */
#define KEEPALIVE_IDLE_SECONDS 30 /* before the first probe */
#define KEEPALIVE_INTERVAL_SECONDS 5 /* between probes */
#define KEEPALIVE_PROBES 3

/* Waits shorter than this use poll() if the socket's SO_RCVTIMEO is too long
 * for them, instead of lowering it. */
#define SHORT_WAIT_MS 100

void dqc_sock_init(struct dqc_sock *sock)
{
  memset(sock, 0, sizeof *sock);
  sock->fd = -1;
  sock->forks = dqc_fork_count();
}

bool dqc_sock_inherited(const struct dqc_sock *sock)
{
  return sock->forks != dqc_fork_count();
}

void dqc_sock_close(struct dqc_sock *sock)
{
  if (sock->fd >= 0) {
    dqc_fork_untrack(sock->fd);
    close(sock->fd);
  }
  dqc_sock_init(sock);
}

/* ---- connect ---- */

/* Errors are ignored: a connection works without any of these options. */
static void set_option(int fd, int level, int option, int value)
{
  (void)setsockopt(fd, level, option, &value, sizeof value);
}

/* Enables TCP_NODELAY and keepalive, once, just before the second send. The
 * first request needs neither: Nagle's algorithm does not delay it, and its
 * reply has a deadline. This saves five system calls on a connection that is
 * used only once, as in leader discovery. */
static void tune(struct dqc_sock *sock)
{
  int fd = sock->fd;
  if (!sock->has_sent || sock->tuned) return;
  sock->tuned = true;
  if (!sock->tcp) return;
  set_option(fd, IPPROTO_TCP, TCP_NODELAY, 1);
  set_option(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
#ifdef TCP_KEEPIDLE
  set_option(fd, IPPROTO_TCP, TCP_KEEPIDLE, KEEPALIVE_IDLE_SECONDS);
  set_option(fd, IPPROTO_TCP, TCP_KEEPINTVL, KEEPALIVE_INTERVAL_SECONDS);
#endif
#ifdef TCP_KEEPCNT
  set_option(fd, IPPROTO_TCP, TCP_KEEPCNT, KEEPALIVE_PROBES);
#endif
}

static int set_time(int fd, int option, int ms)
{
  struct timeval tv = {ms / 1000, ms % 1000 * 1000};
  return setsockopt(fd, SOL_SOCKET, option, &tv, sizeof tv);
}

/* Creates the socket. With a nonzero timeout it is blocking, and connect()
 * takes at most that long. */
static int open_socket(struct dqc_sock *sock, int family, int timeout_ms)
{
  int mode = timeout_ms ? 0 : SOCK_NONBLOCK;
  sock->fd =
      dqc_adopt_socket(socket(family, SOCK_STREAM | SOCK_CLOEXEC | mode, 0));
  if (sock->fd < 0) return DQC_EOS;
  dqc_fork_track(sock->fd);
  if (timeout_ms) (void)set_time(sock->fd, SO_SNDTIMEO, timeout_ms);
  return DQC_DONE;
}

/* Repeats a non-blocking connect() and returns true if the connection is
 * already established. That is usual on the same machine, and saves a poll().
 * If it is still in progress, errno stays EINPROGRESS. Linux only: elsewhere,
 * a second connect() does not report why the first one failed. */
static bool connect_again(int fd, const struct sockaddr *to, socklen_t len)
{
  if (!DQC_LINUX) return false;
  if (connect(fd, to, len) == 0 || errno == EISCONN) return true;
  if (errno == EALREADY) errno = EINPROGRESS;
  return false;
}

static int begin_connect(struct dqc_sock *sock, const struct sockaddr *to,
                         socklen_t len, int timeout_ms)
{
  if (!MAY_BLOCK) timeout_ms = 0;
  int rc = open_socket(sock, to->sa_family, timeout_ms);
  if (rc) return rc;
  if (connect(sock->fd, to, len) == 0) return DQC_DONE;
  if (errno == EINPROGRESS && !timeout_ms &&
      connect_again(sock->fd, to, len)) {
    return DQC_DONE;
  }
  if (errno == EINPROGRESS || errno == EINTR) return DQC_WANT_WRITE;
  int cause = errno;
  dqc_sock_close(sock);
  errno = cause;
  return DQC_EOS;
}

static int connect_path(struct dqc_sock *sock, const struct dqc_addr *addr,
                        int timeout_ms)
{
  struct sockaddr_un to;
  size_t skip = addr->kind == DQC_ADDR_ABSTRACT ? 1 : 0;
  memset(&to, 0, sizeof to);
  to.sun_family = AF_UNIX;
  if (addr->path.len > sizeof to.sun_path - 1 - skip) return DQC_EVALUE;
  memcpy(to.sun_path + skip, addr->path.ptr, addr->path.len);
  size_t len = offsetof(struct sockaddr_un, sun_path) + skip + addr->path.len +
               (skip ? 0 : 1);
  return begin_connect(sock, (struct sockaddr *)&to, (socklen_t)len,
                       timeout_ms);
}

int dqc_sock_connect(struct dqc_sock *sock, const struct dqc_addr *addr,
                     int timeout_ms)
{
  struct addrinfo *list;
  dqc_sock_close(sock);
  if (addr->kind != DQC_ADDR_TCP) return connect_path(sock, addr, timeout_ms);
  int rc = dqc_ip_parse(addr, &list);
  if (rc) return rc;
  sock->tcp = true;
  rc = begin_connect(sock, list->ai_addr, list->ai_addrlen, timeout_ms);
  freeaddrinfo(list);
  return rc;
}

int dqc_sock_connected(struct dqc_sock *sock)
{
  int cause = 0;
  socklen_t len = sizeof cause;
  if (getsockopt(sock->fd, SOL_SOCKET, SO_ERROR, &cause, &len)) {
    return DQC_EOS;
  }
  errno = cause;
  return cause ? DQC_EOS : DQC_DONE;
}

int dqc_sock_block(struct dqc_sock *sock)
{
  if (!MAY_BLOCK) return DQC_DONE;
  int flags = fcntl(sock->fd, F_GETFL);
  if (flags < 0) return DQC_EOS;
  return fcntl(sock->fd, F_SETFL, flags & ~O_NONBLOCK) ? DQC_EOS : DQC_DONE;
}

/* ---- sending and receiving ---- */

/* Sends a TCP ACK now. The server (Nagle's algorithm) holds back further
 * frames until the previous one is acknowledged, which our kernel would delay
 * by 40 ms (docs/internals/protocol.md 5). This is needed only if we have
 * received data since our last send, which itself carries an ACK.
 *
 * TCP_QUICKACK = 2 sends a single ACK, so that pipelined replies can
 * accumulate again. 1 also makes later ACKs immediate (Linux,
 * __tcp_sock_set_quickack). */
void dqc_sock_acknowledge(struct dqc_sock *sock)
{
#ifdef TCP_QUICKACK
  if (sock->tcp && sock->received) {
    set_option(sock->fd, IPPROTO_TCP, TCP_QUICKACK,
               sock->due >= DQC_PACE_MIN_REPLIES ? 2 : 1);
  }
#else
  (void)sock;
#endif
}

static int receive(struct dqc_sock *sock, uint8_t *room, size_t size,
                   int flags, size_t *n)
{
  ssize_t got = recv(sock->fd, room, size, flags);
  *n = 0;
  if (got > 0) {
    *n = (size_t)got;
    sock->received = true;
    return DQC_DONE;
  }
  if (got == 0 || errno == ECONNRESET) return DQC_ECLOSED;
  if (errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR) {
    return DQC_WANT_READ;
  }
  return DQC_EOS;
}

int dqc_sock_recv(struct dqc_sock *sock, uint8_t *room, size_t size, size_t *n)
{
  *n = 0;
  if (sock->just_sent) {
    sock->just_sent = false;
    return DQC_WANT_READ;
  }
  dqc_sock_acknowledge(sock);
  return receive(sock, room, size, MSG_DONTWAIT, n);
}

static int64_t nanoseconds(void)
{
  struct timespec ts;
  clock_gettime(CLOCK_MONOTONIC, &ts);
  return (int64_t)ts.tv_sec * 1000000000 + ts.tv_nsec;
}

void dqc_sock_expect(struct dqc_sock *sock, size_t due)
{
  sock->due = due;
}

/* Sleeps briefly before the next TCP acknowledgement, so that pipelined
 * replies arrive in one batch. Does nothing on systems without TCP_QUICKACK,
 * where we cannot control when acknowledgements are sent. */
void dqc_sock_gather(struct dqc_sock *sock, int timeout)
{
#ifdef TCP_QUICKACK
  if (!sock->tcp || !sock->received || sock->due < DQC_PACE_MIN_REPLIES) {
    dqc_pace_restart(&sock->pace);
    return;
  }
  int64_t begin = nanoseconds();
  int64_t pause = dqc_pace_pause(&sock->pace, sock->due, begin);
  if (pause == 0 || timeout < 2) return;
  struct timespec ts = {0, (long)pause};
  nanosleep(&ts, NULL);
  dqc_pace_paused(&sock->pace, pause, nanoseconds() - begin);
#else
  (void)sock;
  (void)timeout;
  (void)nanoseconds;
#endif
}

/* Adjusts SO_RCVTIMEO so that a blocking recv(), which saves a poll(), returns
 * within `timeout` ms. To avoid a setsockopt() per receive, it is set to half
 * of `timeout` and then left alone, unless it exceeds a later timeout or is
 * less than an eighth of it. */
static void set_recv_timeout(struct dqc_sock *sock, int timeout)
{
  bool too_long = sock->recv_timeout_ms > timeout && timeout >= SHORT_WAIT_MS;
  if (sock->recv_timeout_ms > 0 && timeout / 8 <= sock->recv_timeout_ms &&
      !too_long)
    return;
  int half = timeout / 2;
  if (half < 1) return;
  if (!set_time(sock->fd, SO_RCVTIMEO, half)) sock->recv_timeout_ms = half;
}

int dqc_sock_recv_wait(struct dqc_sock *sock, uint8_t *room, size_t size,
                       int timeout, size_t *n)
{
  int ready;
  *n = 0;
  sock->just_sent = false;
  dqc_sock_acknowledge(sock);
  if (MAY_BLOCK) set_recv_timeout(sock, timeout);
  if (sock->recv_timeout_ms > 0 && sock->recv_timeout_ms <= timeout) {
    return receive(sock, room, size, 0, n);
  }
  int rc = dqc_sock_wait(sock, DQC_WANT_READ, timeout, &ready);
  if (rc) return rc == DQC_ETIMEOUT ? DQC_WANT_READ : rc;
  return receive(sock, room, size, MSG_DONTWAIT, n);
}

int dqc_sock_send(struct dqc_sock *sock, struct dqc_bytes bytes, size_t *n)
{
  tune(sock);
  ssize_t sent =
      send(sock->fd, bytes.ptr, bytes.len, MSG_NOSIGNAL | MSG_DONTWAIT);
  *n = 0;
  if (sent >= 0) {
    *n = (size_t)sent;
    sock->received = false;
    sock->just_sent = (size_t)sent == bytes.len;
    sock->has_sent = true;
    return DQC_DONE;
  }
  if (errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR) {
    return DQC_WANT_WRITE;
  }
  return errno == EPIPE || errno == ECONNRESET ? DQC_ECLOSED : DQC_EOS;
}

/* ---- waiting ---- */

int dqc_sock_wait(struct dqc_sock *sock, int wanted, int timeout, int *ready)
{
  struct dqc_poll one = {sock->fd, wanted, 0};
  int rc = dqc_poll_wait(&one, 1, timeout);
  *ready = one.ready;
  if (one.ready & DQC_WANT_READ) sock->just_sent = false;
  return rc;
}

bool dqc_sock_is_unreachable(const struct dqc_sock *sock, unsigned silent_ms)
{
#if DQC_LINUX
  struct tcp_info info;
  socklen_t len = sizeof info;
  if (!sock->tcp) return false;
  if (getsockopt(sock->fd, IPPROTO_TCP, TCP_INFO, &info, &len)) return false;
  return (info.tcpi_retransmits >= 2 || info.tcpi_probes >= 3) &&
         info.tcpi_last_ack_recv >= silent_ms;
#else
  (void)sock;
  (void)silent_ms;
  return false;
#endif
}

bool dqc_sock_alive(struct dqc_sock *sock)
{
  uint8_t byte;
  if (sock->fd < 0) return false;
  ssize_t n = recv(sock->fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT);
  return n < 0 && (errno == EAGAIN || errno == EWOULDBLOCK);
}
