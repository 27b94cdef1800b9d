/* A connected socket: waiting, full buffers, and every way in which a
 * connection ends. */
#define _DEFAULT_SOURCE

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "core/sock.h"
#include "core/status.h"
#include "support/check.h"
#include "support/make.h"
#include "support/peer.h"

#define LOOPBACK "127.0.0.1:0"

static void test_wait(void)
{
  struct dqc_sock sock;
  struct peer peer;
  int ready = -1;
  peer_pair(&peer, &sock, LOOPBACK);
  CHECK_EQ(dqc_sock_connected(&sock), DQC_DONE);
  long start = peer_now();
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, 50, &ready), DQC_ETIMEOUT);
  CHECK_EQ(ready, 0);
  CHECK(peer_now() - start >= 49);
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, 0, &ready), DQC_ETIMEOUT);
  int both = DQC_WANT_READ | DQC_WANT_WRITE;
  CHECK_EQ(dqc_sock_wait(&sock, both, PEER_WATCHDOG, &ready), DQC_DONE);
  CHECK_EQ(ready, DQC_WANT_WRITE);
  peer_write(&peer, "x");
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_WATCHDOG, &ready),
           DQC_DONE);
  CHECK_EQ(dqc_sock_wait(&sock, both, PEER_WATCHDOG, &ready), DQC_DONE);
  CHECK_EQ(ready, both);
  peer_unpair(&peer, &sock);
}

/* After a send, the first receive does not try to read unless a wait came
 * before. */
static void test_quiet(const char *address)
{
  struct dqc_sock sock;
  struct peer peer;
  uint8_t byte;
  size_t n;
  int ready;
  peer_pair(&peer, &sock, address);
  for (int waits = 0; waits < 2; waits++) {
    CHECK_EQ(dqc_sock_send(&sock, bytes_of("x"), &n), DQC_DONE);
    peer_write(&peer, "a");
    if (waits) {
      CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_WATCHDOG, &ready),
               DQC_DONE);
    } else {
      CHECK_EQ(dqc_sock_recv(&sock, &byte, 1, &n), DQC_WANT_READ);
      CHECK_EQ(n, 0);
    }
    CHECK_EQ(dqc_sock_recv(&sock, &byte, 1, &n), DQC_DONE);
    CHECK_EQ(n, 1);
  }
  peer_unpair(&peer, &sock);
}

/* A receive that waits: until its timeout, for bytes, or for the end. It
 * may return early; then it is called again. */
static int wait_for(struct dqc_sock *sock, int timeout, uint8_t *byte)
{
  size_t n;
  long end = peer_now() + timeout;
  int rc = DQC_WANT_READ;
  while (rc == DQC_WANT_READ && timeout > 0) {
    rc = dqc_sock_recv_wait(sock, byte, 1, timeout, &n);
    CHECK_EQ(n, rc == DQC_DONE ? 1 : 0);
    timeout = (int)(end - peer_now());
  }
  return rc;
}

static void test_recv_wait(void)
{
  struct dqc_sock sock;
  struct peer peer;
  uint8_t byte = 0;
  peer_pair_blocking(&peer, &sock, LOOPBACK);
  CHECK_EQ(fcntl(sock.fd, F_GETFL) & O_NONBLOCK, 0);
  CHECK_EQ(wait_for(&sock, 1, &byte), DQC_WANT_READ);
  long start = peer_now();
  CHECK_EQ(wait_for(&sock, 60, &byte), DQC_WANT_READ);
  CHECK(peer_now() - start >= 59);
  peer_write(&peer, "ab");
  CHECK_EQ(wait_for(&sock, PEER_HOUR, &byte), DQC_DONE);
  CHECK_EQ(byte, 'a');
  CHECK_EQ(wait_for(&sock, 20, &byte), DQC_DONE);
  CHECK_EQ(byte, 'b');
  /* The socket must not have kept the long timeout. */
  CHECK_EQ(wait_for(&sock, 20, &byte), DQC_WANT_READ);
  peer_close(&peer);
  CHECK_EQ(wait_for(&sock, PEER_WATCHDOG, &byte), DQC_ECLOSED);
  peer_unpair(&peer, &sock);
}

/* Gathering happens only after a receive, and only if many answers are due. */
static void test_gather(void)
{
  struct dqc_sock sock;
  struct peer peer;
  uint8_t byte;
  peer_pair_blocking(&peer, &sock, LOOPBACK);
  dqc_sock_expect(&sock, DQC_PACE_MIN_REPLIES);
  dqc_sock_gather(&sock, PEER_HOUR);
  CHECK_EQ(sock.pace.due, 0);
  peer_write(&peer, "ab");
  CHECK_EQ(wait_for(&sock, PEER_WATCHDOG, &byte), DQC_DONE);
  sock.pace.ns_per_reply = 100000; /* long enough for a pause */
  dqc_sock_gather(&sock, PEER_HOUR);
#ifdef __linux__
  CHECK_EQ(sock.pace.due, DQC_PACE_MIN_REPLIES);
#endif
  CHECK_EQ(wait_for(&sock, PEER_WATCHDOG, &byte), DQC_DONE);
  dqc_sock_expect(&sock, DQC_PACE_MIN_REPLIES - 1);
  dqc_sock_gather(&sock, PEER_HOUR);
  CHECK_EQ(sock.pace.due, 0);
  peer_unpair(&peer, &sock);
}

