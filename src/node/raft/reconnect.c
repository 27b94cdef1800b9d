/* Holds back raft's messages while a connection is replaced (reconnect.h).
 * `dial` runs in a worker thread, and the rest in the loop thread. */
#define _GNU_SOURCE /* dup3 */

#include "node/raft/reconnect.h"

#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "node/io/work.h"
#include "node/raft/dial.h"

/* The arguments of a uv_write that has to wait */
struct pending {
  struct pending *next;
  uv_write_t *request;
  const uv_buf_t *bufs;
  unsigned n;
  uv_write_cb written;
};

struct dqn_reconnect {
  struct dqn_reconnect *next;
  uv_work_t work;
  struct dqn_node *node;
  uv_stream_t *handle; /* NULL once libdqlite has closed it */
  int fd, new_fd;
  struct pending *first, **end;
  char address[DQN_ADDRESS_SIZE];
};

static struct dqn_reconnect *find(const struct dqn_node *node,
                                  const void *handle)
{
  struct dqn_reconnect *reconnect = node ? node->reconnects : NULL;
  while (reconnect && reconnect->handle != handle) reconnect = reconnect->next;
  return reconnect;
}

static int enqueue(struct dqn_reconnect *reconnect, uv_write_t *request,
                   const uv_buf_t bufs[], unsigned n, uv_write_cb written)
{
  struct pending *pending = malloc(sizeof *pending);
  if (!pending) return UV_ENOMEM;
  *pending = (struct pending){NULL, request, bufs, n, written};
  request->handle = reconnect->handle;
  *reconnect->end = pending;
  reconnect->end = &pending->next;
  return 0;
}

/* Sends the pending messages, or fails them with this status. */
static void flush(struct dqn_reconnect *reconnect, int status)
{
  while (reconnect->first) {
    struct pending *each = reconnect->first;
    reconnect->first = each->next;
    int rc = status ? status
                    : uv_write(each->request, reconnect->handle, each->bufs,
                               each->n, each->written);
    if (rc) each->written(each->request, rc);
    free(each);
  }
  reconnect->end = &reconnect->first;
}

static void dial(uv_work_t *work)
{
  struct dqn_reconnect *reconnect = work->data;
  struct dqn_node *node = reconnect->node;
  if (dqn_dial_member(node, reconnect->address, &reconnect->new_fd))
    reconnect->new_fd = -1;
  else if (!dqn_send_connect(reconnect->new_fd, node->id, node->address))
    dqn_close(&reconnect->new_fd);
}

static void after_dial(uv_work_t *work, int status)
{
  struct dqn_reconnect *reconnect = work->data;
  (void)status;
  DQN_ASSERT_LOOP_THREAD(reconnect->node);
  bool is_replaced = reconnect->handle && reconnect->new_fd >= 0 &&
                     fcntl(reconnect->new_fd, F_SETFL, O_NONBLOCK) == 0 &&
                     dup3(reconnect->new_fd, reconnect->fd, O_CLOEXEC) >= 0;
  struct dqn_reconnect **link = &reconnect->node->reconnects;
  while (*link != reconnect) link = &(*link)->next;
  *link = reconnect->next;
  flush(reconnect, is_replaced ? 0 : UV_EPIPE);
  dqn_close(&reconnect->new_fd);
  free(reconnect);
}

/* Discards the bytes with which the peer has probed this machine (failover.c).
 * Returns false if the connection has ended. */
static bool drain(int fd)
{
  char bytes[256];
  ssize_t n;
  do {
    n = recv(fd, bytes, sizeof bytes, MSG_DONTWAIT);
  } while (n > 0);
  return n < 0 && (errno == EAGAIN || errno == EINTR);
}

/* Returns NULL if that is not possible. */
static struct dqn_reconnect *start(struct dqn_node *node, uv_stream_t *handle,
                                   int fd)
{
  struct dqn_reconnect *reconnect = malloc(sizeof *reconnect);
  if (!reconnect) return NULL;
  *reconnect = (struct dqn_reconnect){.next = node->reconnects,
                                      .work.data = reconnect,
                                      .node = node,
                                      .handle = handle,
                                      .fd = fd,
                                      .new_fd = -1,
                                      .end = &reconnect->first};
  if (dqn_dialed_address(fd, reconnect->address) &&
      !dqn_queue_in_thread(node,
                           dqn_work_new(&reconnect->work, dial, after_dial)))
    return node->reconnects = reconnect;
  free(reconnect);
  return NULL;
}

int dqn_outgoing_write(uv_write_t *request, uv_stream_t *handle,
                       const uv_buf_t bufs[], unsigned n, uv_write_cb written)
{
  struct dqn_node *node = dqn_loop_node;
  struct dqn_reconnect *reconnect = find(node, handle);
  uv_os_fd_t fd;
  /* The rest of an earlier message must not be sent on a new connection. */
  if (!reconnect && node && node->dial &&
      uv_stream_get_write_queue_size(handle) == 0 &&
      uv_fileno((uv_handle_t *)handle, &fd) == 0 && !drain(fd))
    reconnect = start(node, handle, fd);
  return reconnect ? enqueue(reconnect, request, bufs, n, written)
                   : uv_write(request, handle, bufs, n, written);
}

void dqn_outgoing_close(const uv_handle_t *handle)
{
  struct dqn_reconnect *reconnect = find(dqn_loop_node, handle);
  if (!reconnect) return;
  flush(reconnect, UV_ECANCELED);
  reconnect->handle = NULL;
}
