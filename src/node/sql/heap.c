/* The memory of one statement (heap.h). Runs in any thread that uses SQLite. */
#define _GNU_SOURCE /* dladdr */

#include "node/sql/heap.h"

#include <dlfcn.h>
#include <malloc.h>
#include <stdbool.h>
#include <stdlib.h>

#include "node/sql/budget.h"

static __thread struct dqn_client *limited; /* whose statement is running */

/* Counts a request. Returns false if it has to be tracked. That is slower, so it
 * begins only when a statement has allocated more than most do. */
static inline bool take_untracked(size_t size)
{
  return !limited || (limited->heap.untracked_left -= (int64_t)size) >= 0;
}

static void *reallocate_tracked(void *old, size_t size)
{
  struct dqn_heap *heap = &limited->heap;
  int64_t old_size = old ? (int64_t)malloc_usable_size(old) : 0;
  int64_t more = (int64_t)size - old_size;
  if (more > 0 && heap->growth + more >= DQN_UNCOUNTED_BYTES &&
      !dqn_reserve_heap(limited, more)) {
    heap->is_exceeded = true;
    return NULL;
  }
  void *memory = old ? realloc(old, size) : malloc(size);
  if (memory) heap->growth += (int64_t)malloc_usable_size(memory) - old_size;
  return memory;
}

static void *allocate(size_t size)
{
  return take_untracked(size) ? malloc(size) : reallocate_tracked(NULL, size);
}

static void *reallocate(void *old, size_t size)
{
  return take_untracked(size) ? realloc(old, size)
                              : reallocate_tracked(old, size);
}

static void release(void *memory)
{
  if (limited && limited->heap.untracked_left < 0)
    limited->heap.growth -= (int64_t)malloc_usable_size(memory);
  free(memory);
}

/* SQLITE_CONFIG_MALLOC would fail if the process has already used SQLite. If
 * SQLite is linked into the same file as these hooks, they would call themselves. */
int dqn_install_heap_limit(void)
{
  static const struct dqn_hook hooks[] = {
      DQN_HOOK(malloc, allocate),
      DQN_HOOK(realloc, reallocate),
      DQN_HOOK(free, release),
      {NULL, NULL},
  };
  Dl_info sqlite, own;
  if (!dladdr(sqlite3_sourceid(), &sqlite) || !dladdr(hooks, &own) ||
      sqlite.dli_fbase == own.dli_fbase)
    return 0;
  return dqn_install_hooks(sqlite3_sourceid(), hooks);
}

void dqn_limit_heap(struct dqn_client *client, bool is_new_statement)
{
  limited = client->node->memory ? client : NULL;
  if (!is_new_statement) return;
  client->heap.untracked_left = DQN_UNCOUNTED_BYTES;
  client->heap.growth = 0;
  client->heap.is_exceeded = false;
  client->heap.was_in_transaction = !sqlite3_get_autocommit(client->db);
}

void dqn_lift_heap_limit(void)
{
  limited = NULL;
}

void dqn_end_heap_limit(struct dqn_client *client, int rc)
{
  limited = NULL;
  if (!client->heap.is_exceeded ||
      (rc != SQLITE_NOMEM && rc != SQLITE_IOERR_NOMEM))
    return;
  client->peak_bytes = INT64_MAX;
  dqn_refuse_for_memory(client, client->heap.was_in_transaction &&
                                    sqlite3_get_autocommit(client->db));
}
