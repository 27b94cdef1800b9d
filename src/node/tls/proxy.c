/* The TLS proxy; see proxy.h. Everything but the exported functions and what
 * they call runs in the proxy's thread. A connection can close in any of its
 * states:
 *
 *   from a client:  INCOMING_HANDSHAKE -> WAITING -> FORWARDING, or handed off
 *   to a node:      DIALED -> OUTGOING_HANDSHAKE -> FORWARDING
 *  */
#define _GNU_SOURCE /* POLLRDHUP, SOCK_CLOEXEC */

#include "node/tls/proxy.h"

#include <errno.h>
#include <netdb.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/un.h>

#include "node/os/assert.h"
#include "node/os/loop_thread.h"
#include "node/os/net.h"
#include "node/os/thread.h"
#include "node/tls/events.h"
#include "node/tls/handoff.h"

#define CONNECT_TIMEOUT_MS 5000
#define HANDSHAKE_TIMEOUT_MS 5000
#define MAX_INCOMING_HANDSHAKES 256
#define BACKLOG_RETRY_MS 50
/* A whole TLS record, so OpenSSL holds nothing back */
#define BUFFER_BYTES 16384

enum state {
  DIALED, /* on its way from dqn_proxy_dial to the proxy's thread */
  OUTGOING_HANDSHAKE,
  INCOMING_HANDSHAKE,
  WAITING, /* for room in the backlog of the node's socket */
  FORWARDING,
  STATE_COUNT
};

/* Plaintext that has been read from one side but not yet written to the
 * other */
struct buffer {
  int begin, end;
  char bytes[BUFFER_BYTES];
};

struct connection {
  struct proxy *proxy;
  enum state state;
  struct connection *older, *newer; /* in the queue of that state */
  void *tls;
  struct dqn_watcher peer; /* the TCP socket, with TLS */
  struct dqn_watcher node; /* the local socket; attached while FORWARDING */
  struct buffer to_node, to_peer;
  char address[264]; /* of the peer */
};

struct queue {
  struct connection *oldest, *newest;
  int length;
};

struct proxy {
  struct dqn_loop_thread thread;
  struct dqt_endpoint *endpoint;
  int listener; /* or -1 */
  enum dqn_proxy_mode mode;
  struct sockaddr_un name; /* of the node's socket */
  socklen_t name_size;
  struct queue queues[STATE_COUNT];
  pthread_mutex_t lock; /* Protects queues[DIALED]. Never held during I/O. */
};

/* ---- states ---- */

static void enqueue(struct connection *conn, enum state state)
{
  struct queue *queue = &conn->proxy->queues[state];
  conn->state = state;
  conn->older = queue->newest;
  conn->newer = NULL;
  *(conn->older ? &conn->older->newer : &queue->oldest) = conn;
  queue->newest = conn;
  queue->length++;
}

static void dequeue(struct connection *conn)
{
  struct queue *queue = &conn->proxy->queues[conn->state];
  *(conn->older ? &conn->older->newer : &queue->oldest) = conn->newer;
  *(conn->newer ? &conn->newer->older : &queue->newest) = conn->older;
  queue->length--;
}

static void change_state(struct connection *conn, enum state from,
                         enum state to)
{
  DQN_ASSERT(conn->state == from);
  dequeue(conn);
  enqueue(conn, to);
}

static void close_connection(struct connection *conn)
{
  if (conn->tls) conn->proxy->endpoint->close(conn->tls);
  dqn_watcher_close(&conn->peer);
  dqn_watcher_close(&conn->node);
  dequeue(conn);
  free(conn);
}

/* ---- forwarding ---- */

/* Like the endpoint's functions, these return the number of bytes, 0 if the
 * call would block, or -1 if the connection has ended. */
typedef int io_function(struct connection *conn, char *bytes, int size);

static int io_result(ssize_t n)
{
  if (n > 0) return (int)n;
  return n < 0 && errno == EAGAIN ? 0 : -1;
}

