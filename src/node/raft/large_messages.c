/* Tracks the large raft messages that are being sent (large_messages.h). Runs in
 * the loop thread. */
#define _GNU_SOURCE

#include "node/raft/large_messages.h"

#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "node/raft/copies.h"
#include "node/raft/member_memory.h"
#include "node/raft/message.h"
#include "node/raft/reconnect.h"
#include "node/state.h"

#define LARGE_PAYLOAD_BYTES (65536 / DQN_SHRINK)

struct dqn_large_write {
  struct dqn_large_write *next;
  const uv_stream_t *handle;
  struct dqn_raft_message message;
  uv_write_t *request;
  uv_write_cb written;
  uv_buf_t shortened[]; /* the buffers, if some were left out */
};

/* True if the buffers are one large message. */
static bool parse_large(const uv_buf_t bufs[], unsigned n,
                        struct dqn_raft_message *message)
{
  uint64_t payload_size = 0;
  for (unsigned i = 1; i < n; i++) payload_size += bufs[i].len;
  return payload_size >= LARGE_PAYLOAD_BYTES &&
         dqn_raft_parse((struct dqc_bytes){(uint8_t *)bufs->base, bufs->len},
                        message) == DQN_PARSED &&
         message->header_size == bufs->len &&
         message->payload_size == payload_size;
}

/* A copy may have more entries, or be of a later snapshot. Raft sends what is
 * then missing once the peer has responded. */
static bool is_duplicate(const struct dqn_large_write *pending,
                         const uv_stream_t *handle,
                         const struct dqn_raft_message *message)
{
  for (; pending; pending = pending->next) {
    if (pending->handle == handle && pending->message.type == message->type &&
        pending->message.term == message->term &&
        pending->message.previous_index == message->previous_index)
      return true;
  }
  return false;
}

static void on_written(uv_write_t *request, int status)
{
  struct dqn_large_write **link = &dqn_loop_node->large_writes;
  while ((*link)->request != request) link = &(*link)->next;
  struct dqn_large_write *write = *link;
  uv_write_cb written = write->written;
  *link = write->next;
  if (write->message.type == DQN_INSTALL_SNAPSHOT)
    dqn_count_copy(dqn_loop_node, -1);
  free(write);
  written(request, status);
}

static uint64_t max_batch_bytes(const struct dqn_node *node)
{
  uint64_t bytes = dqn_max_batch(dqn_least_spare_memory(node, 0));
  return MIN(bytes, DQN_MAX_PAYLOAD_BYTES);
}

/* Returns how many buffers fit into one message. An AppendEntries has one for
 * its header, and one for each entry. */
static unsigned count_fitting(const uv_buf_t bufs[], unsigned n,
                              const struct dqn_raft_message *message)
{
  if (message->type != DQN_APPEND_ENTRIES ||
      message->last.index - message->previous_index != n - 1)
    return n;
  uint64_t size = bufs[1].len, limit = max_batch_bytes(dqn_loop_node);
  unsigned count = 2;
  while (count < n && (size += bufs[count].len) <= limit) count++;
  return count;
}

static int start_write(uv_write_t *request, uv_stream_t *handle,
                       const uv_buf_t bufs[], unsigned n, uv_write_cb written,
                       const struct dqn_raft_message *message)
{
  unsigned count = count_fitting(bufs, n, message);
  size_t copy_size = count < n ? count * sizeof *bufs : 0;
  struct dqn_large_write *write = malloc(sizeof *write + copy_size);
  if (!write) return UV_ENOMEM;
  *write = (struct dqn_large_write){dqn_loop_node->large_writes, handle,
                                    *message, request, written};
  if (count < n) {
    bufs = memcpy(write->shortened, bufs, copy_size);
    write->shortened->len =
        dqn_raft_shorten((uint8_t *)bufs->base, message, count - 1);
  }
  int rc = dqn_outgoing_write(request, handle, bufs, count, on_written);
  if (rc) {
    free(write);
    return rc;
  }
  dqn_loop_node->large_writes = write;
  if (message->type == DQN_INSTALL_SNAPSHOT) dqn_count_copy(dqn_loop_node, 1);
  return 0;
}

int dqn_write_unless_duplicate(uv_write_t *request, uv_stream_t *handle,
                               const uv_buf_t bufs[], unsigned n,
                               uv_write_cb written)
{
  static const uv_buf_t nothing = {"", 0};
  struct dqn_node *node = dqn_loop_node;
  struct dqn_raft_message message;
  if (!node || !parse_large(bufs, n, &message))
    return dqn_outgoing_write(request, handle, bufs, n, written);
  if (is_duplicate(node->large_writes, handle, &message))
    return dqn_outgoing_write(request, handle, &nothing, 1, written);
  return start_write(request, handle, bufs, n, written, &message);
}
