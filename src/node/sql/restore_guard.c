/* Refuses statements during a restore (restore_guard.h). Runs in the thread of
 * the statement, and in the loop thread. */
#include "node/sql/restore_guard.h"

#include <stdio.h>
#include <string.h>

#include "node/sql/catalog.h"
#include "node/sql/schema.h"

#define MARK "dqlite_restoring"
#define RUNNING DQC_RESTORE_RUNNING ": try again when that has finished"
#define INTERRUPTED                                                           \
  DQC_RESTORE_INTERRUPTED ": run `luadqlite restore %.256s FILE` to finish "  \
                          "it"
#define UNFINISHED                                                            \
  DQC_RESTORE_RUNNING ": if the restore was interrupted, run it again"

void dqn_set_restorer(struct dqn_client *client, bool is_restorer)
{
  if (client->is_restorer == is_restorer || !client->database) return;
  client->is_restorer = is_restorer;
  __atomic_add_fetch(&client->database->n_restorers, is_restorer ? 1 : -1,
                     __ATOMIC_RELAXED);
}

static bool is_running(const struct dqn_client *client)
{
  return client->database && dqn_is_set(&client->database->n_restorers);
}

/* Consults the connection's copy of the schema, and replaces its last error. */
static bool has_mark(sqlite3 *db)
{
  return sqlite3_table_column_metadata(db, "main", MARK, "step", NULL, NULL,
                                       NULL, NULL, NULL) == SQLITE_OK;
}

static bool is_like(const char *name, const char *pattern)
{
  return sqlite3_strlike(pattern, name, '!') == 0;
}

/* Returns the name of what the action uses, or NULL if a restore cannot matter.
 * Clients read sqlite_schema and the header when they connect. */
static const char *object_of(int action, const char *a)
{
  if (action == SQLITE_PRAGMA)
    return is_like(a, "table!_%") || is_like(a, "index!_%") ||
                   is_like(a, "%!_check") || is_like(a, "%key!_list")
               ? a
               : NULL;
  if (action == SQLITE_TRANSACTION || action == SQLITE_SAVEPOINT ||
      action == SQLITE_ATTACH)
    return NULL;
  return a;
}

/* Anyone may drop the mark of an interrupted restore. VACUUM changes rowids, so
 * it may run only while the restore has created no table besides the mark. */
static bool is_harmless(const struct dqn_client *client, int action,
                        const char *name)
{
  sqlite3_stmt *writer = client->request.writer;
  bool is_mark = strcmp(name, MARK) == 0, is_own = is_like(name, "sqlite!_%");
  if (writer && dqn_begins_with(sqlite3_sql(writer), "VACUUM"))
    return action != SQLITE_CREATE_TABLE || is_mark || is_own;
  if (is_mark && (action == SQLITE_DROP_TABLE || action == SQLITE_DELETE))
    return !is_running(client);
  return is_own && strcmp(name, "sqlite_sequence") != 0;
}

/* SQLite reports each column that a statement reads, and at least one other
 * action. So the columns that follow each other share one search for the mark. */
int dqn_guard_restore(struct dqn_client *client, int action, const char *a,
                      const char *database)
{
  if (action != SQLITE_READ) client->has_found_no_restore = false;
  const char *name = object_of(action, a);
  if (!name || client->has_found_no_restore ||
      (database && strcmp(database, "temp") == 0))
    return SQLITE_OK;
  client->has_found_no_restore = client->is_restorer || !has_mark(client->db);
  if (client->has_found_no_restore) return SQLITE_OK;
  return is_harmless(client, action, name) ? SQLITE_OK : SQLITE_DENY;
}

/* SQLite reports a missing table, trigger, index or view before it asks the
 * authorizer. The search for the mark erases that message, so it is copied. */
void dqn_explain_restore(struct dqn_client *client, int rc)
{
  char *text = client->refusal_text;
  const char *message = sqlite3_errmsg(client->db);
  bool is_missing = sqlite3_strglob("no such [tiv]*", message) == 0;
  if (client->request.refusal || !(is_missing || rc == SQLITE_AUTH) ||
      snprintf(text, DQN_MESSAGE_SIZE, "%s", message) >= DQN_MESSAGE_SIZE)
    return;
  bool is_cause = !client->is_restorer && has_mark(client->db);
  if (is_cause) {
    rc = SQLITE_BUSY;
    snprintf(text, DQN_MESSAGE_SIZE,
             is_running(client) ? RUNNING : INTERRUPTED,
             sqlite3_db_filename(client->db, "main"));
  }
  dqn_refuse(client, rc, text);
  client->request.is_sqlite_error = !is_cause;
}

/* libdqlite's connection is left alone, since it must still apply entries. A
 * follower cannot know whether the restore is still running. */
void dqn_guard_dump(struct dqn_client *client, const char *name,
                    const char *vfs)
{
  sqlite3 *db = NULL;
  if (!sqlite3_open_v2(name, &db, SQLITE_OPEN_READWRITE, vfs) &&
      !sqlite3_db_config(db, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, NULL) &&
      has_mark(db))
    dqn_force_error(client, SQLITE_BUSY, UNFINISHED);
  sqlite3_close(db);
}
