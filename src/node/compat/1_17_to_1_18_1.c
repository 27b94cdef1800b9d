/* Workarounds for libdqlite 1.17 to 1.18.1, which Debian 13 has. They run in
 * whichever thread libdqlite uses. Each names its entry in
 * docs/internals/server-hazards.md. */
#include <stdbool.h>
#include <string.h>

#include "core/le.h"
#include "node/state.h"

/* Hazard: "VACUUM that shrinks a database"
 *
 * The next snapshot would be corrupt. VACUUM attaches a database without a
 * name. */
static int refuse_vacuum(struct dqn_client *client, int action,
                         const char *name, const char *unused)
{
  (void)unused;
  if (action != SQLITE_ATTACH || !name || *name) return SQLITE_OK;
  dqn_refuse(client, SQLITE_AUTH,
             "VACUUM would destroy the database with this version of dqlite: "
             "install 1.18.7");
  return SQLITE_DENY;
}

/* Hazard: "OPEN of a second database"
 *
 * After a snapshot of several databases of which one has grown meanwhile,
 * libdqlite frees the wrong memory: pages of the next database, or whatever
 * follows the list of the snapshot's parts.
 *
 * It allocates that list with sqlite3_malloc64, and a header of 16 bytes right
 * after it. To free them, it calls sqlite3_free for the header, then for what
 * it takes for the headers of databases, then for the list. So when the first
 * is freed, this frees all headers, and then nothing until the list. */

/* libdqlite also reads past the end of the list, as far as the databases have
 * grown. Memory that nobody writes to costs nothing. */
#define HEADROOM_BYTES ((size_t)16 << 20)
/* Small allocations are often not lists */
#define SMALL_HEADROOM_BYTES ((size_t)64 << 10)
#define WAL_INDEX_BYTES 32768 /* a region of a WAL index is not a list */

#define PAGE_BYTES 4096 /* libdqlite allows no other size */

struct part { /* one buffer of a snapshot, as passed to raft */
  char *bytes;
  size_t size;
};

struct list {
  struct part *parts; /* header, { header of a database, page... }... */
  size_t n;
  char *header;
};

static __thread struct {
  void *last; /* the latest allocation, if it could be a list of parts */
  size_t last_size;
  struct list next; /* a candidate for the list of parts */
  struct list list; /* the confirmed list of parts */
  /* the list's headers are freed, but not yet the list itself */
  bool is_closing;
} state;

static void *allocate(sqlite3_uint64 size)
{
  if (state.next.parts && state.next.parts->bytes == state.next.header)
    state.list = state.next;
  state.next.parts = NULL;
  bool may_be_list = size >= 2 * sizeof(struct part) &&
                     size != WAL_INDEX_BYTES &&
                     size % sizeof(struct part) == 0;
  size_t headroom = !may_be_list || size == PAGE_BYTES ? 0
                    : size < PAGE_BYTES                ? SMALL_HEADROOM_BYTES
                                                       : HEADROOM_BYTES;
  void *memory = sqlite3_malloc64(size + headroom);
  if (size == 16 && state.last && memory)
    state.next = (struct list){state.last,
                               state.last_size / sizeof(struct part), memory};
  state.last = may_be_list ? memory : NULL;
  state.last_size = (size_t)size;
  return memory;
}

/* The header of a database is its name, padded to 8 bytes, and the size. */
static void free_headers(const struct list *list)
{
  size_t i = 1;
  while (i < list->n) {
    char *header = list->parts[i++].bytes;
    uint64_t size = dqc_load64(header + dqc_pad8(strlen(header) + 1));
    sqlite3_free(header);
    for (; i < list->n && size > 0; i++) size -= list->parts[i].size;
  }
  sqlite3_free(list->header);
}

static void release(void *memory)
{
  if (memory == state.last) state.last = NULL;
  if (memory == state.next.parts) state.next.parts = NULL;
  if (state.list.parts && !state.is_closing && memory == state.list.header) {
    free_headers(&state.list);
    state.is_closing = true;
  } else if (!state.is_closing) {
    sqlite3_free(memory);
  } else if (memory == state.list.parts) {
    sqlite3_free(memory);
    state.list.parts = NULL;
    state.is_closing = false;
  }
}

static const struct dqn_hook hooks[] = {
    DQN_HOOK(sqlite3_malloc64, allocate),
    DQN_HOOK(sqlite3_free, release),
    {NULL, NULL},
};

const struct dqn_compat dqn_1_17_to_1_18_1 = {.hooks = hooks,
                                              .authorize = refuse_vacuum};
