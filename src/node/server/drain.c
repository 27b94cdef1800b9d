/* Waits for the clients before a transfer or a shutdown (drain.h). Runs in the
 * loop thread. */
#define _GNU_SOURCE

#include "node/server/drain.h"

#include "node/io/stream.h"
#include "node/raft/lease.h"
#include "node/server/activity.h"
#include "node/server/rights.h"
#include "node/storage/disk.h"

#define TRANSACTION_MS 1000 /* for open transactions to begin their commit */
#define MAX_DRAIN_MS 1800
/* A node that stops waits this long for requests that are on their way. */
#define LINGER_MS 50

static bool has_lock(const struct dqn_activity *activity)
{
  return dqn_lock_ms(activity->writer) >= 0;
}

static bool uses_database(const struct dqn_activity *activity)
{
  return activity->client->database != NULL;
}

/* Reads continue during a transfer, so it does not wait for them. */
static bool awaits_response(const struct dqn_activity *activity)
{
  const struct dqn_client *client = activity->client;
  if (activity->writer->state != DQN_WRITER_IDLE) return true;
  if (client->stream->is_reading || client->stream->is_paused) return false;
  return has_lock(activity) || dqn_is_set(&client->is_write) ||
         (dqn_is_set(&client->node->is_shutting_down) &&
          uses_database(activity));
}

static bool any_client(const struct dqn_node *node,
                       bool (*predicate)(const struct dqn_activity *))
{
  const struct dqn_activity *activity = node->activities;
  while (activity && !predicate(activity)) activity = activity->next;
  return activity != NULL;
}

/* No commit finishes on a disk that has failed or is hung. */
static bool is_overdue(const struct dqn_drain *drain, struct dqn_node *node,
                       int limit_ms)
{
  struct dqn_disk_status disk = dqn_disk_status(node->disk);
  return dqn_now() - drain->began_at >= limit_ms || disk.error ||
         disk.waiting_ms >= MAX_DRAIN_MS;
}

/* A transfer that is going to be refused disturbs nobody. */
static void begin(struct dqn_drain *drain, const struct dqn_client *client,
                  uint64_t id)
{
  struct dqn_node *node = client->node;
  if (!dqn_is_set(&node->is_shutting_down)) {
    if (!dqn_is_admin(client) || !dqn_lease_is_other_voter(node, id)) return;
    dqn_log(DQN_INFO("transfer"),
            "this node was asked to hand over leadership");
    dqn_lease_release(node);
  }
  drain->state = DQN_AWAITING_HOLDERS;
  drain->began_at = dqn_now();
  node->n_draining++;
}

static bool is_lingering(const struct dqn_drain *drain,
                         const struct dqn_node *node)
{
  return dqn_is_set(&node->is_shutting_down) &&
         dqn_now() - drain->refusing_since < LINGER_MS &&
         any_client(node, uses_database);
}

bool dqn_drain_advance(struct dqn_drain *drain,
                       const struct dqn_client *client, uint64_t id)
{
  struct dqn_node *node = client->node;
  DQN_ASSERT_LOOP_THREAD(node);
  if (drain->state == DQN_NOT_DRAINING) begin(drain, client, id);
  if (drain->state == DQN_NOT_DRAINING) return true;
  if (drain->state == DQN_AWAITING_HOLDERS) {
    if (any_client(node, has_lock) && !is_overdue(drain, node, TRANSACTION_MS))
      return false;
    drain->state = DQN_REFUSING;
    drain->refusing_since = dqn_now();
    dqn_store(&node->n_refusing, node->n_refusing + 1);
  }
  if (!is_overdue(drain, node, MAX_DRAIN_MS) &&
      (any_client(node, awaits_response) || is_lingering(drain, node)))
    return false;
  node->is_drained = dqn_is_set(&node->is_shutting_down);
  return true;
}

bool dqn_drain_holds(const struct dqn_node *node, int request_type)
{
  return node->is_drained && request_type != DQC_REQUEST_TRANSFER;
}

void dqn_drain_end(struct dqn_drain *drain, struct dqn_node *node)
{
  if (drain->state == DQN_NOT_DRAINING || dqn_is_set(&node->is_shutting_down))
    return;
  node->n_draining--;
  if (drain->state == DQN_REFUSING)
    dqn_store(&node->n_refusing, node->n_refusing - 1);
  drain->state = DQN_NOT_DRAINING;
}

/* A write that gets past this is refused at its commit (sql/commit.c). */
void dqn_drain_check_request(struct dqn_client *client, int request_type)
{
  const char *reason = dqn_drain_reason(client->node);
  if (reason && client->db && dqn_runs_statement(request_type) &&
      (client->is_write || dqn_is_set(&client->node->is_shutting_down)))
    dqn_force_error(client, DQN_NOT_LEADER, reason);
}
