/* The arithmetic of the snapshot policy (retention.h), for any thread.
 *
 * A snapshot rewrites all data. If one is taken whenever the log has grown by
 * a fixed share of the data, each byte of the log costs the same whatever the
 * size of the data. The log is also kept in memory, so that share is small, and
 * shrinks further when memory is short. */
#include "node/storage/retention.h"

#include "node/os/memory_model.h"
#include "node/raft/message.h"

/* Entries that are not in a closed segment yet count as one page each. */
#define SMALL_ENTRY_BYTES 4200

#define MIN_TRAILING_ENTRIES 4 /* libdqlite's own minimum */
#define MAX_ENTRIES 100000000

/* Adds entries until a number of bytes is used up. */
struct budget {
  uint64_t bytes_left, entries;
  uint64_t bytes_seen; /* also beyond the budget */
};

/* Spends the budget on those entries of a span that are in (after, up_to]. All
 * entries of a span are taken to have the same size. One that is too large for a
 * message can reach a follower only in a snapshot, so it uses up any budget. */
static void spend(struct budget *budget, const struct dqn_log_span *span,
                  uint64_t after, uint64_t up_to)
{
  uint64_t first = span->first > after ? span->first : after + 1;
  uint64_t last = span->last < up_to ? span->last : up_to;
  if (first > last) return;
  uint64_t entry_bytes = span->bytes / (span->last - span->first + 1) + 1;
  uint64_t n = last - first + 1, affordable = budget->bytes_left / entry_bytes;
  if (span->bytes > DQN_MAX_PAYLOAD_BYTES) affordable = 0;
  budget->bytes_seen += n * entry_bytes;
  budget->entries += affordable < n ? affordable : n;
  budget->bytes_left =
      affordable < n ? 0 : budget->bytes_left - n * entry_bytes;
}

static unsigned entries_of(const struct budget *budget, unsigned least)
{
  uint64_t n = budget->entries + budget->bytes_left / SMALL_ENTRY_BYTES;
  return n < least ? least : n > MAX_ENTRIES ? MAX_ENTRIES : (unsigned)n;
}

/* The files reach back to the previous snapshot in any case, so that nothing
 * is lost if the newest one is damaged. */
struct dqn_retention dqn_plan_retention(const struct dqn_log_summary *log,
                                        uint64_t spare_bytes)
{
  uint64_t interval = dqn_snapshot_interval(log->data_bytes, spare_bytes);
  struct budget ahead = {.bytes_left = interval};
  struct budget behind = {.bytes_left =
                              dqn_trailing_bytes(interval, spare_bytes)};
  uint64_t index = log->snapshot_index;
  uint64_t closed = log->n > 0 ? log->spans[log->n - 1].last : index;
  if (closed < index) behind.entries = index - closed;
  for (size_t i = 0; i < log->n; i++) {
    spend(&ahead, &log->spans[i], index, UINT64_MAX);
    spend(&behind, &log->spans[log->n - 1 - i], 0, index);
  }
  struct dqn_retention plan = {.threshold = entries_of(&ahead, 1),
                               .trailing =
                                   entries_of(&behind, MIN_TRAILING_ENTRIES),
                               .new_bytes = ahead.bytes_seen};
  if (index > plan.trailing) plan.obsolete_index = index - plan.trailing;
  if (plan.obsolete_index > log->previous_index)
    plan.obsolete_index = log->previous_index;
  return plan;
}
