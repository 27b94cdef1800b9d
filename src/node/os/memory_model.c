/* The estimates of memory, for any thread. memory_model.h explains the model. */
#include "node/os/memory_model.h"

#include <stdlib.h>
#include <sys/param.h>

/* ---- the data ---- */

#define BASE_BYTES 95000000
#define PROCESS_BYTES 30000000 /* the part of that which is not for the log */
#define QUOTA_PERCENT 30
#define MIN_OVERHEAD_BYTES 125000000
#define MAX_MEMORY_PER_DATA 16
#define MIN_RESERVE_BYTES 2000000

/* The log and transactions do not shrink below a certain size, but a node with
 * very little memory still gets some quota. */
int64_t dqn_quota_for(int64_t memory)
{
  int64_t quota = (memory - BASE_BYTES) / 100 * QUOTA_PERCENT;
  int64_t most = (memory - MIN_OVERHEAD_BYTES) / 8 * 3;
  return MAX(MIN(quota, most), memory / MAX_MEMORY_PER_DATA);
}

int64_t dqn_small_reserve(int64_t quota)
{
  return MIN_RESERVE_BYTES + quota / 50;
}

int64_t dqn_large_reserve(int64_t quota)
{
  return dqn_small_reserve(quota) + quota / 3;
}

int64_t dqn_memory_to_load(int64_t memory, int64_t snapshot, int64_t log)
{
  int64_t quota = dqn_quota_for(memory);
  if (PROCESS_BYTES + 2 * snapshot + log <= memory &&
      snapshot <= quota + quota / 2)
    return 0;
  return MIN_OVERHEAD_BYTES + (snapshot + log) / QUOTA_PERCENT * 100;
}

/* ---- shares of the spare memory ---- */

#define MIN_INTERVAL_BYTES ((UINT64_C(16) << 20) / DQN_SHRINK)
#define MIN_INTERVALS_PER_DATA 3
#define MAX_INTERVALS_PER_DATA 16
#define MIN_BATCH_BYTES (16 << 20)
#define DATA_PER_LOG 4 /* when memory is short */
#define CHANGE_COPIES 12 /* in a commit, and in the log for earlier ones */

/* The log holds just over two intervals, and so a third of the spare memory. */
#define INTERVALS_PER_SPARE_MEMORY 6

/* As much as the 8192 small entries that libdqlite keeps by default */
#define MIN_TRAILING_BYTES ((UINT64_C(32) << 20) / DQN_SHRINK)

uint64_t dqn_spare_memory(int64_t memory, uint64_t data)
{
  if (!memory) return UINT64_MAX;
  uint64_t bytes = (uint64_t)MAX(memory - BASE_BYTES, 0);
  return data < bytes / 2 ? bytes - 2 * data : 0;
}

uint64_t dqn_snapshot_interval(uint64_t data, uint64_t spare)
{
  uint64_t least = MAX(data / MAX_INTERVALS_PER_DATA, MIN_INTERVAL_BYTES);
  uint64_t wanted =
      MIN(data / MIN_INTERVALS_PER_DATA, spare / INTERVALS_PER_SPARE_MEMORY);
  return MAX(wanted, least);
}

/* More than one interval is kept. Otherwise a node that has just received the
 * previous snapshot would miss an entry, and be sent the next one as well.
 * With large entries, an interval ends only when a segment is closed. */
uint64_t dqn_trailing_bytes(uint64_t interval, uint64_t spare)
{
  uint64_t least = MIN(MIN_TRAILING_BYTES, spare / INTERVALS_PER_SPARE_MEMORY);
  uint64_t rounded = (interval / DQN_SEGMENT_BYTES + 1) * DQN_SEGMENT_BYTES;
  return MAX(MAX(interval / 8 * 9, rounded + DQN_SEGMENT_BYTES / 4), least);
}

/* A follower holds a message twice until it has stored it, beside its old log.
 * Raft sends the next part only after a heartbeat, so parts must not be small. */
