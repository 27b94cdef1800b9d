/* The allowance of writers during a snapshot, in virtual time. */
#define _GNU_SOURCE

#include "node/raft/lease.h"
#include "node/raft/progress.h"
#include "node/server/throttle.h"
#include "node/sql/quota.h"
#include "support/check.h"

#define BURST_BYTES 3000000
#define PERIOD_MS 10000

static int64_t now;

int64_t dqn_now(void)
{
  return now;
}

int64_t dqn_free_bytes(const struct dqn_node *node)
{
  (void)node;
  return 0;
}

bool dqn_lease_has_stepped_down(const struct dqn_node *node)
{
  (void)node;
  return false;
}

static void counts_the_last_entry_before_the_report_of(size_t follower)
{
  struct dqn_progress progress = {.n = 2};
  struct dqn_node node = {.progress = &progress};
  dqn_throttle_on_entry(&node, 9 * BURST_BYTES);
  dqn_throttle_on_entry(&node, 2 * BURST_BYTES);
  now += PERIOD_MS - 1;
  CHECK(!dqn_is_throttled(&node, 0, 0, UINT64_MAX));
  progress.followers[follower] =
      (struct dqn_follower){.heard_at = now, .is_storing_snapshot = true};
  CHECK(dqn_is_throttled(&node, 0, 0, UINT64_MAX));
  now++;
  CHECK(!dqn_is_throttled(&node, 0, 0, UINT64_MAX));
}

int main(void)
{
  TEST(counts_the_last_entry_before_the_report_of(0));
  TEST(counts_the_last_entry_before_the_report_of(1));
  return check_done();
}
