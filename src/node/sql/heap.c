/* The memory of one statement (heap.h). Runs in any thread that uses SQLite. */
#define _GNU_SOURCE /* dladdr */

#include "node/sql/heap.h"

#include <dlfcn.h>
#include <malloc.h>
#include <stdlib.h>

static __thread struct {
  bool is_limited, is_exceeded;
  int64_t bytes_left;
} heap;

static void *reallocate(void *old, size_t size)
{
  if (!heap.is_limited) return realloc(old, size);
  int64_t left = heap.bytes_left + (int64_t)malloc_usable_size(old);
  if ((int64_t)size > left) {
    heap.is_exceeded = true;
    return NULL;
  }
  void *memory = realloc(old, size);
  if (memory) heap.bytes_left = left - (int64_t)malloc_usable_size(memory);
  return memory;
}

static void *allocate(size_t size)
{
  return heap.is_limited ? reallocate(NULL, size) : malloc(size);
}

static void release(void *memory)
{
  if (heap.is_limited) heap.bytes_left += (int64_t)malloc_usable_size(memory);
  free(memory);
}

/* SQLITE_CONFIG_MALLOC would fail if the process has already used SQLite. If
 * SQLite is linked into the same file as these hooks, they would call themselves. */
int dqn_install_heap_limit(void)
{
  static const struct dqn_hook hooks[] = {{"malloc", allocate},
                                          {"realloc", reallocate},
                                          {"free", release},
                                          {NULL, NULL}};
  Dl_info sqlite, own;
  if (!dladdr(sqlite3_sourceid(), &sqlite) || !dladdr(hooks, &own) ||
      sqlite.dli_fbase == own.dli_fbase)
    return 0;
  return dqn_install_hooks(sqlite3_sourceid(), hooks);
}

void dqn_limit_heap(int64_t bytes)
{
  heap.is_limited = bytes < INT64_MAX;
  heap.is_exceeded = false;
  heap.bytes_left = bytes;
}

void dqn_end_heap_limit(struct dqn_client *client, int rc)
{
  if (heap.is_exceeded && (rc == SQLITE_NOMEM || rc == SQLITE_IOERR_NOMEM))
    dqn_refuse_for_limit(client, SQLITE_TOOBIG,
                         "the statement needs more memory than the nodes have "
                         "free: split it into smaller ones, or give the nodes "
                         "more memory");
  dqn_limit_heap(INT64_MAX);
}
