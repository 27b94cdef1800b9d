/* Classifies the texts of statements, and remembers the result for those that
 * are prepared (statement_info.h). Runs in the loop thread. */
#define _GNU_SOURCE /* strnlen */

#include "node/server/statement_info.h"

#include <stdlib.h>
#include <string.h>

#include "core/le.h"
#include "core/sql.h"
#include "core/token.h"
#include "node/sql/inputs.h"
#include "node/sql/schema.h"

struct dqn_prepared_statement {
  char *text; /* whole if it is groupable; NULL if the id is unused */
  struct dqn_statement_info info;
  int64_t bytes;
};

/* ---- texts ---- */

static bool has_word(struct dqc_bytes text, const char *one, const char *other)
{
  while (text.len > 0) {
    struct dqc_token token = dqc_token_first(text);
    if (dqc_token_is(token, one) || dqc_token_is(token, other)) return true;
    text.ptr += token.bytes.len;
    text.len -= token.bytes.len;
  }
  return false;
}

static enum dqn_lock_need need_of(const struct dqc_sql *sql,
                                  struct dqc_bytes text)
{
  if (sql->more) return DQN_MAY_LOCK;
  switch (sql->explain ? DQC_SQL_READ : sql->kind) {
  case DQC_SQL_CHANGE: return DQN_GROUPABLE;
  case DQC_SQL_DEFINE:
    if (sql->temporary) return DQN_NO_LOCK;
    return has_word(text, "IF", "EXISTS") ? DQN_MAY_LOCK : DQN_LOCKS;
  case DQC_SQL_BEGIN:
    return has_word(text, "IMMEDIATE", "EXCLUSIVE") ? DQN_LOCKS : DQN_NO_LOCK;
  case DQC_SQL_PRAGMA:
    return sql->setter && has_word(text, "USER_VERSION", "APPLICATION_ID")
               ? DQN_LOCKS
               : DQN_NO_LOCK;
  default: return DQN_NO_LOCK;
  }
}

/* The text follows the id of the database. */
static struct dqn_statement_info examine_text(struct dqc_bytes body,
                                              bool is_in_list)
{
  struct dqn_statement_info info = {.need = DQN_NO_LOCK};
  const char *start = (const char *)body.ptr + DQC_WORD;
  size_t limit =
      body.len < DQN_SMALL_REQUEST_BYTES ? body.len : DQN_SMALL_REQUEST_BYTES;
  limit -= DQC_WORD;
  struct dqc_bytes text = {body.ptr + DQC_WORD, strnlen(start, limit)};
  if (!is_in_list && dqc_token_is(dqc_token_first(text), "SELECT"))
    return info;
  struct dqc_sql sql;
  dqc_sql_init(&sql, dqc_alloc_default);
  dqc_sql_scan(&sql, text);
  bool is_list_read =
      is_in_list && sql.kind == DQC_SQL_READ && !sql.more && !sql.explain;
  info.need = is_list_read ? DQN_GROUPABLE : need_of(&sql, text);
  info.yields_rows = is_list_read || sql.returning;
  bool is_large =
      text.len == limit || sql.named_uses > DQN_MAX_NAMED_PARAMETERS;
  dqc_sql_free(&sql);
  if (info.need == DQN_GROUPABLE && is_large) info.need = DQN_LOCKS;
  if (info.need == DQN_GROUPABLE) info.sql = start;
  return info;
}

/* ---- prepared statements ---- */

bool dqn_is_prepared(const struct dqn_prepared *prepared, uint32_t id)
{
  return id < prepared->n && prepared->list[id].text;
}

void dqn_forget_statement(struct dqn_prepared *prepared, uint32_t id)
{
  free(prepared->list[id].text);
  prepared->bytes -= prepared->list[id].bytes;
  prepared->list[id] = (struct dqn_prepared_statement){0};
}

