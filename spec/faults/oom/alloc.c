#include "oom/alloc.h"

#include <lua.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static bool fails(struct alloc *alloc)
{
  if (!alloc->running || alloc->paused) return false;
  size_t call = ++alloc->calls;
  if (call < alloc->first || call > alloc->last) return false;
  alloc->failed++;
  return true;
}

static void release(struct alloc *alloc, void *ptr, size_t old)
{
  if (!ptr) return;
  memset(ptr, 0xa5, old);
  free(ptr);
  alloc->blocks--;
  alloc->bytes -= old;
}

/* Shrinking a block never fails: Lua relies on that. */
static void *resize(void *ctx, void *ptr, size_t old, size_t size)
{
  struct alloc *alloc = ctx;
  if (!ptr) old = 0; /* here Lua 5.4 passes the type of a new object */
  if (size == 0) {
    release(alloc, ptr, old);
    return NULL;
  }
  if (size > old && fails(alloc)) return NULL;
  void *moved = malloc(size);
  if (!moved) {
    fputs("the machine is out of memory\n", stderr);
    exit(2);
  }
  if (old) memcpy(moved, ptr, old < size ? old : size);
  alloc->blocks++;
  alloc->bytes += size;
  release(alloc, ptr, old);
  return moved;
}

lua_State *alloc_newstate(struct alloc *alloc)
{
#if LUA_VERSION_NUM >= 505
  return lua_newstate(resize, alloc, 0);
#else
  return lua_newstate(resize, alloc);
#endif
}