static int read_node(struct connection *conn, char *bytes, int size)
{
  return io_result(recv(conn->node.fd, bytes, (size_t)size, 0));
}

static int write_node(struct connection *conn, char *bytes, int size)
{
  return io_result(send(conn->node.fd, bytes, (size_t)size, MSG_NOSIGNAL));
}

static int read_peer(struct connection *conn, char *bytes, int size)
{
  return conn->proxy->endpoint->receive(conn->tls, bytes, size);
}

static int write_peer(struct connection *conn, char *bytes, int size)
{
  return conn->proxy->endpoint->send(conn->tls, bytes, size);
}

static bool is_empty(const struct buffer *buffer)
{
  return buffer->begin == buffer->end;
}

/* Reads only into an empty buffer, so a slow receiver slows the sender down
 * and gets everything that precedes the end of the stream. Returns 0 or -1. */
static int copy(struct connection *conn, struct buffer *buffer,
                io_function *input, io_function *output)
{
  if (is_empty(buffer)) {
    int received = input(conn, buffer->bytes, BUFFER_BYTES);
    if (received <= 0) return received;
    buffer->begin = 0;
    buffer->end = received;
  }
  int sent =
      output(conn, buffer->bytes + buffer->begin, buffer->end - buffer->begin);
  if (sent < 0) return -1;
  buffer->begin += sent;
  return 0;
}

static int events_for(const struct buffer *input, const struct buffer *output)
{
  return (is_empty(input) ? UV_READABLE : 0) |
         (is_empty(output) ? 0 : UV_WRITABLE);
}

/* This and the following steps return -1 if the connection must be closed, or
 * 0. */
static int forward(struct connection *conn)
{
  struct buffer *to_node = &conn->to_node, *to_peer = &conn->to_peer;
  DQN_ASSERT(conn->state == FORWARDING);
  if (copy(conn, to_node, read_peer, write_node) ||
      copy(conn, to_peer, read_node, write_peer))
    return -1;
  dqn_watcher_set_events(&conn->peer, events_for(to_node, to_peer));
  dqn_watcher_set_events(&conn->node, events_for(to_peer, to_node));
  return 0;
}

static int start_forwarding(struct connection *conn, enum state from)
{
  change_state(conn, from, FORWARDING);
  dqn_watcher_set_timeout(&conn->peer, 0);
  if (dqn_watcher_attach(&conn->node, &conn->proxy->thread, 0)) return -1;
  return forward(conn);
}

/* ---- from the handshake to the node ---- */

static int continue_handshake(struct connection *conn)
{
  const char *reason;
  const struct dqt_endpoint *endpoint = conn->proxy->endpoint;
  int wanted = endpoint->handshake(conn->tls, &reason);
  if (wanted < 0 && reason)
    dqn_log_handshake(conn->address, endpoint->identity(conn->tls)->name,
                      conn->state == INCOMING_HANDSHAKE, reason);
  if (wanted < 0) return -1;
  if (wanted > 0) {
    dqn_watcher_set_events(&conn->peer,
                           wanted == POLLIN ? UV_READABLE : UV_WRITABLE);
    return 0;
  }
  if (conn->state == OUTGOING_HANDSHAKE) /* dqn_proxy_dial waits for a byte */
    return write_node(conn, "", 1) == 1
               ? start_forwarding(conn, OUTGOING_HANDSHAKE)
               : -1;
  change_state(conn, INCOMING_HANDSHAKE, WAITING);
  dqn_watcher_set_timeout(&conn->peer, 0);
  dqn_watcher_set_events(&conn->peer, UV_DISCONNECT);
  return 0;
}

