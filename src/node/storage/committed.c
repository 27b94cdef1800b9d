/* Writes the record of committed entries (committed.h), in a worker thread or
 * in the thread that has stopped the node. */
#define _GNU_SOURCE

#include "node/storage/committed.h"

#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include "node/io/work.h"
#include "node/raft/identity.h"
#include "node/storage/disk.h"
#include "node/storage/listing.h"

/* lua/dqlite/node/files.lua reads this file. */
#define FILE_NAME "lua-dqlite.committed"
#define NUMBER "%020" PRIu64 " "

/* Shorter than a default tick of raft, so that none of those is skipped */
static constexpr int SAVE_INTERVAL_MS = 400 / DQN_SHRINK;

struct save {
  uv_work_t work;
  struct dqn_node *node;
  struct dqn_commit_record record;
};

/* Returns the last index in a closed segment, or 0. A segment may have been
 * renamed just now, so a new name counts only once it is on the disk. */
static uint64_t last_closed(const char *dir, uint64_t known)
{
  struct dqn_listing listing;
  bool has_closed = dqn_list_directory(dir, &listing) && listing.log.n > 0;
  uint64_t last = has_closed ? listing.spans[listing.log.n - 1].last : 0;
  free(listing.spans);
  if (last <= known) return last;
  int fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  bool is_synced = fd >= 0 && fsync(fd) == 0;
  dqn_close(&fd);
  return is_synced ? last : 0;
}

/* The file has the line twice, so that a torn write does not pass for a record.
 * A directory whose files were deleted is left alone. */
static bool write_record(const struct dqn_node *node,
                         struct dqn_commit_record *record)
{
  char path[PATH_MAX], line[128];
  if (!record->index || dqn_is_deleted(node->disk->fd)) return false;
  record->closed_index =
      MIN(record->index, last_closed(node->dir, record->closed_index));
  snprintf(line, sizeof line, NUMBER NUMBER NUMBER NUMBER "%d\n",
           dqn_identity_get(node->identity), record->term, record->index,
           record->closed_index, record->has_conflict);
  snprintf(path, sizeof path, "%s/" FILE_NAME, node->dir);
  int fd = open(path, O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
  bool is_written = fd >= 0 && dprintf(fd, "%s%s", line, line) > 0;
  dqn_close(&fd);
  return is_written;
}

void dqn_save_committed(const struct dqn_node *node)
{
  struct dqn_commit_record record = node->committed.record;
  write_record(node, &record);
}

static void run_save(uv_work_t *work)
{
  struct save *save = work->data;
  if (!write_record(save->node, &save->record)) save->record.index = 0;
}

/* If the write has failed, the next start finds the conflict again. */
static void after_save(uv_work_t *work, int)
{
  struct save *save = work->data;
  struct dqn_node *node = save->node;
  node->committed.saved_index = save->record.index;
  node->committed.record.closed_index = save->record.closed_index;
  node->committed.save_at = dqn_now() + SAVE_INTERVAL_MS;
  if (save->record.has_conflict)
    dqn_fail_node(node, DQN_DAMAGED_FILES,
                  "the leader lacks writes that this node has committed");
  free(save);
}

void dqn_save_committed_soon(struct dqn_node *node)
{
  const struct dqn_commit_record *record = &node->committed.record;
  bool has_changed =
      record->index != node->committed.saved_index || record->has_conflict;
  if (!has_changed || dqn_now() < node->committed.save_at) return;
  struct save *save = malloc(sizeof *save);
  if (!save) return;
  *save = (struct save){.work.data = save, .node = node, .record = *record};
  if (dqn_queue_in_thread(node,
                          dqn_work_new(&save->work, run_save, after_save)))
    free(save);
  else
    node->committed.save_at = INT64_MAX;
}
