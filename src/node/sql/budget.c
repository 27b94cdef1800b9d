/* The memory that clients hold (budget.h). Runs in the threads of statements,
 * and in the loop thread. */
#include "node/sql/budget.h"

#include <stdio.h>
#include <sys/param.h>

#include "node/os/memory.h"
#include "node/sql/quota.h"

#define CHANGE_COPIES 3 /* that a commit holds for some time */
#define SCAN_BYTES 2500000 /* a full page cache */
#define STATEMENT_CACHE_BYTES 1000000 /* of an ordinary client */
#define BUDGET_PER_CACHES 8 /* beyond that share, page caches are emptied */

int64_t dqn_cached_bytes(sqlite3 *db)
{
  int bytes = 0, peak;
  sqlite3_db_status(db, SQLITE_DBSTATUS_CACHE_USED, &bytes, &peak, 0);
  return (uint32_t)bytes; /* SQLite's number may have overflowed */
}

/* Returns what the other clients have reserved. */
static int64_t set_reserved(struct dqn_client *client, int64_t bytes)
{
  int64_t change = bytes - client->heap.reserved;
  client->heap.reserved = bytes;
  return __atomic_add_fetch(&client->node->usage.reserved_bytes, change,
                            __ATOMIC_RELAXED) -
         bytes;
}

/* True if other clients and these bytes take a good part of the budget. */
static bool is_contended(const struct dqn_client *client, int64_t bytes)
{
  int64_t all = dqn_load(&client->node->usage.reserved_bytes);
  return all - client->heap.reserved + bytes >
         dqn_heap_limit(client->node) / BUDGET_PER_CACHES;
}

static bool has_write_lock(const struct dqn_client *client)
{
  return client->db &&
         sqlite3_txn_state(client->db, "main") == SQLITE_TXN_WRITE;
}

/* The option transaction_size replaces the limits of writes. */
static bool is_exempt(const struct dqn_client *client)
{
  return client->node->limits.transaction_bytes >= 0 &&
         (dqn_is_set(&client->is_write) || has_write_lock(client));
}

/* A quarter of the budget is added for small users: each gets at most a quarter
 * of what is left of that. Counting comes before checking, so two threads cannot
 * take the same room. */
static bool reserve(struct dqn_client *client, int64_t bytes, int64_t margin)
{
  int64_t before = client->heap.reserved;
  if (bytes <= before) return true;
  int64_t budget = dqn_heap_limit(client->node);
  int64_t left = budget - set_reserved(client, bytes);
  if (bytes + margin <= MAX(left, left / 4 + budget / 16) || is_exempt(client))
    return true;
  set_reserved(client, before);
  return false;
}

/* Larger changes are not sure to commit (dqn_commit_fits), so they do not keep
 * others from the room for that. */
static int64_t with_copies(const struct dqn_client *client, int64_t bytes)
{
  int64_t most = dqn_heap_limit(client->node) / 2;
  return MAX(bytes, MIN(CHANGE_COPIES * bytes, most));
}

bool dqn_reserve_request(struct dqn_client *client, int64_t bytes,
                         bool may_wait)
{
  bool is_alone = !is_contended(client, 0);
  int64_t margin =
      may_wait && !is_alone ? dqn_heap_limit(client->node) / 4 : 0;
  int64_t needed = client->heap.kept + bytes + with_copies(client, bytes);
  bool fits = reserve(client, needed, margin) ||
              (is_alone && client->node->limits.transaction_bytes >= 0);
  client->heap.request = fits ? bytes : 0;
  return fits;
}

bool dqn_reserve_heap(struct dqn_client *client, int64_t bytes)
{
  struct dqn_heap *heap = &client->heap;
  int64_t growth = MAX(heap->growth, 0) + bytes;
  int64_t rounded = growth - growth % DQN_UNCOUNTED_BYTES;
  if (!rounded || reserve(client, heap->kept + heap->request + rounded, 0))
    return true;
  /* The statement is about to end, and others should not fail with it. */
  set_reserved(client, MIN(heap->reserved, with_copies(client, heap->kept)));
  return false;
}

bool dqn_reserve_statement(struct dqn_client *client, sqlite3_stmt *stmt)
{
  int64_t bytes = sqlite3_stmt_status(stmt, SQLITE_STMTSTATUS_MEMUSED, 0);
  client->request.statement_bytes = bytes;
  return client->heap.statements + bytes <= STATEMENT_CACHE_BYTES ||
         reserve(client, client->heap.kept + bytes, SCAN_BYTES);
}

/* Updates `kept`, and returns what has to be reserved for it. Changed pages and
 * temporary tables are all that remains in a cache that has been emptied. */
static int64_t measure(struct dqn_client *client)
{
  struct dqn_heap *heap = &client->heap;
  int64_t pages = client->db ? dqn_cached_bytes(client->db) : 0;
  int64_t others = heap->statements + heap->journal;
  if (others <= DQN_UNCOUNTED_BYTES) others = 0;
  bool is_writing = pages > DQN_UNCOUNTED_BYTES && has_write_lock(client);
  if (pages > DQN_UNCOUNTED_BYTES &&
      (is_writing || others + pages > heap->kept) &&
      is_contended(client, pages)) {
    sqlite3_db_release_memory(client->db);
    pages = dqn_cached_bytes(client->db);
  }
  if (pages <= DQN_UNCOUNTED_BYTES) pages = 0;
  heap->growth -= others + pages - heap->kept;
  heap->kept = others + pages;
  return others + (pages && is_writing ? with_copies(client, pages) : pages);
}

/* Later statements of the transaction, and its COMMIT, are not refused unless
 * they make it grow. */
bool dqn_reserve_changes(struct dqn_client *client)
{
  int64_t bytes = measure(client);
  return !client->request.writer ||
         reserve(client, bytes + client->heap.request, SCAN_BYTES);
}

int64_t dqn_count_commit(struct dqn_client *client, int64_t bytes)
{
  return set_reserved(client,
                      MAX(client->heap.reserved, CHANGE_COPIES * bytes));
}

void dqn_settle_budget(struct dqn_client *client, int64_t statement_bytes)
{
  int64_t before = client->heap.reserved;
  client->heap.statements = client->db ? statement_bytes : 0;
  client->heap.request = 0;
  if (client->heap.has_savepoint &&
      (!client->db || sqlite3_get_autocommit(client->db))) {
    client->heap.has_savepoint = false;
    client->heap.journal = 0;
  }
  int64_t bytes = measure(client);
  if (bytes == before) return;
  set_reserved(client, bytes);
  /* What one thread has freed lies in its heap, where others cannot reuse it. A
   * small write frees nothing, though it has reserved copies of its whole cache. */
  int64_t *freed = &client->node->freed_bytes;
  *freed += MAX(before - CHANGE_COPIES * bytes, 0);
  if (*freed < dqn_heap_limit(client->node) / 4) return;
  *freed = 0;
  dqn_release_free_memory();
}

int dqn_refuse_for_memory(struct dqn_client *client, bool is_rolled_back)
{
  (void)snprintf(client->refusal_text, sizeof client->refusal_text,
                 "%s needs more memory than %ssplit it into smaller ones, or "
                 "give the nodes more memory",
                 is_rolled_back ? "the transaction was rolled back because it"
                                : "the statement",
                 is_contended(client, 0)
                     ? "other clients have left free: retry it later, "
                     : "the nodes have free: ");
  return dqn_refuse_for_limit(client, SQLITE_TOOBIG, client->refusal_text);
}
