/* The thread of the disk watchdog (watchdog.h). It also does periodic jobs that
 * must not block the loop: it refreshes the leader's lease, gives free memory
 * back to the system, looks for revoked certificates, and flushes the log. */
#define _DEFAULT_SOURCE

#include "node/storage/watchdog.h"

#include <stdbool.h>

#include "core/decimal.h"
#include "core/extensions.h"
#include "node/os/log.h"
#include "node/os/memory.h"
#include "node/raft/lease.h"
#include "node/raft/status.h"
#include "node/storage/disk.h"
#include "node/storage/listing.h"
#include "node/storage/snapshot_policy.h"

#define TICK_MS 100
#define STUCK_MS 10000 /* before a hung disk is logged */
#define RELEASE_DELAY_TICKS 10
#define RELOAD_TICKS 5

/* A node of 1.11.1 that becomes the leader before it knows the last membership
 * change undoes that change. */
static bool has_same_members(const struct dqn_members *a,
                             const struct dqn_members *b)
{
  size_t i = 0;
  while (i < a->n && i < b->n && a->list[i].id == b->list[i].id &&
         a->list[i].role == b->list[i].role)
    i++;
  return i == a->n && i == b->n;
}

static bool can_lead(const struct dqn_node *node,
                     const struct dqn_members *members,
                     const struct dqc_server *member)
{
  struct dqn_node_status status;
  char address[DQN_ADDRESS_SIZE];
  if (member->role != DQN_VOTER || member->id == node->id) return false;
  dqn_copy_address(member, address);
  return dqn_query_status(node, address, &status) &&
         dqn_may_be_member(node, member->id, &status) &&
         status.leader == node->id &&
         has_same_members(members, &status.members) &&
         (status.disk == DQC_DISK_OK || status.disk > DQC_DISK_FAILED);
}

/* Returns false if this node leads and no other can. The candidates take turns,
 * since a transfer to one that lags behind times out. */
static bool hand_over(struct dqn_watchdog *watchdog)
{
  const struct dqn_node *node = watchdog->node;
  struct dqn_node_status own;
  if (!dqn_query_own_status(node, &own) || own.leader != node->id) return true;
  for (size_t i = 0; i < own.members.n; i++) {
    const struct dqc_server *member =
        &own.members.list[watchdog->next_candidate++ % own.members.n];
    if (can_lead(node, &own.members, member)) {
      dqn_log(DQN_WARNING("disk"), "this node is stepping down as leader "
                                   "because its disk is failing or hung");
      dqn_request_transfer(node, member->id);
      return true;
    }
  }
  return false;
}

static void refresh_lease(const struct dqn_node *node)
{
  struct dqn_node_status own;
  if (__atomic_exchange_n(&node->lease->needs_refresh, 0, __ATOMIC_RELAXED))
    dqn_query_own_status(node, &own);
}

/* Raft frees entries shortly after it has written a snapshot. */
static void release_memory(struct dqn_watchdog *watchdog)
{
  int *is_new = &watchdog->node->snapshot_policy->has_new_snapshot;
  if (watchdog->ticks_to_release > 0) {
    if (--watchdog->ticks_to_release == 0) dqn_release_free_memory();
  } else if (__atomic_exchange_n(is_new, 0, __ATOMIC_RELAXED)) {
    watchdog->ticks_to_release = RELEASE_DELAY_TICKS;
  }
}

static void log_revocations(struct dqn_watchdog *watchdog,
                            struct dqt_revocation_summary now)
{
  struct dqt_revocation_summary before = watchdog->revocations;
  watchdog->revocations = now;
  if (now.checksum != before.checksum)
    dqn_log(now.count > before.count ? DQN_INFO("revoked")
                                     : DQN_WARNING("revoked"),
            "revoked certificates in the CA file: %zu (previously %zu)",
            now.count, before.count);
  if (now.bad_line && now.bad_line != before.bad_line)
    dqn_log(
        DQN_WARNING("revoked"),
        "line %zu of the CA file is not understood, so a certificate may "
        "still be accepted: write \"revoked serial=HEX\" on a line of its own",
        now.bad_line);
}

static void reload_certificates(struct dqn_watchdog *watchdog)
{
  struct dqt_endpoint *tls = watchdog->node->tls;
  if (!tls || ++watchdog->ticks % RELOAD_TICKS != 0) return;
  tls->reload(tls);
  log_revocations(watchdog, tls->revocations(tls));
}

/* A slow operation has ended when the oldest one is younger than at the last tick. */
static void log_slow_disk(struct dqn_watchdog *watchdog,
                          struct dqn_disk_status status)
{
  int waited_ms = watchdog->slow_ms;
  watchdog->slow_ms = status.state == DQC_DISK_SLOW ? status.waiting_ms : 0;
  if (waited_ms > watchdog->slow_ms && !status.error) {
    dqc_decimal_text seconds;
    __atomic_add_fetch(&watchdog->node->disk->n_slow, 1, __ATOMIC_RELAXED);
    dqn_log(DQN_WARNING("disk"),
            "the disk is slow: a file operation took %s seconds",
            dqc_format_decimal(seconds, 1, waited_ms / 1000.0));
  } else if (watchdog->slow_ms == STUCK_MS) {
    dqn_log(
        DQN_WARNING("disk"),
        "the disk is hung: a file operation has been running for %d seconds",
        STUCK_MS / 1000);
  }
}

/* Raft looks for its snapshot only as the leader, which this node cannot become
 * while the flag is set. */
static void look_for_snapshot(const struct dqn_node *node)
{
  int *is_lost = &node->disk->has_lost_snapshot;
  if (dqn_is_set(is_lost) && !dqn_lacks_snapshot(node->dir))
    dqn_set_flag(is_lost, false);
}

static void *run(void *data)
{
  struct dqn_watchdog *watchdog = data;
  struct dqn_disk *disk = watchdog->node->disk;
  while (dqn_ticker_wait(&watchdog->ticker, TICK_MS) &&
         !dqn_has_failed(watchdog->node)) {
    refresh_lease(watchdog->node);
    release_memory(watchdog);
    reload_certificates(watchdog);
    dqn_log_flush();
    look_for_snapshot(watchdog->node);
    dqn_disk_tick(disk, TICK_MS);
    struct dqn_disk_status status = dqn_disk_status(disk);
    log_slow_disk(watchdog, status);
    dqn_set_flag(&disk->has_no_successor,
                 dqn_is_unfit(status) && !hand_over(watchdog));
  }
  if (dqn_has_failed(watchdog->node)) watchdog->on_failure(watchdog->node);
  return NULL;
}

int dqn_watchdog_start(struct dqn_watchdog *watchdog, struct dqn_node *node,
                       void (*on_failure)(struct dqn_node *node))
{
  *watchdog = (struct dqn_watchdog){.node = node, .on_failure = on_failure};
  return dqn_ticker_start(&watchdog->ticker, run, watchdog);
}

void dqn_watchdog_stop(struct dqn_watchdog *watchdog)
{
  dqn_ticker_stop(&watchdog->ticker);
}
