/* Takes snapshots and keeps the log in proportion to the size of the data, and
 * knows how much room is left below the size limit. Unless noted otherwise,
 * any thread may call these functions. */
#ifndef DQN_SNAPSHOT_POLICY_H
#define DQN_SNAPSHOT_POLICY_H

#include "node/state.h"

#pragma GCC visibility push(hidden)

/* Writes that add no pages may use this much beyond dqn_snapshot_room. */
#define DQN_SNAPSHOT_RESERVE_BYTES (64 << 20)

/* Raft's own variables, which it reads each time it needs them. One that is
 * NULL keeps its value. */
struct dqn_raft_settings {
  unsigned *threshold, *trailing, *install_timeout_ms;
};

struct dqn_snapshot_policy {
  /* These are constant while the node runs. */
  char dir[1024];
  struct dqn_raft_settings raft;
  unsigned fixed_threshold; /* of the option `snapshot`, or 0 */

  pthread_mutex_t lock; /* Serializes updates. It is held during I/O. */
  /* for the newest snapshot; passed from its writer thread to the loop
   * thread */
  unsigned trailing;

  /* These are flags. */
  int has_new_snapshot; /* the disk watchdog clears it */
  int has_own_limit, has_member_with_limit; /* see dqn_snapshot_room */

  /* These are atomic. */
  int64_t data_bytes, file_bytes; /* of the newest snapshot */
  int64_t growth, log_bytes; /* of the databases and the log since then */
  int64_t last_write_bytes;
  int64_t n_postponing; /* see dqn_postpone_snapshots */
};

void dqn_snapshot_policy_init(struct dqn_snapshot_policy *policy,
                              const char *dir);

/* These two read the directory, so they are not for the loop thread. Call the
 * first before the node starts, and the second from the work of libdqlite that
 * has given a file its final name. */
void dqn_snapshot_policy_start(struct dqn_snapshot_policy *policy);
void dqn_note_new_file(const struct dqn_node *node, const char *path);

void dqn_note_log_write(const struct dqn_node *node, size_t bytes);

/* A database has grown by this many bytes, or shrunk if they are negative. */
void dqn_note_growth(const struct dqn_node *node, int64_t bytes);

/* Adds 1 or -1 to the number of readers that hold a large WAL. With 1.11, a
 * snapshot needs two more copies of that WAL in memory, so it waits for them
 * as long as the log stays within a bound. */
void dqn_postpone_snapshots(const struct dqn_node *node, int change);

/* Return the size of all databases together as of their last checkpoints, and
 * that of their snapshot file if they compress as well as the last time. */
int64_t dqn_data_bytes(const struct dqn_snapshot_policy *policy);
int64_t dqn_snapshot_file_bytes(const struct dqn_snapshot_policy *policy);

/* libdqlite 1.11.1 cannot load a snapshot file of 2 GiB. If this node or
 * another member has that limit, returns how many bytes can certainly still be
 * written before the next snapshot, which may be negative. Otherwise returns
 * INT64_MAX. */
int64_t dqn_snapshot_room(const struct dqn_node *node);

#pragma GCC visibility pop

#endif
