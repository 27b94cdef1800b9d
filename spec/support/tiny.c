/* An SQLite extension for the specs:
 *
 *   twice(n)       returns 2 * n
 *   run(sql, ...)  runs each text, ignores errors, and counts the successes
 *   abandon(sql)   steps a statement once, and never finalizes it
 *   relapse(1)     abandons another statement when its own is reset
 *   tally(sql)     counts a query's rows, and takes an error for their end
 *   fits(bytes)    returns 0, and no error, if that much memory is denied
 *   backwards      a collation, which also replaces NOCASE if $TINY_NOCASE is set
 *   box            an empty virtual table, whose shadow table is NAME_data
 *   tallies(sql)   a virtual table without savepoints. Its only row has the
 *                  tally from when it was `connected`, and the `current` one.
 *                  For each INSERT, the commit adds the tally to NAME_data,
 *                  and then reads the view after_commit, if there is one.
 *                  A table named "eager" also adds its rows at a SAVEPOINT
 *   fragile        like `box`, but opening it crashes if NAME_data is empty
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

static void fits(sqlite3_context *context, int n, sqlite3_value **args)
{
  void *memory = sqlite3_malloc(sqlite3_value_int(args[0]));
  sqlite3_result_int(context, memory != NULL);
  sqlite3_free(memory);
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

static void abandon_query(void *db)
{
  sqlite3_stmt *stmt = NULL;
  sqlite3_prepare_v2(db, "SELECT 1", -1, &stmt, NULL);
  sqlite3_step(stmt);
}

static void relapse(sqlite3_context *context, int n, sqlite3_value **args)
{
  sqlite3_set_auxdata(context, 0, sqlite3_context_db_handle(context),
                      abandon_query);
}

static int count_rows(sqlite3 *db, const char *sql)
{
  sqlite3_stmt *stmt = NULL;
  int rows = 0;
  sqlite3_prepare_v2(db, sql, -1, &stmt, NULL);
  while (sqlite3_step(stmt) == SQLITE_ROW) rows++;
  sqlite3_finalize(stmt);
  return rows;
}

static void tally(sqlite3_context *context, int n, sqlite3_value **args)
{
  sqlite3_result_int(context,
                     count_rows(sqlite3_context_db_handle(context),
                                (const char *)sqlite3_value_text(args[0])));
}

static int backwards(void *data, int n, const void *a, int m, const void *b)
{
  int order = memcmp(b, a, (size_t)(n < m ? n : m));
  return order ? order : m - n;
}

/* ---- box and fragile ---- */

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

