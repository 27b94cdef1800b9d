/* Close to the size limit, SQLite refuses to add pages (size_guard.h). Other
 * writes can enlarge a snapshot too, by filling free pages or by compressing
 * less well, so they are refused once the reserve is used up. Runs in the
 * thread of the statement. */
#include "node/sql/size_guard.h"

#include <stdio.h>
#include <string.h>

#include "node/sql/limits.h"
#include "node/sql/schema.h"
#include "node/storage/snapshot_policy.h"

/* With more room than this, a transaction is checked only when it commits. */
#define LITTLE_ROOM_BYTES (256 << 20)
#define PAGE_BYTES 4096

static int refuse(struct dqn_client *client)
{
  return dqn_refuse_for_limit(
      client, SQLITE_FULL,
      "the databases may not grow any further because libdqlite 1.11 cannot "
      "load a snapshot of 2 GiB: delete rows, or upgrade libdqlite on all "
      "members. After large writes, the next snapshot may make more room");
}

static int is_exempt(const struct dqn_client *client)
{
  return strcmp(sqlite3_db_filename(client->db, "main"),
                DQN_STATUS_DATABASE) == 0;
}

/* Returns the result of a PRAGMA, or 0 after an error. */
static int64_t pragma(sqlite3 *db, const char *sql)
{
  sqlite3_stmt *stmt = NULL;
  sqlite3_prepare_v2(db, sql, -1, &stmt, NULL);
  int64_t value =
      sqlite3_step(stmt) == SQLITE_ROW ? sqlite3_column_int64(stmt, 0) : 0;
  sqlite3_finalize(stmt);
  return value;
}

/* SQLite raises a limit below the current size to the current size. */
static void set_max_pages(sqlite3 *db, int64_t pages)
{
  char sql[64];
  snprintf(sql, sizeof sql, "PRAGMA main.max_page_count = %lld",
           (long long)pages);
  pragma(db, sql);
}

static void limit_pages(struct dqn_client *client)
{
  sqlite3 *db = client->db;
  int64_t room = dqn_snapshot_room(client->node), own = client->own_max_pages;
  int is_needed = room < LITTLE_ROOM_BYTES && !is_exempt(client);
  if (!is_needed && !own) return;
  if (!own) own = pragma(db, "PRAGMA main.max_page_count");
  int64_t pages =
      room <= 0 ? 1
                : pragma(db, "PRAGMA main.page_count") + room / PAGE_BYTES + 1;
  /* the node's own PRAGMA does not count as a client setting */
  int has_own_settings = client->has_own_settings;
  if (own) set_max_pages(db, is_needed && pages < own ? pages : own);
  client->has_own_settings = has_own_settings;
  client->own_max_pages = is_needed ? own : 0;
}

static int adds_no_data(const char *sql)
{
  return dqn_begins_with(sql, "DELETE") || dqn_begins_with(sql, "DROP") ||
         dqn_begins_with(sql, "VACUUM") || dqn_begins_with(sql, "BEGIN");
}

/* The limit is set for a whole transaction, at its first write. */
void dqn_limit_growth(struct dqn_client *client, int is_first_write)
{
  if (is_first_write) limit_pages(client);
  if (!client->transaction.may_add_data &&
      dqn_snapshot_room(client->node) != INT64_MAX)
    client->transaction.may_add_data =
        !adds_no_data(sqlite3_sql(client->request.writer));
}

void dqn_explain_full(struct dqn_client *client)
{
  if (client->own_max_pages && !client->request.refusal) refuse(client);
}

int dqn_check_room(struct dqn_client *client)
{
  int64_t room = dqn_snapshot_room(client->node);
  if (room == INT64_MAX || !client->transaction.may_add_data ||
      is_exempt(client) ||
      dqn_cached_bytes(client->db) <= room + DQN_SNAPSHOT_RESERVE_BYTES)
    return SQLITE_OK;
  return refuse(client);
}
