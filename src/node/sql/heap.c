/* The memory of one statement (heap.h). Runs in any thread that uses SQLite. */
#define _GNU_SOURCE /* dladdr */

#include "node/sql/heap.h"

#include <dlfcn.h>
#include <malloc.h>
#include <stdbool.h>
#include <stdlib.h>

/* Tracking every allocation would make bulk writes a tenth slower. So that begins
 * only with a large one, or once those of medium size, such as pages, add up to a
 * fraction of the limit. */
#define SMALL_BYTES 1024
#define LARGE_BYTES (256 << 10)
#define LIMIT_PER_UNTRACKED 8

static __thread struct {
  int64_t limit;
  int64_t bytes_left; /* until the tracking begins, and then until the limit */
  bool is_tracked, is_exceeded;
} heap = {.limit = INT64_MAX};

static int n_tracked; /* threads; atomic, and faster to read than `heap` */

static void set_tracked(bool is_tracked)
{
  if (is_tracked == heap.is_tracked) return;
  heap.is_tracked = is_tracked;
  __atomic_add_fetch(&n_tracked, is_tracked ? 1 : -1, __ATOMIC_RELAXED);
}

void dqn_track_heap(void)
{
  if (heap.is_tracked || heap.limit == INT64_MAX) return;
  heap.bytes_left = heap.limit;
  set_tracked(true);
}

static void *reallocate_tracked(void *old, size_t size)
{
  dqn_track_heap();
  int64_t left = heap.bytes_left + (int64_t)malloc_usable_size(old);
  if ((int64_t)size > left) {
    heap.is_exceeded = true;
    return NULL;
  }
  void *memory = realloc(old, size);
  if (memory) heap.bytes_left = left - (int64_t)malloc_usable_size(memory);
  return memory;
}

/* Counts a request. Returns false if it has to be tracked. */
static inline bool take_untracked(size_t size)
{
  if ((size < SMALL_BYTES && !dqn_load(&n_tracked)) || heap.limit == INT64_MAX)
    return true;
  return !heap.is_tracked && size < LARGE_BYTES &&
         (heap.bytes_left -= (int64_t)size) >= 0;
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
  if (dqn_load(&n_tracked) && heap.is_tracked)
    heap.bytes_left += (int64_t)malloc_usable_size(memory);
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

void dqn_limit_heap(int64_t bytes)
{
  set_tracked(false);
  heap.limit = bytes;
  heap.is_exceeded = false;
  heap.bytes_left = bytes / LIMIT_PER_UNTRACKED;
}

void dqn_end_heap_limit(struct dqn_client *client, int rc)
{
  if (heap.is_exceeded && (rc == SQLITE_NOMEM || rc == SQLITE_IOERR_NOMEM)) {
    client->peak_bytes = heap.limit;
    dqn_refuse_for_limit(client, SQLITE_TOOBIG,
                         "the statement needs more memory than the nodes have "
                         "free: split it into smaller ones, or give the nodes "
                         "more memory");
  }
  dqn_limit_heap(INT64_MAX);
}