/* Frees the connection if it succeeds. Returns 0 or an errno. */
static int hand_off(struct connection *conn)
{
  struct proxy *proxy = conn->proxy;
  struct dqn_handoff handoff = {proxy->endpoint, conn->tls, conn->peer.fd};
  DQN_ASSERT(conn->state == WAITING);
  dqn_watcher_detach(&conn->peer); /* the node may close the socket at once */
  int error = dqn_handoff_push(&handoff, &proxy->name, proxy->name_size);
  if (error)
    return dqn_watcher_attach(&conn->peer, &proxy->thread, UV_DISCONNECT)
               ? ENOMEM
               : error;
  dequeue(conn);
  free(conn);
  return 0;
}

/* Returns 0 or an errno. */
static int connect_to_node(struct connection *conn)
{
  struct proxy *proxy = conn->proxy;
  int error =
      dqn_connect_abstract(&proxy->name, proxy->name_size, &conn->node.fd);
  if (error) return error;
  /* the client may pause while reading a large result */
  dqn_set_ack_timeout(conn->peer.fd, 0);
  return start_forwarding(conn, WAITING) ? ECONNRESET : 0;
}

/* Passes clients to the node in the order of their handshakes. While the node
 * is busy, its backlog takes 128 of them; the timer of the next one then
 * retries. */
static void admit_waiting(struct proxy *proxy)
{
  struct connection *conn;
  while ((conn = proxy->queues[WAITING].oldest)) {
    int error =
        proxy->mode == DQN_HAND_OFF ? hand_off(conn) : connect_to_node(conn);
    if (error == EAGAIN) {
      dqn_watcher_set_timeout(&conn->peer, BACKLOG_RETRY_MS);
      return;
    }
    if (error) close_connection(conn);
  }
}

/* ---- callbacks ---- */

static void on_ready(void *data)
{
  struct connection *conn = data;
  struct proxy *proxy = conn->proxy;
  DQN_ASSERT(conn->state != DIALED);
  /* While WAITING, an event means that the client has disconnected. */
  int status = conn->state == WAITING      ? -1
               : conn->state == FORWARDING ? forward(conn)
                                           : continue_handshake(conn);
  if (status != 0) close_connection(conn);
  admit_waiting(proxy);
}

static void on_timeout(void *data)
{
  struct connection *conn = data;
  DQN_ASSERT(conn->state != DIALED && conn->state != FORWARDING);
  if (conn->state == WAITING)
    admit_waiting(conn->proxy);
  else
    close_connection(conn);
}

/* Takes ownership of the sockets, even if it fails. Runs in any thread. */
static struct connection *new_connection(struct proxy *proxy, int peer,
                                         int node)
{
  struct connection *conn = calloc(1, sizeof *conn);
  if (!conn) {
    dqn_close_socket(&peer);
    dqn_close_socket(&node);
    return NULL;
  }
  conn->proxy = proxy;
  conn->peer = conn->node = (struct dqn_watcher){
      .on_ready = on_ready, .on_timeout = on_timeout, .data = conn};
  conn->peer.fd = peer;
  conn->node.fd = node;
  return conn;
}

static void start_handshake(struct connection *conn, const char *address)
{
  struct proxy *proxy = conn->proxy;
  conn->tls =
      proxy->endpoint->open(proxy->endpoint, conn->peer.fd, address,
                            proxy->mode != DQN_FORWARD, dqn_log_revoked);
  if (!conn->tls || dqn_watcher_attach(&conn->peer, &proxy->thread, 0)) {
    close_connection(conn);
    return;
  }
  dqn_watcher_set_timeout(&conn->peer, HANDSHAKE_TIMEOUT_MS);
  on_ready(conn);
}

/* True if the client has given up while it was in the listener's backlog. A
 * crowd that times out and retries would otherwise leave no time for a
 * handshake that can still succeed. */
static bool has_hung_up(int fd)
{
  struct pollfd peer = {.fd = fd, .events = POLLRDHUP};
  return poll(&peer, 1, 0) > 0;
}

/* Drops the oldest handshake if there are too many, so that silent clients
 * cannot lock the others out. */
