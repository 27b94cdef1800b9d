/* Slows writers down during a snapshot (throttle.h). Runs in the loop thread,
 * or while a node starts. */
#define _GNU_SOURCE

#include "node/server/throttle.h"

#include "node/raft/lease.h"
#include "node/raft/progress.h"
#include "node/sql/quota.h"

/* A share of the free memory can be written at full speed. Writers then get as
 * much again in each period, so that a snapshot that hangs does not stop them. */
#define PERIOD_MS 10000

/* The throttle delays a request without a deadline for at most this long. That
 * must exceed PROBE_SECONDS in lua/dqlite/leader/failover.lua: a client whose
 * probe overtakes its call concludes that the call was lost. */
#define DEFAULT_DELAY_MS 2500

/* A follower that has been silent this long has probably crashed. */
#define MAX_SILENCE_MS 3000

static bool is_any_storing_snapshot(const struct dqn_node *node)
{
  for (size_t i = 0; node->progress && i < node->progress->n; i++) {
    const struct dqn_follower *follower = &node->progress->followers[i];
    if (follower->is_storing_snapshot &&
        dqn_now() - follower->heard_at < MAX_SILENCE_MS)
      return true;
  }
  return node->log.snapshot_stored != NULL;
}

/* The last entry before a snapshot counts too, since a follower's report can
 * arrive after the commit. */
void dqn_throttle_on_entry(struct dqn_node *node, size_t bytes)
{
  if (!is_any_storing_snapshot(node)) {
    node->throttle.began_at = dqn_now();
    node->throttle.written_bytes = 0;
  }
  node->throttle.written_bytes += (int64_t)bytes;
}

static bool exceeds_allowance(const struct dqn_node *node)
{
  if (!is_any_storing_snapshot(node)) return false;
  int64_t burst = dqn_max_burst(dqn_free_bytes(node));
  int64_t excess = node->throttle.written_bytes - burst;
  return excess / (burst / PERIOD_MS) > dqn_now() - node->throttle.began_at;
}

/* The throttle takes only half of a writer's wait, and leaves the rest for the
 * lock. Writers that are passed on without a turn would collide. */
bool dqn_is_throttled(const struct dqn_node *node, uint64_t now_ms,
                      uint64_t arrived_ms, uint64_t deadline_ms)
{
  uint64_t delay_ms = deadline_ms == UINT64_MAX
                          ? DEFAULT_DELAY_MS
                          : (deadline_ms - arrived_ms) / 2;
  return exceeds_allowance(node) && !dqn_lease_has_stepped_down(node) &&
         now_ms < arrived_ms + delay_ms;
}
