/* The requests, database names, SQL functions and PRAGMAs that the client
 * refuses to send. */
#include "core/refusal.h"

#include <string.h>

#define MAX_DATABASE_NAME_BYTES 504

const char *dqc_message_refusal(const struct dqc_message *message)
{
  const struct dqc_layout *l = message->layout;
  const struct dqc_field *f = message->fields;
  if (l->response == DQC_RESPONSE_NONE) return NULL;
  switch (l->number) {
  case DQC_REQUEST_DESCRIBE:
    return f[0].word ? "DESCRIBE supports only format 0" : NULL;
  case DQC_REQUEST_ASSIGN:
    if (f[1].word > 2) return "unknown role: 0 voter, 1 standby, 2 spare";
    [[fallthrough]];
  case DQC_REQUEST_ADD:
  case DQC_REQUEST_REMOVE: return f[0].word ? NULL : "a node id cannot be 0";
  default: return NULL;
  }
}

static bool is_text(struct dqc_bytes name, const char *text)
{
  return name.len == strlen(text) && memcmp(name.ptr, text, name.len) == 0;
}

static bool begins_with(struct dqc_bytes name, const char *text)
{
  size_t len = strlen(text);
  return name.len >= len && memcmp(name.ptr, text, len) == 0;
}

static bool ends_with(struct dqc_bytes name, const char *text)
{
  size_t len = strlen(text);
  return name.len >= len && memcmp(name.ptr + name.len - len, text, len) == 0;
}

const char *dqc_database_refusal(struct dqc_bytes name)
{
  if (name.len == 0) return "a database name cannot be empty";
  if (name.len > MAX_DATABASE_NAME_BYTES)
    return "a database name cannot be longer than 504 bytes";
  if (memchr(name.ptr, 0, name.len)) {
    return "a database name cannot contain a NUL";
  }
  if (is_text(name, ":memory:")) {
    return "a database cannot be named ':memory:'";
  }
  if (begins_with(name, "file:")) {
    return "a database name cannot be a 'file:' URI";
  }
  /* SQLite names the WAL and journal of database "x" as "x-wal" and
   * "x-journal". Opening such a name while "x" exists makes the server close
   * the connection. */
  if (ends_with(name, "-wal") || ends_with(name, "-journal")) {
    return "a database name cannot end in '-wal' or '-journal'";
  }
  return NULL;
}

const char *dqc_session_refusal(const struct dqc_message *message)
{
  const struct dqc_layout *l = message->layout;
  if (l->response == DQC_RESPONSE_NONE) return "a response cannot be sent";
  switch (l->number) {
  case DQC_REQUEST_HEARTBEAT: return "HEARTBEAT is never answered";
  case DQC_REQUEST_CONNECT: return "CONNECT is used only between servers";
  case DQC_REQUEST_OPEN: return dqc_database_refusal(message->fields[0].bytes);
  default: return dqc_message_refusal(message);
  }
}

const char *dqc_function_refusal(struct dqc_token name, bool *only_reads)
{
  if (dqc_token_names(name, "fts3_tokenizer")) {
    return "fts3_tokenizer() cannot be used: the server would call the "
           "address that it is given";
  }
  if (dqc_token_names(name, "optimize")) { /* an FTS3 function */
    *only_reads = true;
    return "optimize() cannot be used: it would write inside a query; run "
           "INSERT INTO t(t) VALUES ('optimize') instead";
  }
  return NULL;
}

/* The PRAGMAs that the client refuses to send. Each is listed under the name
 * of its table-valued function ("pragma_" + name), so that one entry covers
 * both forms. dqlite 1.18.2 itself denies most of them. */
static const struct {
  const char *table;
  bool setter; /* reading is allowed, only setting is refused */
  const char *refusal;
} pragmas[] = {
    {"pragma_journal_mode", true,
     "PRAGMA journal_mode cannot be set: servers need their own mode"},
    {"pragma_page_size", true,
     "PRAGMA page_size cannot be set: servers need pages of 4096 bytes"},
    {"pragma_synchronous", true,
     "PRAGMA synchronous cannot be set: servers write through their own log"},
    {"pragma_wal_autocheckpoint", true,
     "PRAGMA wal_autocheckpoint cannot be set: servers checkpoint "
     "automatically"},
    {"pragma_wal_checkpoint", false,
     "PRAGMA wal_checkpoint cannot be used: servers checkpoint automatically"},
    {"pragma_busy_timeout", false,
     "PRAGMA busy_timeout cannot be used: set the busy_timeout option "
     "instead"},
    {"pragma_read_uncommitted", false,
     "PRAGMA read_uncommitted cannot be used: connections share no cache"},
    {"pragma_locking_mode", false,
     "PRAGMA locking_mode cannot be used: use BEGIN EXCLUSIVE instead"},
    /* delete_database is libdqlite's own PRAGMA, not SQLite's. It crashes a
     * node that runs 1.18.6. */
    {"pragma_delete_database", false,
     "PRAGMA delete_database cannot be used: it can take a server down; use "
     "`luadqlite drop` instead"},
    /* With count_changes on, the next write crashes the node (seen with
     * libdqlite 1.11.1 and 1.18.6). */
    {"pragma_count_changes", true,
     "PRAGMA count_changes cannot be set: writes would yield rows, which "
     "takes a server down"},
    /* After PRAGMA optimize, libdqlite 1.11.1 crashes on the next write.
     * 1.18.6 never replies and keeps holding the write lock. */
    {"pragma_optimize", false,
     "PRAGMA optimize cannot be used: it would write inside a query; run "
     "ANALYZE instead"},
    {"pragma_incremental_vacuum", false,
     "PRAGMA incremental_vacuum cannot be used: it would write inside a "
     "query; run VACUUM instead"},
    /* Before libdqlite 1.18.2, with auto_vacuum on, CREATE TABLE crashes the
     * server and DELETE corrupts copies of the database. */
    {"pragma_auto_vacuum", true,
     "PRAGMA auto_vacuum cannot be set: run VACUUM instead"},
    {"pragma_schema_version", true,
     "PRAGMA schema_version cannot be set: other connections would write to "
     "the wrong tables; PRAGMA user_version is free for your use"},
    {"pragma_hard_heap_limit", false,
     "PRAGMA hard_heap_limit cannot be used: it limits the whole server"},
    {"pragma_soft_heap_limit", false,
     "PRAGMA soft_heap_limit cannot be used: it limits the whole server"},
    {"pragma_temp_store_directory", false,
     "PRAGMA temp_store_directory cannot be used: it affects the whole "
     "server"},
};

const char *dqc_pragma_refusal(struct dqc_token name, size_t prefix_len,
                               bool setter)
{
  for (size_t i = 0; i < sizeof pragmas / sizeof *pragmas; i++) {
    if ((setter || !pragmas[i].setter) &&
        dqc_token_names(name, pragmas[i].table + prefix_len)) {
      return pragmas[i].refusal;
    }
  }
  return NULL;
}