static void on_accept(void *data, int fd)
{
  struct proxy *proxy = data;
  struct queue *handshakes = &proxy->queues[INCOMING_HANDSHAKE];
  if (dqn_check_descriptor(fd) || has_hung_up(fd)) {
    dqn_close(&fd);
    return;
  }
  struct connection *conn = new_connection(proxy, fd, -1);
  if (!conn) return;
  dqn_configure_client_socket(fd);
  dqn_peer_address(fd, conn->address);
  enqueue(conn, INCOMING_HANDSHAKE);
  start_handshake(conn, NULL);
  if (handshakes->length > MAX_INCOMING_HANDSHAKES)
    close_connection(handshakes->oldest);
}

static void on_dialed(void *data)
{
  struct proxy *proxy = data;
  for (;;) {
    pthread_mutex_lock(&proxy->lock);
    struct connection *conn = proxy->queues[DIALED].oldest;
    if (conn) change_state(conn, DIALED, OUTGOING_HANDSHAKE);
    pthread_mutex_unlock(&proxy->lock);
    if (!conn) return;
    start_handshake(conn, conn->address);
  }
}

static void on_stop(void *data)
{
  struct proxy *proxy = data;
  if (proxy->mode == DQN_HAND_OFF) dqn_handoff_close_all(proxy->endpoint);
  for (int state = 0; state < STATE_COUNT; state++)
    while (proxy->queues[state].oldest)
      close_connection(proxy->queues[state].oldest);
}

/* ---- exported functions ---- */

int dqn_proxy_dial(void *data, const char *address, int *fd)
{
  struct proxy *proxy = data;
  int peer, pair[2] = {-1, -1};
  char byte;
  if (dqn_connect(address, CONNECT_TIMEOUT_MS, &peer)) return -1;
  if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0) {
    dqn_close(&peer);
    return -1;
  }
  struct connection *conn = new_connection(proxy, peer, pair[1]);
  if (conn) {
    snprintf(conn->address, sizeof conn->address, "%s", address);
    pthread_mutex_lock(&proxy->lock);
    enqueue(conn, DIALED);
    pthread_mutex_unlock(&proxy->lock);
    uv_async_send(&proxy->thread.wakeup);
  }
  /* The proxy sends a byte after the handshake, or closes its end. */
  if (recv(pair[0], &byte, 1, 0) != 1) {
    dqn_close(&pair[0]);
    return -1;
  }
  *fd = pair[0];
  return 0;
}

static int listen_at(const char *address, int *fd)
{
  struct addrinfo *at = dqn_parse_address(address);
  if (!at) return EINVAL;
  int error = dqn_listen(at, fd);
  freeaddrinfo(at);
  return error;
}

static void free_proxy(struct proxy *proxy)
{
  dqn_close_socket(&proxy->listener);
  pthread_mutex_destroy(&proxy->lock);
  free(proxy);
}

int dqn_proxy_start(struct proxy **started, struct dqt_endpoint *endpoint,
                    const char *address, const char *name,
                    enum dqn_proxy_mode mode)
{
  struct proxy *proxy = malloc(sizeof *proxy);
  if (!proxy) return ENOMEM;
  *proxy = (struct proxy){.thread = {.on_accept = on_accept,
                                     .on_wakeup = on_dialed,
                                     .on_stop = on_stop,
                                     .data = proxy},
                          .endpoint = endpoint,
                          .listener = -1,
                          .mode = mode};
  pthread_mutex_init(&proxy->lock, NULL);
  if (name) proxy->name_size = dqn_abstract_name(name, &proxy->name);
  int error = address ? listen_at(address, &proxy->listener) : 0;
  if (!error) error = dqn_loop_thread_start(&proxy->thread, proxy->listener);
  if (error)
    free_proxy(proxy);
  else
    *started = proxy;
  return error;
}

void dqn_proxy_stop(struct proxy *proxy)
{
  if (!proxy) return;
  dqn_loop_thread_stop(&proxy->thread);
  free_proxy(proxy);
}
