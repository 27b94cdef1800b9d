/* Gives a client's connection the counts of writes that have run on another
 * (changes.h). Runs in the thread that is using the client's database. */
#include "node/sql/changes.h"

#include <stdbool.h>
#include <string.h>

#include "node/sql/quota.h"

#if SQLITE_VERSION_NUMBER < 3037000
#error "The node needs SQLite 3.37 or newer. `make client` builds without it."
#endif

size_t dqn_counters_offset;

struct dqn_counts dqn_get_counts(const struct dqn_client *client)
{
  return (struct dqn_counts){sqlite3_last_insert_rowid(client->db),
                             sqlite3_changes64(client->db),
                             sqlite3_total_changes64(client->db)};
}

void dqn_set_counts(struct dqn_client *client, struct dqn_counts counts)
{
  int64_t counters[] = {counts.changes, counts.total_changes};
  sqlite3_set_last_insert_rowid(client->db, counts.last_insert_rowid);
  if (dqn_counters_offset)
    memcpy((char *)client->db + dqn_counters_offset, counters,
           sizeof counters);
}

/* A new rowid may equal the previous one, which came from another table. So a
 * write starts with this arbitrary value instead, which SQL never sees. */
#define NO_ROWID INT64_C(-0x7D3B5A96C1E4F287)

int dqn_step_noting_rowid(struct dqn_client *client, sqlite3_stmt *stmt)
{
  sqlite3 *db = client->db;
  client->previous_rowid = sqlite3_last_insert_rowid(db);
  sqlite3_set_last_insert_rowid(db, NO_ROWID);
  int rc = dqn_step_within_quota(client, stmt);
  client->request.has_new_rowid = sqlite3_last_insert_rowid(db) != NO_ROWID;
  if (!client->request.has_new_rowid)
    sqlite3_set_last_insert_rowid(db, client->previous_rowid);
  return rc;
}

static void sql_last_insert_rowid(sqlite3_context *context, int n,
                                  sqlite3_value **args)
{
  const struct dqn_client *client = sqlite3_user_data(context);
  int64_t rowid = sqlite3_last_insert_rowid(client->db);
  (void)n;
  (void)args;
  sqlite3_result_int64(context,
                       rowid == NO_ROWID ? client->previous_rowid : rowid);
}

/* In a group, the error makes the write run again on its own connection. */
static void return_count(sqlite3_context *context, bool is_total)
{
  const struct dqn_client *client = sqlite3_user_data(context);
  struct dqn_counts counts = dqn_get_counts(client);
  if (client->group)
    sqlite3_result_error_code(context, SQLITE_ERROR);
  else
    sqlite3_result_int64(context,
                         is_total ? counts.total_changes : counts.changes);
}

static void sql_changes(sqlite3_context *context, int n, sqlite3_value **args)
{
  (void)n;
  (void)args;
  return_count(context, false);
}

static void sql_total_changes(sqlite3_context *context, int n,
                              sqlite3_value **args)
{
  (void)n;
  (void)args;
  return_count(context, true);
}

void dqn_define_change_functions(struct dqn_client *client)
{
  int flags = SQLITE_UTF8 | SQLITE_INNOCUOUS;
  sqlite3_create_function(client->db, "changes", 0, flags, client, sql_changes,
                          NULL, NULL);
  sqlite3_create_function(client->db, "total_changes", 0, flags, client,
                          sql_total_changes, NULL, NULL);
  sqlite3_create_function(client->db, "last_insert_rowid", 0, flags, client,
                          sql_last_insert_rowid, NULL, NULL);
}
