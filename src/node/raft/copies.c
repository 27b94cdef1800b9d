/* Counts and admits copies of the data (copies.h). Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/raft/copies.h"

#include <sys/ioctl.h>
#include <sys/param.h>

#include "node/os/log.h"
#include "node/raft/member_memory.h"

/* The kernel closes a stalled connection that raft has dialed (os/net.c). */
#define STALL_MS 5000

/* The quorum may depend on a snapshot, so a slow client must give way. */
#define MAX_SNAPSHOT_DELAY_MS 20000

/* libuv's queue shrinks only when the kernel has sent a megabyte or so. */
static uint64_t position_of(const struct dqn_stream *stream)
{
  int unsent = 0;
  ioctl(stream->fd, TIOCOUTQ, &unsent);
  return stream->n_reads - stream->plaintext.len -
         stream->handle->write_queue_size - (uint64_t)unsent;
}

static void close_copy(const struct dqn_copy *copy)
{
  char address[DQN_ADDRESS_SIZE];
  if (copy->stream->is_aborted) return;
  dqn_peer_address(copy->stream->fd, address);
  dqn_log(DQN_WARNING("limit_exceeded", .address = address),
          "closed a connection whose backup or snapshot was too slow, because "
          "another one needs its memory");
  dqn_stream_abort(copy->stream);
}

static void close_if_stalled(struct dqn_copy *copy)
{
  uint64_t position = position_of(copy->stream);
  if (position != copy->position) copy->progressed_at = dqn_now();
  copy->position = position;
  if (dqn_now() - copy->progressed_at >= STALL_MS) close_copy(copy);
}

static void close_overdue(struct dqn_node *node)
{
  for (struct dqn_copy *each = node->copies.list; each; each = each->next) {
    if (!each->deadline) each->deadline = dqn_now() + MAX_SNAPSHOT_DELAY_MS;
    if (dqn_now() >= each->deadline) close_copy(each);
  }
}

static bool admit(struct dqn_node *node, uint64_t bytes)
{
  int64_t memory = node->memory ? dqn_load(&node->memory->own) : 0;
  uint64_t count = (uint64_t)node->copies.count;
  bytes = MAX(bytes, (uint64_t)dqn_used_bytes(node));
  if (dqn_copy_fits(memory, bytes, count)) return true;
  for (struct dqn_copy *each = node->copies.list; each; each = each->next)
    close_if_stalled(each);
  return false;
}

/* Raft asks again with each heartbeat. */
bool dqn_admit_snapshot(struct dqn_node *node, uint64_t bytes)
{
  bool is_admitted = admit(node, bytes);
  if (!is_admitted) close_overdue(node);
  node->copies.reserved_until =
      is_admitted ? 0 : dqn_now() + node->limits.election_timeout_ms;
  return is_admitted;
}

bool dqn_admit_dump(struct dqn_node *node)
{
  return admit(node, 0) && dqn_now() >= node->copies.reserved_until;
}

void dqn_count_copy(struct dqn_node *node, int change)
{
  dqn_store(&node->copies.count, node->copies.count + change);
  DQN_ASSERT(node->copies.count >= 0);
}

void dqn_copy_begin(struct dqn_node *node, struct dqn_copy *copy,
                    struct dqn_stream *stream)
{
  DQN_ASSERT(!copy->stream);
  *copy = (struct dqn_copy){node->copies.list, stream, position_of(stream),
                            dqn_now(), 0};
  node->copies.list = copy;
  dqn_count_copy(node, 1);
}

void dqn_copy_end(struct dqn_node *node, struct dqn_copy *copy)
{
  if (!copy->stream) return;
  struct dqn_copy **link = &node->copies.list;
  while (*link != copy) link = &(*link)->next;
  *link = copy->next;
  copy->stream = NULL;
  dqn_count_copy(node, -1);
}