static void on_signal(int number)
{
  (void)number;
}

/* Sets a timer that sends this process a signal without effect. */
static timer_t make_timer(void)
{
  struct sigaction action;
  struct sigevent event;
  timer_t timer = 0;
  memset(&action, 0, sizeof action);
  memset(&event, 0, sizeof event);
  action.sa_handler = on_signal;
  event.sigev_notify = SIGEV_SIGNAL;
  event.sigev_signo = SIGUSR1;
  if (sigaction(SIGUSR1, &action, NULL) ||
      timer_create(CLOCK_MONOTONIC, &event, &timer)) {
    check_fatal("no timer");
  }
  return timer;
}

/* Repeats the signal every so many ms; 0 stops it. */
static void run_timer(timer_t timer, long interval)
{
  struct itimerspec time;
  memset(&time, 0, sizeof time);
  time.it_value.tv_nsec = time.it_interval.tv_nsec = interval * 1000000;
  if (timer_settime(timer, 0, &time, NULL)) check_fatal("no timer");
}

/* A signal ends a wait early, as the contract says. It is not an error. */
static void test_interrupted(void)
{
  struct dqc_sock sock;
  struct peer peer;
  timer_t timer = make_timer();
  uint8_t byte;
  size_t n = 7;
  int ready = 7;
  peer_pair_blocking(&peer, &sock, LOOPBACK);
  run_timer(timer, 10);
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_HOUR, &ready),
           DQC_ETIMEOUT);
  CHECK_EQ(ready, 0);
  CHECK_EQ(dqc_sock_recv_wait(&sock, &byte, 1, PEER_HOUR, &n), DQC_WANT_READ);
  CHECK_EQ(n, 0);
  run_timer(timer, 0);
  timer_delete(timer);
  peer_unpair(&peer, &sock);
}

/* The plain receive does not wait, even on a blocking socket. */
static void test_no_wait(void)
{
  struct dqc_sock sock;
  struct peer peer;
  uint8_t byte;
  size_t n;
  peer_pair_blocking(&peer, &sock, LOOPBACK);
  peer_write(&peer, "a");
  CHECK_EQ(wait_for(&sock, PEER_HOUR, &byte), DQC_DONE); /* sets a timeout */
  CHECK_EQ(dqc_sock_recv(&sock, &byte, 1, &n), DQC_WANT_READ);
  peer_unpair(&peer, &sock);
}

/* ---- the end ---- */

static void test_end(int by_reset)
{
  struct dqc_sock sock;
  struct peer peer;
  uint8_t byte;
  size_t n = 7;
  int ready;
  peer_pair(&peer, &sock, LOOPBACK);
  if (by_reset) {
    peer_reset(&peer);
  } else {
    peer_close(&peer);
  }
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_WATCHDOG, &ready),
           DQC_DONE);
  CHECK_EQ(dqc_sock_alive(&sock), 0);
  CHECK_EQ(dqc_sock_recv(&sock, &byte, 1, &n), DQC_ECLOSED);
  CHECK_EQ(n, 0);
  peer_unpair(&peer, &sock);
}

/* Bytes that were sent before the end are still read. */
static void test_last_words(void)
{
  struct dqc_sock sock;
  struct peer peer;
  uint8_t room[8];
  size_t n;
  int ready;
  peer_pair(&peer, &sock, LOOPBACK);
  peer_write(&peer, "bye");
  peer_close(&peer);
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_WATCHDOG, &ready),
           DQC_DONE);
  CHECK_EQ(dqc_sock_recv(&sock, room, sizeof room, &n), DQC_DONE);
  CHECK_BYTES(bytes_from(room, n), bytes_of("bye"));
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_WATCHDOG, &ready),
           DQC_DONE);
  CHECK_EQ(dqc_sock_recv(&sock, room, sizeof room, &n), DQC_ECLOSED);
  peer_unpair(&peer, &sock);
}

/* Writing to a closed connection returns a status. It does not raise
 * SIGPIPE, which would end this program. */
static void test_no_signal(const char *address)
{
  struct dqc_sock sock;
  struct peer peer;
  size_t n = 0;
  int rc = DQC_DONE;
  peer_pair(&peer, &sock, address);
  peer_close(&peer);
  for (int i = 0; rc == DQC_DONE && i < 100; i++) {
    rc = dqc_sock_send(&sock, bytes_of("x"), &n);
    usleep(1000);
  }
  CHECK_EQ(rc, DQC_ECLOSED);
  CHECK_EQ(n, 0);
  peer_unpair(&peer, &sock);
}