uint64_t dqn_max_batch(uint64_t spare)
{
  if (DQN_SHRINK > 1) return MIN_BATCH_BYTES / DQN_SHRINK >> rand() % 6;
  return MAX(spare / 4, MIN_BATCH_BYTES);
}

/* The spare memory excludes the first copy. As much again is left for the log and
 * for transactions. */
bool dqn_copy_fits(int64_t memory, uint64_t data, uint64_t count)
{
  return count == 0 || data <= dqn_spare_memory(memory, data) / (count + 1);
}

int64_t dqn_max_rewrite(int64_t memory, int64_t data)
{
  int64_t spare = (int64_t)dqn_spare_memory(memory, (uint64_t)data);
  return MAX((spare - data / DATA_PER_LOG) / CHANGE_COPIES,
             DQN_MIN_REWRITE_BYTES);
}

/* This does not depend on the data, so whatever was stored can be restored. */
int64_t dqn_max_value(int64_t memory)
{
  return dqn_max_rewrite(memory, 0);
}

int64_t dqn_max_growth(int64_t memory, int64_t data)
{
  return dqn_max_value(memory) + MAX(dqn_quota_for(memory) - data, 0);
}

/* ---- shares of the free memory ---- */

#define MIN_BURST_BYTES 3000000
#define COMMIT_COPIES 4
#define VACUUM_COPIES 6 /* with its temporary file, which may be in a tmpfs */
#define VALUE_COPIES 6 /* while a statement rewrites an indexed value */

/* A database that has shrunk keeps its pages until a checkpoint. The last entry
 * may not be in a closed segment yet, and is then also in that one's buffer. */
static int64_t held_bytes(struct dqn_memory_use use)
{
  return PROCESS_BYTES + (1 + use.n_copies) * MAX(use.data, use.checkpointed) +
         use.log + 2 * use.last_entry;
}

/* A member may need a copy of the data at any time. */
int64_t dqn_free_memory(struct dqn_memory_use use)
{
  return use.memory - held_bytes(use) - (use.n_copies ? 0 : use.data);
}

int64_t dqn_max_burst(int64_t free_bytes)
{
  return MAX(free_bytes / 10, MIN_BURST_BYTES);
}

/* A commit has a second copy of its pages before it can be refused. The margin
 * is for the cache's overhead, and lets mere growth reach the quota's error. */
int64_t dqn_max_changes(struct dqn_memory_use use)
{
  int64_t bytes = (use.memory - held_bytes(use)) / 3;
  bytes = MIN(bytes, dqn_max_growth(use.memory, use.data));
  bytes = MAX(bytes, dqn_max_rewrite(use.memory, use.data));
  return bytes + bytes / 3;
}

int64_t dqn_max_heap(struct dqn_memory_use use)
{
  int64_t room = use.memory - held_bytes(use);
  int64_t value = MIN(VALUE_COPIES * dqn_max_value(use.memory), room / 4 * 3);
  return MAX(MAX(room / 2, value), VALUE_COPIES * DQN_MIN_REWRITE_BYTES);
}

/* A commit is held several times at first. It then stays in the log and the WAL,
 * and must leave room for the entries up to the next snapshot. */
int64_t dqn_memory_for_commit(struct dqn_memory_use use, int64_t bytes,
                              int64_t growth)
{
  use.data -= growth;
  int64_t during = held_bytes(use) + COMMIT_COPIES * bytes + bytes / 4;
  int64_t after = use.memory - dqn_free_memory(use) + 2 * bytes + growth +
                  (int64_t)dqn_snapshot_interval((uint64_t)use.data, 0);
  return MAX(during, after);
}

int64_t dqn_memory_for_vacuum(struct dqn_memory_use use, int64_t bytes)
{
  return MAX(held_bytes(use) + VACUUM_COPIES * bytes + bytes / 4,
             dqn_memory_for_commit(use, bytes, 0));
}
