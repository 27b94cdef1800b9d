/* Hazard: "no call that sets changes()", in docs/internals/server-hazards.md.
 * Seen in SQLite 3.37 to 3.56.
 *
 * SQLite saves and restores that count around each trigger, so a replacement
 * of the function cannot follow it. sql/changes.c therefore sets the fields
 * nChange and nTotalChange of the connection (sqliteInt.h). They are adjacent,
 * and this file finds them by their values, in the thread that installs the
 * hooks. */
#include <string.h>

#include "node/sql/changes.h"

static constexpr size_t SEARCHED_BYTES = 256; /* a connection has over 600 */

static bool has_counts(sqlite3 *db, size_t offset, int64_t last, int64_t total)
{
  int64_t counts[] = {last, total};
  return memcmp((const char *)db + offset, counts, sizeof counts) == 0;
}

static bool run(sqlite3 *db, const char *sql)
{
  return sqlite3_exec(db, sql, nullptr, nullptr, nullptr) == SQLITE_OK;
}

/* Returns 0 unless the same fields follow two different statements. */
static size_t find_counters(sqlite3 *db)
{
  if (!run(db, "CREATE TABLE t (a); INSERT INTO t VALUES (1), (2), (3);"
               "UPDATE t SET a = 0 WHERE a > 1"))
    return 0;
  size_t offset = 0;
  while (offset < SEARCHED_BYTES && !has_counts(db, offset, 2, 5))
    offset += sizeof(int32_t);
  return run(db, "DELETE FROM t") && has_counts(db, offset, 3, 8) ? offset : 0;
}

static int install([[maybe_unused]] const void *library)
{
  sqlite3 *db = nullptr;
  if (!sqlite3_open(":memory:", &db)) dqn_counters_offset = find_counters(db);
  sqlite3_close(db);
  if (!dqn_counters_offset) dqn_has_group_commit = false;
  return 0;
}

const struct dqn_compat dqn_sqlite_counters = {.install = install};