static int connect_fragile(sqlite3 *db, void *data, int n,
                           const char *const *args, sqlite3_vtab **table,
                           char **error)
{
  char sql[200];
  snprintf(sql, sizeof sql, "SELECT 1 FROM %s_data", args[2]);
  if (count_rows(db, sql) == 0) abort();
  return connect_box(db, data, n, args, table, error);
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

struct cursor {
  sqlite3_vtab_cursor base;
  int has_row;
};

static int open_cursor(sqlite3_vtab *table, sqlite3_vtab_cursor **cursor)
{
  *cursor = calloc(1, sizeof(struct cursor));
  return *cursor ? SQLITE_OK : SQLITE_NOMEM;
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
  return !((struct cursor *)cursor)->has_row;
}

static int is_shadow_name(const char *suffix)
{
  return strcmp(suffix, "data") == 0;
}

#define COMMON_METHODS                                                        \
  .iVersion = 3, .xBestIndex = plan, .xDisconnect = free_box,                 \
  .xDestroy = free_box, .xOpen = open_cursor, .xClose = close_cursor,         \
  .xEof = is_at_end

static const sqlite3_module box = {COMMON_METHODS, .xCreate = create_box,
                                   .xConnect = connect_box, .xFilter = filter,
                                   .xShadowName = is_shadow_name};

static const sqlite3_module fragile = {COMMON_METHODS, .xCreate = create_box,
                                       .xConnect = connect_fragile,
                                       .xFilter = filter};

/* ---- tallies ---- */

struct tallies {
  sqlite3_vtab base;
  sqlite3 *db;
  char name[50], query[200];
  int connected, pending;
};

static int connect_tallies(sqlite3 *db, void *data, int n,
                           const char *const *args, sqlite3_vtab **base,
                           char **error)
{
  if (n != 4) return SQLITE_ERROR;
  struct tallies *table = calloc(1, sizeof *table);
  table->db = db;
  snprintf(table->name, sizeof table->name, "%s", args[2]);
  snprintf(table->query, sizeof table->query, "%s", args[3]);
  table->connected = count_rows(db, table->query);
  *base = &table->base;
  return sqlite3_declare_vtab(db, "CREATE TABLE x (connected, current)");
}

static int first_row(sqlite3_vtab_cursor *cursor, int index, const char *name,
                     int n, sqlite3_value **args)
{
  ((struct cursor *)cursor)->has_row = 1;
  return SQLITE_OK;
}

static int next_row(sqlite3_vtab_cursor *cursor)
{
  ((struct cursor *)cursor)->has_row = 0;
  return SQLITE_OK;
}

static int column(sqlite3_vtab_cursor *cursor, sqlite3_context *context, int i)
{
  struct tallies *table = (struct tallies *)cursor->pVtab;
  sqlite3_result_int(context, i == 0 ? table->connected
                                     : count_rows(table->db, table->query));
  return SQLITE_OK;
}

static int add_pending(sqlite3_vtab *table, int n, sqlite3_value **args,
                       sqlite3_int64 *rowid)
{
  ((struct tallies *)table)->pending++;
  return SQLITE_OK;
}

static int discard_pending(sqlite3_vtab *table)
{
  ((struct tallies *)table)->pending = 0;
  return SQLITE_OK;
}

static int store_pending(sqlite3_vtab *base)
{
  struct tallies *table = (struct tallies *)base;
  char sql[200];
  for (; table->pending > 0; table->pending--) {
    snprintf(sql, sizeof sql, "INSERT INTO %s_data VALUES (%d)", table->name,
             count_rows(table->db, table->query));
    sqlite3_exec(table->db, sql, NULL, NULL, NULL);
  }
  return SQLITE_OK;
}

static int store_if_eager(sqlite3_vtab *table, int savepoint)
{
  return strcmp(((struct tallies *)table)->name, "eager") == 0
             ? store_pending(table)
             : SQLITE_OK;
}

static int read_after_commit(sqlite3_vtab *table)
{
  count_rows(((struct tallies *)table)->db, "SELECT 1 FROM after_commit");
  return SQLITE_OK;
}

static const sqlite3_module tallies = {COMMON_METHODS,
                                       .xCreate = connect_tallies,
                                       .xConnect = connect_tallies,
                                       .xFilter = first_row,
                                       .xNext = next_row,
                                       .xColumn = column,
                                       .xUpdate = add_pending,
                                       .xBegin = discard_pending,
                                       .xSync = store_pending,
                                       .xSavepoint = store_if_eager,
                                       .xCommit = read_after_commit,
                                       .xRollback = discard_pending};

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
  sqlite3_create_function(db, "fits", 1, SQLITE_UTF8, NULL, fits, NULL, NULL);
  sqlite3_create_function(db, "run", -1, SQLITE_UTF8, NULL, run, NULL, NULL);
  sqlite3_create_function(db, "abandon", 1, SQLITE_UTF8, NULL, abandon, NULL,
                          NULL);
  sqlite3_create_function(db, "relapse", 1, SQLITE_UTF8, NULL, relapse, NULL,
                          NULL);
  sqlite3_create_function(db, "tally", 1, SQLITE_UTF8, NULL, tally, NULL,
                          NULL);
  sqlite3_create_collation(db, "backwards", SQLITE_UTF8, NULL, backwards);
  if (getenv("TINY_NOCASE"))
    sqlite3_create_collation(db, "NOCASE", SQLITE_UTF8, NULL, backwards);
  sqlite3_create_module(db, "box", &box, NULL);
  sqlite3_create_module(db, "fragile", &fragile, NULL);
  sqlite3_create_module(db, "tallies", &tallies, NULL);
  return run_init_file(db, error);
}