/* If the peer does not read, the buffers fill up, and empty again later.
 * Sending never waits for that, not even on a blocking socket. */
static void test_full(int blocking)
{
  static uint8_t block[64 * 1024];
  struct dqc_sock sock;
  struct peer peer;
  size_t n, sent = 0, read = 0;
  int rc, ready;
  if (blocking) {
    peer_pair_blocking(&peer, &sock, LOOPBACK);
  } else {
    peer_pair(&peer, &sock, LOOPBACK);
  }
  do {
    rc = dqc_sock_send(&sock, bytes_from(block, sizeof block), &n);
    sent += n;
    if (rc == DQC_DONE) continue;
    CHECK_EQ(rc, DQC_WANT_WRITE);
    CHECK_EQ(n, 0);
    /* A delayed acknowledgement may make room once more. */
    rc = dqc_sock_wait(&sock, DQC_WANT_WRITE, 20, &ready);
  } while (rc == DQC_DONE && sent < (size_t)1 << 30);
  CHECK_EQ(rc, DQC_ETIMEOUT);
  while (read < sent) read += peer_read(&peer, block, sizeof block);
  CHECK_EQ(read, sent);
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_WRITE, PEER_WATCHDOG, &ready),
           DQC_DONE);
  CHECK_EQ(dqc_sock_send(&sock, bytes_of("x"), &n), DQC_DONE);
  peer_unpair(&peer, &sock);
}

/* errno tells failures that are not the peer's fault. Here the descriptor
 * is invalid. */
static void test_no_socket(void)
{
  struct dqc_sock sock;
  uint8_t byte;
  size_t n = 7;
  dqc_sock_init(&sock);
  errno = 0;
  CHECK_EQ(dqc_sock_connected(&sock), DQC_EOS);
  CHECK_EQ(errno, EBADF);
  CHECK_EQ(dqc_sock_recv(&sock, &byte, 1, &n), DQC_EOS);
  CHECK_EQ(n, 0);
  n = 7;
  CHECK_EQ(dqc_sock_send(&sock, bytes_of("x"), &n), DQC_EOS);
  CHECK_EQ(n, 0);
  CHECK_EQ(errno, EBADF);
}

static void test_alive(void)
{
  struct dqc_sock sock;
  struct peer peer;
  int ready;
  peer_pair(&peer, &sock, LOOPBACK);
  CHECK_EQ(dqc_sock_alive(&sock), 1);
  peer_write(&peer, "x");
  CHECK_EQ(dqc_sock_wait(&sock, DQC_WANT_READ, PEER_WATCHDOG, &ready),
           DQC_DONE);
  CHECK_EQ(dqc_sock_alive(&sock), 0);
  peer_unpair(&peer, &sock);
  CHECK_EQ(dqc_sock_alive(&sock), 0);
}

/* The peer has nothing to acknowledge, so nothing can be retransmitted. */
static void test_not_retransmitting(const char *address)
{
  struct dqc_sock sock;
  struct peer peer;
  peer_pair(&peer, &sock, address);
  CHECK_EQ(dqc_sock_is_unreachable(&sock, 0), 0);
  peer_unpair(&peer, &sock);
  CHECK_EQ(dqc_sock_is_unreachable(&sock, 0), 0);
}

static void test_closed_standard_input(void)
{
  struct dqc_sock sock;
  struct peer peer;
  dqc_sock_init(&sock);
  CHECK(peer_listen(&peer, LOOPBACK));
  int saved = dup(STDIN_FILENO);
  close(STDIN_FILENO);
  CHECK_EQ(dqc_sock_connect(&sock, &peer.addr, PEER_WATCHDOG), DQC_DONE);
  CHECK(sock.fd > STDERR_FILENO);
  CHECK_EQ(fcntl(sock.fd, F_GETFD), FD_CLOEXEC);
  CHECK_EQ(fcntl(STDIN_FILENO, F_GETFD), -1);
  dup2(saved, STDIN_FILENO);
  close(saved);
  peer_accept(&peer);
  peer_unpair(&peer, &sock);
}

int main(void)
{
  char name[PEER_NAME_SIZE];
  alarm((unsigned)PEER_WATCHDOG /
        1000); /* ends the program if it waits for ever */
  peer_own_name(name);
  TEST(test_wait());
  TEST(test_quiet(name));
  TEST(test_recv_wait());
  TEST(test_gather());
  TEST(test_interrupted());
  TEST(test_no_wait());
  TEST(test_end(0));
  TEST(test_end(1));
  TEST(test_last_words());
  TEST(test_no_signal(LOOPBACK));
  TEST(test_no_signal(name));
  TEST(test_full(0));
  TEST(test_full(1));
  TEST(test_no_socket());
  TEST(test_alive());
  TEST(test_not_retransmitting(LOOPBACK));
  TEST(test_not_retransmitting(name));
  TEST(test_closed_standard_input());
  return check_done();
}