void dqn_forget_statements(struct dqn_prepared *prepared)
{
  for (uint32_t id = 0; id < prepared->n; id++)
    dqn_forget_statement(prepared, id);
  free(prepared->list);
  *prepared = (struct dqn_prepared){0};
}

static int add_statement(struct dqn_prepared *prepared, uint32_t id,
                         struct dqc_bytes body, int64_t bytes)
{
  struct dqn_statement_info info = examine_text(body, false);
  if (id >= prepared->n) {
    size_t n = 2 * ((size_t)id + 1);
    struct dqn_prepared_statement *list =
        realloc(prepared->list, n * sizeof *list);
    if (!list) return -1;
    memset(list + prepared->n, 0, (n - prepared->n) * sizeof *list);
    *prepared = (struct dqn_prepared){list, n, prepared->bytes};
  }
  char *text = strndup((const char *)body.ptr + DQC_WORD,
                       info.sql ? body.len - DQC_WORD : DQN_SQL_SIZE);
  if (!text) return -1;
  if (info.sql) info.sql = text;
  dqn_forget_statement(prepared, id);
  prepared->list[id] = (struct dqn_prepared_statement){text, info, bytes};
  prepared->bytes += bytes;
  return 0;
}

int dqn_note_prepared(struct dqn_prepared *prepared,
                      const struct dqc_frame *request,
                      const struct dqc_frame *response, int64_t bytes)
{
  if (response->type == DQC_RESPONSE_DB) dqn_forget_statements(prepared);
  if (response->type != DQC_RESPONSE_STMT) return 0;
  return add_statement(
      prepared, dqc_load32(response->body.ptr + DQN_STATEMENT_ID_OFFSET),
      request->body, bytes);
}

/* ---- requests ---- */

struct dqn_statement_info dqn_examine(const struct dqc_frame *request,
                                      const struct dqn_prepared *prepared)
{
  struct dqn_statement_info info = {.need = DQN_NO_LOCK};
  int type = request->type;
  if (type == DQC_REQUEST_EXEC_SQL || type == DQC_REQUEST_QUERY_SQL) {
    info = examine_text(request->body, dqn_list_flags(request) != 0);
  } else if (dqn_runs_statement(type)) {
    uint32_t id = dqc_load32(request->body.ptr + DQN_STATEMENT_ID_OFFSET);
    if (dqn_is_prepared(prepared, id)) info = prepared->list[id].info;
  }
  /* libdqlite versions differ in how they handle the wrong type of request for
   * a statement. */
  if (info.need == DQN_GROUPABLE &&
      (request->body.len > DQN_SMALL_REQUEST_BYTES ||
       info.yields_rows != dqn_is_query(type)))
    info = (struct dqn_statement_info){.need = DQN_LOCKS};
  return info;
}

void dqn_copy_sql(const struct dqc_frame *request,
                  const struct dqn_prepared *prepared, char sql[DQN_SQL_SIZE])
{
  const char *text = (const char *)request->body.ptr + DQC_WORD;
  size_t limit = DQN_SQL_SIZE - 1;
  if (request->type == DQC_REQUEST_EXEC ||
      request->type == DQC_REQUEST_QUERY) {
    uint32_t id = dqc_load32(request->body.ptr + DQN_STATEMENT_ID_OFFSET);
    text = dqn_is_prepared(prepared, id) ? prepared->list[id].text : "";
  } else if (request->body.len - DQC_WORD < limit) {
    limit = request->body.len - DQC_WORD;
  }
  size_t length = strnlen(text, limit);
  memcpy(sql, text, length);
  sql[length] = '\0';
}

bool dqn_is_commit(const struct dqc_frame *request,
                   const struct dqn_prepared *prepared)
{
  char sql[DQN_SQL_SIZE];
  dqn_copy_sql(request, prepared, sql);
  return dqn_begins_with(sql, "COMMIT") || dqn_begins_with(sql, "END") ||
         dqn_begins_with(sql, "RELEASE");
}
