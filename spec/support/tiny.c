/* An SQLite extension for the specs:
 *
 *   twice(n)       returns 2 * n
 *   run(sql, ...)  runs each text, ignores errors, and counts the successes
 *   abandon(sql)   steps a statement once, and never finalizes it
 *   backwards      a collation
 *   box            an empty virtual table, whose shadow table is NAME_data
 *
 * While it loads, it runs the SQL in the file $TINY_INIT, if there is one. */
#include <sqlite3ext.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#pragma GCC diagnostic ignored "-Wunused-parameter"

/* SQLITE_EXTENSION_INIT1 would export this, and a spec loads two copies. */
static const sqlite3_api_routines *sqlite3_api;

static void twice(sqlite3_context *context, int n, sqlite3_value **args)
{
  sqlite3_result_int64(context, 2 * sqlite3_value_int64(args[0]));
}

static void run(sqlite3_context *context, int n, sqlite3_value **args)
{
  int successes = 0;
  for (int i = 0; i < n; i++)
    successes += !sqlite3_exec(sqlite3_context_db_handle(context),
                               (const char *)sqlite3_value_text(args[i]), NULL,
                               NULL, NULL);
  sqlite3_result_int(context, successes);
}

static void abandon(sqlite3_context *context, int n, sqlite3_value **args)
{
  sqlite3_stmt *stmt = NULL;
  sqlite3_prepare_v2(sqlite3_context_db_handle(context),
                     (const char *)sqlite3_value_text(args[0]), -1, &stmt,
                     NULL);
  sqlite3_result_int(context, sqlite3_step(stmt));
}

static int backwards(void *data, int n, const void *a, int m, const void *b)
{
  int order = memcmp(b, a, (size_t)(n < m ? n : m));
  return order ? order : m - n;
}

/* ---- the virtual table ---- */

static int connect_box(sqlite3 *db, void *data, int n, const char *const *args,
                       sqlite3_vtab **table, char **error)
{
  *table = calloc(1, sizeof **table);
  return sqlite3_declare_vtab(db, "CREATE TABLE x (a)");
}

static int create_box(sqlite3 *db, void *data, int n, const char *const *args,
                      sqlite3_vtab **table, char **error)
{
  char sql[200];
  snprintf(sql, sizeof sql, "CREATE TABLE %s_data (a)", args[2]);
  int rc = sqlite3_exec(db, sql, NULL, NULL, error);
  return rc ? rc : connect_box(db, data, n, args, table, error);
}

static int free_box(sqlite3_vtab *table)
{
  free(table);
  return SQLITE_OK;
}

static int plan(sqlite3_vtab *table, sqlite3_index_info *info)
{
  return SQLITE_OK;
}

static int open_cursor(sqlite3_vtab *table, sqlite3_vtab_cursor **cursor)
{
  return (*cursor = calloc(1, sizeof **cursor)) ? SQLITE_OK : SQLITE_NOMEM;
}

static int close_cursor(sqlite3_vtab_cursor *cursor)
{
  free(cursor);
  return SQLITE_OK;
}

static int filter(sqlite3_vtab_cursor *cursor, int index, const char *name,
                  int n, sqlite3_value **args)
{
  return SQLITE_OK;
}

static int is_at_end(sqlite3_vtab_cursor *cursor)
{
  return 1;
}

static int is_shadow_name(const char *suffix)
{
  return strcmp(suffix, "data") == 0;
}

static const sqlite3_module box = {.iVersion = 3,
                                   .xCreate = create_box,
                                   .xConnect = connect_box,
                                   .xBestIndex = plan,
                                   .xDisconnect = free_box,
                                   .xDestroy = free_box,
                                   .xOpen = open_cursor,
                                   .xClose = close_cursor,
                                   .xFilter = filter,
                                   .xEof = is_at_end,
                                   .xShadowName = is_shadow_name};

/* ---- loading ---- */

static int allow_commit(void *data)
{
  return 0;
}

static int run_init_file(sqlite3 *db, char **error)
{
  char sql[200];
  FILE *file = getenv("TINY_INIT") ? fopen(getenv("TINY_INIT"), "r") : NULL;
  if (!file) return SQLITE_OK;
  sql[fread(sql, 1, sizeof sql - 1, file)] = '\0';
  fclose(file);
  return sqlite3_exec(db, sql, NULL, NULL, error);
}

int sqlite3_extension_init(sqlite3 *db, char **error,
                           const sqlite3_api_routines *api)
{
  SQLITE_EXTENSION_INIT2(api)
  /* The node must cope with a foreign hook, and with a schema that was read
   * before the module existed. */
  sqlite3_commit_hook(db, allow_commit, (void *)1);
  sqlite3_exec(db, "SELECT 1 FROM sqlite_schema", NULL, NULL, NULL);
  sqlite3_create_function(db, "twice", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC,
                          NULL, twice, NULL, NULL);
  sqlite3_create_function(db, "run", -1, SQLITE_UTF8, NULL, run, NULL, NULL);
  sqlite3_create_function(db, "abandon", 1, SQLITE_UTF8, NULL, abandon, NULL,
                          NULL);
  sqlite3_create_collation(db, "backwards", SQLITE_UTF8, NULL, backwards);
  sqlite3_create_module(db, "box", &box, NULL);
  return run_init_file(db, error);
}
