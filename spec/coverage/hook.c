/* Records which lines of lua/ run, since Debian has no LuaCov. Each source has
 * a file below $LUA_HITS with a byte for each line. All processes map these
 * files, so SIGKILL loses nothing. New coroutines inherit a hook in C. */
#define _GNU_SOURCE

#include <fcntl.h>
#include <lua.h>
#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define MAX_SOURCES 4096
#define MAX_LINES 4096 /* the size of the files that lines.sh creates */

/* Returns NULL if the source is not ours. */
static char *map_hits(const char *source)
{
  char path[4096], *hits;
  snprintf(path, sizeof path, "%s/%s", getenv("LUA_HITS"), source);
  int fd = open(path, O_RDWR | O_CLOEXEC);
  if (fd < 0) return NULL;
  hits = mmap(NULL, MAX_LINES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  close(fd);
  return hits == MAP_FAILED ? NULL : hits;
}

static char *hits_of(const char *source)
{
  static ENTRY *last;
  if (last && strcmp(last->key, source) == 0) return last->data;
  last = hsearch((ENTRY){(char *)source, NULL}, FIND);
  if (!last) last = hsearch((ENTRY){strdup(source), map_hits(source)}, ENTER);
  return last ? last->data : NULL;
}

static void record_line(lua_State *L, lua_Debug *event)
{
  lua_getinfo(L, "S", event);
  if (event->source[0] != '@') return;
  char *hits = hits_of(event->source + 1);
  if (hits && (unsigned)event->currentline < MAX_LINES) {
    hits[event->currentline] = 1;
  }
}

/* Replaces debug.sethook, to resume recording when a spec removes its hook. */
static int set_hook(lua_State *L)
{
  lua_tocfunction(L, lua_upvalueindex(1))(L);
  if (!lua_gethook(L)) lua_sethook(L, record_line, LUA_MASKLINE, 0);
  return 0;
}

int start_recording(lua_State *L)
{
  if (!hcreate(MAX_SOURCES)) abort();
  lua_getglobal(L, "debug");
  lua_getfield(L, -1, "sethook");
  lua_pushcclosure(L, set_hook, 1);
  lua_setfield(L, -2, "sethook");
  lua_sethook(L, record_line, LUA_MASKLINE, 0);
  return 0;
}
