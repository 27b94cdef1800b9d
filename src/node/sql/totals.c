/* The totals of statements (totals.h). Runs in any thread. */
#define _GNU_SOURCE

#include "node/sql/totals.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#include "core/le.h"
#include "node/sql/catalog.h"
#include "node/sql/normalize.h"

#define MAX_TOTALS 4096
#define MAX_BYTES (2 << 20) /* of all totals */
#define MAX_SQL_BYTES 65536

struct dqn_totals {
  struct dqn_total *all[MAX_TOTALS], *buckets[MAX_TOTALS];
  size_t n, bytes;
  uint64_t evicted_ns, max_evicted_rank;
  /* By the hash of the text as it was sent, which saves normalizing it again */
  struct shortcut {
    uint64_t hash;
    struct dqn_total *total;
  } shortcuts[MAX_TOTALS];
};

/* Protects the totals of every node. No other lock is taken under it. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* ---- meters ---- */

/* uv_hrtime takes twice as many instructions. */
static uint64_t now_ns(void)
{
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

void dqn_start_meter(struct dqn_meter *meter, sqlite3_stmt *stmt)
{
  if (meter->began_ns) return;
  meter->cost = (struct dqn_cost){.calls = !sqlite3_stmt_busy(stmt)};
  if (meter->cost.calls) meter->text_hash = 0;
  meter->total_changes = sqlite3_total_changes64(sqlite3_db_handle(stmt));
  meter->began_ns = now_ns();
}

static uint32_t take_count(sqlite3_stmt *stmt, int counter)
{
  return (uint32_t)sqlite3_stmt_status(stmt, counter, 1);
}

/* Building an automatic index scans a table too. SQLite's count of changes may be
 * left from an earlier statement. */
void dqn_stop_meter(struct dqn_meter *meter, sqlite3_stmt *stmt)
{
  struct dqn_cost *cost = &meter->cost;
  if (!meter->began_ns) return;
  cost->ns = now_ns() - meter->began_ns;
  meter->began_ns = 0;
  cost->rows_scanned = take_count(stmt, SQLITE_STMTSTATUS_FULLSCAN_STEP);
  cost->rows_scanned += take_count(stmt, SQLITE_STMTSTATUS_AUTOINDEX);
  if (cost->rows || !cost->calls || sqlite3_stmt_readonly(stmt)) return;
  sqlite3 *db = sqlite3_db_handle(stmt);
  if (sqlite3_total_changes64(db) != meter->total_changes)
    cost->rows = (uint64_t)sqlite3_changes64(db);
}

/* ---- the table; the caller holds the lock ---- */

static void add(struct dqn_totals *totals, struct dqn_total *total)
{
  struct dqn_total **bucket = &totals->buckets[total->hash % MAX_TOTALS];
  total->next = *bucket;
  *bucket = totals->all[totals->n++] = total;
  totals->bytes += total->bytes;
}

/* Empties the table, but leaves its totals in `all`. Returns their number. */
static size_t take_all(struct dqn_totals *totals)
{
  size_t n = totals->n;
  memset((void *)totals->buckets, 0, sizeof totals->buckets);
  memset(totals->shortcuts, 0, sizeof totals->shortcuts);
  totals->n = totals->bytes = 0;
  return n;
}

static uint64_t rank_of(const struct dqn_total *total)
{
  return total->cost.ns + total->lost_ns;
}

static int by_rank(const void *a, const void *b)
{
  uint64_t first = rank_of(*(struct dqn_total *const *)a);
  uint64_t second = rank_of(*(struct dqn_total *const *)b);
  return (first < second) - (first > second);
}

/* Keeps the more expensive half. A new total ranks above those that were evicted,
 * so that it can catch up with old ones (Metwally et al., Space-Saving, 2005). */
static void evict(struct dqn_totals *totals)
{
  size_t n = take_all(totals);
  qsort((void *)totals->all, n, sizeof(struct dqn_total *), by_rank);
  for (size_t i = 0; i < n; i++) {
    struct dqn_total *total = totals->all[i];
    if (totals->n < MAX_TOTALS / 2 && totals->bytes < MAX_BYTES / 2) {
      add(totals, total);
      continue;
    }
    totals->evicted_ns += total->cost.ns;
    totals->max_evicted_rank = MAX(totals->max_evicted_rank, rank_of(total));
    free(total);
  }
}

/* Returns NULL if there is no memory. */
static struct dqn_total *find_or_add(struct dqn_totals *totals, uint64_t hash,
                                     const char *database, const char *sql)
{
  struct dqn_total *total = totals->buckets[hash % MAX_TOTALS];
  while (total &&
         (total->hash != hash || strcmp(total->database, database) != 0))
    total = total->next;
  if (total) return total;
  size_t name_size = strlen(database) + 1, sql_size = strlen(sql) + 1;
  size_t bytes = sizeof *total + name_size + sql_size;
  if (totals->n == MAX_TOTALS || totals->bytes + bytes > MAX_BYTES)
    evict(totals);
  total = malloc(bytes);
  if (!total) return NULL;
  *total = (struct dqn_total){
      .lost_ns = totals->max_evicted_rank, .hash = hash, .bytes = bytes};
  memcpy(total->database, database, name_size);
  total->sql = memcpy(total->database + name_size, sql, sql_size);
  add(totals, total);
  return total;
}

/* ---- charging ---- */

static uint64_t mix(uint64_t hash, uint64_t word)
{
  hash = (hash ^ word) * 0x9E3779B97F4A7C15U;
  return hash ^ hash >> 32;
}

/* The last word overlaps the one before it. */
static uint64_t hash_text(uint64_t seed, const char *text, size_t length)
{
  uint64_t hash = mix(seed, length), last = 0;
  for (size_t i = 0; i + DQC_WORD < length; i += DQC_WORD)
    hash = mix(hash, dqc_load64(text + i));
  if (length >= DQC_WORD)
    return mix(hash, dqc_load64(text + length - DQC_WORD));
  memcpy(&last, text, length);
  return mix(hash, last);
}

/* Releases the lock while it normalizes. Returns NULL if there is no memory. */
static struct dqn_total *find_by_text(struct dqn_totals *totals,
                                      const char *database, const char *sql,
                                      size_t length)
{
  pthread_mutex_unlock(&lock);
  size_t size = MIN(length + 4, MAX_SQL_BYTES);
  char *text = malloc(size);
  uint64_t hash = hash_text(0, database, strlen(database));
  if (text)
    hash = hash_text(
        hash, text,
        dqn_normalize((struct dqc_bytes){(const uint8_t *)sql, length}, text,
                      size));
  pthread_mutex_lock(&lock);
  struct dqn_total *total =
      text ? find_or_add(totals, hash, database, text) : NULL;
  free(text);
  return total;
}

/* Another database can get the address of one that was unloaded. */
static struct dqn_total *find(struct dqn_totals *totals,
                              const struct dqn_database *database,
                              const char *sql, uint64_t hash)
{
  struct shortcut *shortcut = &totals->shortcuts[hash % MAX_TOTALS];
  struct dqn_total *total = shortcut->hash == hash ? shortcut->total : NULL;
  if (total && strcmp(total->database, database->name) == 0) return total;
  total = find_by_text(totals, database->name, sql, strlen(sql));
  *shortcut = (struct shortcut){hash, total};
  return total;
}

void dqn_charge(const struct dqn_client *client, const char *sql,
                struct dqn_meter *meter)
{
  struct dqn_node *node = client->node;
  const struct dqn_cost *cost = &meter->cost;
  if (!client->database) return;
  if (!meter->text_hash)
    meter->text_hash =
        hash_text((uintptr_t)client->database, sql, strlen(sql));
  pthread_mutex_lock(&lock);
  if (!node->totals) node->totals = calloc(1, sizeof *node->totals);
  struct dqn_total *total = node->totals ? find(node->totals, client->database,
                                                sql, meter->text_hash)
                                         : NULL;
  if (total) {
    total->cost.calls += cost->calls;
    total->cost.rows += cost->rows;
    total->cost.rows_scanned += cost->rows_scanned;
    total->cost.ns += cost->ns;
  }
  pthread_mutex_unlock(&lock);
}

void dqn_charge_statement(struct dqn_client *client, sqlite3_stmt *stmt)
{
  if (!client->request.meter.began_ns) return;
  dqn_stop_meter(&client->request.meter, stmt);
  dqn_charge(client, sqlite3_sql(stmt), &client->request.meter);
}

/* ---- reading ---- */

void dqn_list_totals(struct dqn_node *node, const char *database, bool reset,
                     void (*visit)(void *data, const struct dqn_total *total,
                                   uint64_t evicted_ns),
                     void *data)
{
  pthread_mutex_lock(&lock);
  struct dqn_totals *totals = node->totals;
  for (size_t i = 0, n = totals ? take_all(totals) : 0; i < n; i++) {
    struct dqn_total *total = totals->all[i];
    bool is_chosen = !database || strcmp(total->database, database) == 0;
    if (is_chosen) visit(data, total, totals->evicted_ns);
    if (is_chosen && reset)
      free(total);
    else
      add(totals, total);
  }
  if (totals && reset && !database)
    totals->evicted_ns = totals->max_evicted_rank = 0;
  pthread_mutex_unlock(&lock);
}

void dqn_free_totals(struct dqn_node *node)
{
  for (size_t i = 0; node->totals && i < node->totals->n; i++)
    free(node->totals->all[i]);
  free(node->totals);
  node->totals = NULL;
}
