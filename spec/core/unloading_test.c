/* Unloading, with a libdqlite that fails to delete the database. */
#define _GNU_SOURCE

#include <stdlib.h>

#include "node/compat/raft_io.h"
#include "node/sql/catalog.h"
#include "node/sql/open.h"
#include "node/sql/quota.h"
#include "node/storage/snapshot_policy.h"
#include "support/check.h"

extern const struct dqn_compat dqn_unload_1_18_7;

static uint32_t stored_pages;
static bool has_tried_deletion;

/* The node finds this with dlsym. */
void *raft_realloc(void *memory, size_t size)
{
  return realloc(memory, size);
}

int64_t dqn_database_file_size(sqlite3 *db)
{
  (void)db;
  return DQN_PAGE_BYTES;
}

void dqn_note_growth(const struct dqn_node *node, int64_t bytes)
{
  (void)node, (void)bytes;
}

void dqn_note_size(struct dqn_node *node, const char *name, uint32_t pages,
                   bool is_blank)
{
  (void)node, (void)name, (void)pages, (void)is_blank;
}

static int find(sqlite3_vfs *vfs, const char *name, int flags, int *exists)
{
  (void)vfs, (void)name, (void)flags;
  *exists = 1;
  return SQLITE_OK;
}

static void store(void *data, const char *name, uint32_t pages,
                  const uint8_t *blank_page)
{
  (void)data, (void)name, (void)blank_page;
  stored_pages = pages;
  has_tried_deletion |= pages == 0;
}

static int apply(struct fsm *fsm, const struct fsm_buffer *entry,
                 void **result)
{
  (void)fsm, (void)result;
  dqn_read_entry_size((struct dqc_bytes){entry->bytes, entry->size}, store,
                      NULL);
  return 0;
}

/* Older versions cannot load a snapshot in which that count is 0. */
static void puts_the_count_of_pages_back(void)
{
  sqlite3_vfs vfs = {.xAccess = find};
  struct fsm fsm = {.apply = apply};
  struct raft raft = {.start.fsm = &fsm};
  struct io io = {.raft = &raft};
  struct dqn_node node = {.engine = (void *)&fsm, .raft_io = &io, .vfs = &vfs};
  dqn_is_guarded = true;
  dqn_unload_1_18_7.on_create(&node);
  CHECK(dqn_note_loaded(&node, "blank"));
  node.unloading.needs_sweep = true;
  dqn_unload_1_18_7.on_disconnect(&node);
  CHECK(has_tried_deletion);
  CHECK_EQ(stored_pages, 1);
  CHECK(dqn_next_database(&node, NULL));
  dqn_free_catalog(&node);
}

int main(void)
{
  TEST(puts_the_count_of_pages_back());
  return check_done();
}
