/* Socket I/O for a call. Returns to Lua code only when the event loop has to
 * wait, or when Lua does the I/O itself. */
#include "lua/call/exchange.h"

#include <stdbool.h>

#include "core/status.h"
#include "lua/call/can_yield.h"
#include "lua/clock.h"
#include "lua/os/sock.h"

/* After this many consecutive reads, a call yields to other coroutines. */
#define MAX_READS_PER_YIELD 16

/* Does a blocking read. Returns DQC_ETIMEOUT at the call's deadline, or
 * DQC_WANT_READ after DQL_OVERDUE_SECONDS of silence, so that Lua can check
 * for a leader change. */
static int receive_blocking(struct dql_session *s, uint8_t *room, size_t size,
                            size_t *n)
{
  lua_Number until = s->transport.last_activity + DQL_OVERDUE_SECONDS;
  if (s->call.deadline < until) until = s->call.deadline;
  for (;;) {
    lua_Number left = until - dql_now();
    if (!(left > 0)) {
      int rc = dqc_sock_recv(s->transport.sock, room, size, n);
      return rc == DQC_WANT_READ && until == s->call.deadline ? DQC_ETIMEOUT
                                                              : rc;
    }
    int ms = dql_to_milliseconds(left);
    dqc_sock_gather(s->transport.sock, ms);
    int rc = dqc_sock_recv_wait(s->transport.sock, room, size, ms, n);
    if (rc != DQC_WANT_READ) return rc;
  }
}

/* Before each read but a statement's first, returns false if the call has timed
 * out. One read is allowed after the deadline: the response may have arrived in
 * time while the program was busy elsewhere. */
static bool check_deadline(struct dql_session *s)
{
  if (!s->transport.has_read) return true;
  if (s->transport.last_activity < s->call.deadline) return true;
  return !s->transport.late_reads++;
}

/* Receives some bytes. Returns DQC_DONE, DQC_WANT_READ if the event loop has
 * to wait, or an error. */
static int receive(lua_State *L, struct dql_session *s)
{
  uint8_t *room;
  size_t size, n;
  if (!check_deadline(s)) return DQC_ETIMEOUT;
  s->transport.has_read = true;
  if (s->transport.is_blocking
          ? !dql_has_no_background_tasks(L)
          : ++s->transport.reads_since_yield > MAX_READS_PER_YIELD) {
    dqc_sock_acknowledge(s->transport.sock);
    return DQC_WANT_READ;
  }
  int rc = dqc_session_room(&s->core, &room, &size);
  if (rc) return rc;
  dqc_sock_expect(s->transport.sock, dqc_session_outstanding(&s->core));
  rc = s->transport.is_blocking
           ? receive_blocking(s, room, size, &n)
           : dqc_sock_recv(s->transport.sock, room, size, &n);
  if (rc == DQC_DONE) dqc_session_received(&s->core, n);
  return rc;
}

int dql_exchange(lua_State *L, struct dql_session *s, enum dql_want *what)
{
  struct dqc_sock *sock = s->transport.sock;
  *what = DQL_WANT_WRITE;
  if (!sock && dqc_session_unsent(&s->core)) return DQC_WANT_WRITE;
  /* A response is overdue by its own age, not by that of the call. A call of one
   * statement has only just read the clock. */
  if (sock && (s->transport.has_read || !s->call.is_single))
    s->transport.last_activity = dql_now();
  int rc = sock ? dql_send_all(sock, &s->core) : DQC_DONE;
  if (rc) return rc;
  *what = DQL_WANT_READ;
  return sock ? receive(L, s) : DQC_WANT_READ;
}
