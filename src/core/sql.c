/* The SQL scanner: classifies a statement in one pass over its tokens. */
#include "core/sql.h"

#include <string.h>

#include "core/numbering.h"
#include "core/refusal.h"
#include "core/status.h"
#include "core/token.h"

struct scan {
  struct dqc_sql *sql;
  struct dqc_bytes text;
  /* The current token. Its kind is DQC_TOKEN_END at the end of the
   * statement. */
  struct dqc_token token;
  struct dqc_token before[2]; /* the previous token, and the one before that */
  size_t begin; /* offset of the token */
  size_t depth; /* parenthesis nesting depth, including the current token */
  size_t commas;
  uint8_t trigger; /* enum trigger */
  bool virtual_table;
  bool creates_table;
  bool in_body; /* past the name of the object that is defined */
  /* The next token could be a table name in a FROM or JOIN clause. */
  bool at_table;
  /* A stack with one bit per open parenthesis, the innermost in bit 0. A bit
   * is set if that level is in a FROM clause, where a comma precedes a table
   * name. */
  uint64_t lists;
  const char *read_refusal; /* a refusal that applies only to a SELECT */
  int rc;
};

/* States for finding the end of CREATE TRIGGER. Its body contains semicolons,
 * so only the sequence `; END ;` ends the statement. */
enum trigger { NO_TRIGGER, IN_TRIGGER, AT_SEMI, AT_END };

/* ---- token by token ---- */

static bool is(const struct scan *scan, const char *word)
{
  return dqc_token_is(scan->token, word);
}

static struct dqc_token token_at(const struct scan *scan, size_t i)
{
  struct dqc_bytes rest = {scan->text.len ? scan->text.ptr + i : NULL,
                           scan->text.len - i};
  return dqc_token_first(rest);
}

/* Skips whitespace and comments from offset i, and optionally semicolons.
 * Returns the offset of the next token. */
static size_t skip(const struct scan *scan, size_t i, bool semicolons)
{
  struct dqc_token token = token_at(scan, i);
  while (token.kind == DQC_TOKEN_SPACE ||
         (semicolons && token.kind == DQC_TOKEN_SEMI)) {
    i += token.bytes.len;
    token = token_at(scan, i);
  }
  return i;
}

static bool semicolon_ends_statement(const struct scan *scan)
{
  if (scan->virtual_table) return scan->depth == 0;
  return scan->trigger == NO_TRIGGER || scan->trigger == AT_END;
}

static void track_trigger(struct scan *scan)
{
  if (scan->trigger == NO_TRIGGER) return;
  if (scan->token.kind == DQC_TOKEN_SEMI) {
    scan->trigger = AT_SEMI;
  } else if (scan->trigger == AT_SEMI && is(scan, "END")) {
    scan->trigger = AT_END;
  } else {
    scan->trigger = IN_TRIGGER;
  }
}

/* True if a `*` after this token can mean "all columns". */
static bool precedes_star(struct dqc_token token)
{
  return token.kind == DQC_TOKEN_COMMA || token.kind == DQC_TOKEN_DOT ||
         dqc_token_is(token, "SELECT") || dqc_token_is(token, "DISTINCT") ||
         dqc_token_is(token, "ALL") || dqc_token_is(token, "RETURNING");
}

/* True if the token is the FAIL of INSERT/UPDATE OR FAIL, ON CONFLICT FAIL or
 * RAISE(FAIL), with which a failed statement keeps its partial changes. The
 * preceding tokens are checked because a column can also be named FAIL. */
static bool is_fail_clause(const struct scan *scan)
{
  struct dqc_token last = scan->before[0], before_last = scan->before[1];
  if (!is(scan, "FAIL")) return false;
  if (dqc_token_is(last, "OR")) {
    return dqc_token_is(before_last, "INSERT") ||
           dqc_token_is(before_last, "UPDATE");
  }
  if (dqc_token_is(last, "CONFLICT")) return dqc_token_is(before_last, "ON");
  return scan->trigger != NO_TRIGGER && last.kind == DQC_TOKEN_OPEN &&
         dqc_token_is(before_last, "RAISE");
}

/* Sets scan->at_table if the next token could be a table name: after FROM or
 * JOIN, or after a comma or opening parenthesis in such a clause. scan->lists
 * remembers 64 levels of parentheses; a level that has been shifted out is
 * conservatively treated as a FROM clause. */
static void track_table_position(struct scan *scan)
{
  uint8_t kind = scan->token.kind;
  bool at_table = scan->at_table;
  scan->at_table = false;
  if (kind == DQC_TOKEN_OPEN) {
    scan->lists = scan->lists << 1 | at_table;
    scan->at_table = at_table;
  } else if (kind == DQC_TOKEN_CLOSE) {
    scan->lists = scan->lists >> 1 | (uint64_t)1 << 63;
  } else if (kind == DQC_TOKEN_COMMA) {
    scan->at_table = scan->lists & 1;
  } else if (is(scan, "JOIN") ||
             (is(scan, "FROM") &&
              !dqc_token_is(scan->before[0], "DISTINCT"))) {
    scan->lists |= 1;
    scan->at_table = true;
  } else if (is(scan, "SELECT") || is(scan, "VALUES") || is(scan, "GROUP") ||
             is(scan, "ORDER") || is(scan, "RETURNING")) {
    scan->lists &= ~(uint64_t)1;
  }
}

/* Refuses dangerous PRAGMAs in their table-valued form, as in SELECT * FROM
 * pragma_optimize. SQLite also accepts a single-quoted table name, so such a
 * token is checked too, but only where a table name can appear. */
static void check_pragma_table(struct scan *scan)
{
  struct dqc_token token = scan->token, last = scan->before[0];
  if (!dqc_token_is_name(token) || token.bytes.len < sizeof "pragma_") return;
  if (token.bytes.ptr[0] == '\'' && !scan->at_table &&
      last.kind != DQC_TOKEN_DOT && !dqc_token_is(last, "IN")) {
    return;
  }
  const char *refusal = dqc_pragma_refusal(token, 0, false);
  if (refusal) scan->sql->refusal = refusal;
}

/* Records a refusal if `name`, the token before an opening parenthesis, is a
 * forbidden SQL function. */
static void check_function(struct scan *scan, struct dqc_token name)
{
  bool only_reads = false;
  const char *refusal = dqc_function_refusal(name, &only_reads);
  if (!refusal) return;
  *(only_reads ? &scan->read_refusal : &scan->sql->refusal) = refusal;
}

/* Finds the functions that report on earlier statements. They take no
 * arguments, which tells them from a table with a list of columns. */
static void track_counters(struct scan *scan)
{
  struct dqc_sql *sql = scan->sql;
  struct dqc_token name = scan->before[1];
  uint8_t kind = scan->token.kind;
  if (sql->kind == DQC_SQL_DEFINE && !sql->fills_table) return;
  if (kind != DQC_TOKEN_CLOSE && kind != DQC_TOKEN_STAR && !is(scan, "ALL") &&
      !is(scan, "DISTINCT"))
    return;
  if (dqc_token_names(name, "last_insert_rowid")) sql->reads_rowid = true;
  if (dqc_token_names(name, "changes") ||
      dqc_token_names(name, "total_changes"))
    sql->reads_changes = true;
}

static void track_definition(struct scan *scan)
{
  if (scan->sql->kind != DQC_SQL_DEFINE || scan->in_body) return;
  scan->sql->temporary_object = scan->sql->temporary;
  scan->sql->fills_table = scan->creates_table && is(scan, "AS");
  scan->in_body = scan->depth > 0 || is(scan, "AS") || is(scan, "WHEN") ||
                  is(scan, "BEGIN");
}

bool dqc_sql_is_place_of_row(const struct dqc_token before[2])
{
  if (!dqc_token_is_name(before[0])) return false;
  return dqc_token_is(before[0], "SET") || before[1].kind == DQC_TOKEN_DOT ||
         dqc_token_is(before[1], "INTO") || dqc_token_is(before[1], "AS");
}

static void inspect_token(struct scan *scan)
{
  struct dqc_sql *sql = scan->sql;
  struct dqc_token last = scan->before[0];
  uint8_t kind = scan->token.kind;
  if (kind == DQC_TOKEN_OPEN) scan->depth++;
  if (kind == DQC_TOKEN_OPEN) check_function(scan, last);
  if (last.kind == DQC_TOKEN_OPEN) track_counters(scan);
  if (kind == DQC_TOKEN_CLOSE && scan->depth > 0) scan->depth--;
  if (kind == DQC_TOKEN_STAR && precedes_star(last)) sql->star = true;
  if (kind == DQC_TOKEN_COMMA && ++scan->commas == DQC_SQL_WIDE - 1) {
    sql->wide = true;
  }
  if (kind == DQC_TOKEN_DOT && dqc_token_names(last, "temp")) {
    sql->temporary = true;
  }
  if (is(scan, "ROLLBACK")) sql->rollback = true;
  if (is(scan, "RETURNING")) sql->returning_end = sql->end;
  if (is_fail_clause(scan)) sql->fails = true;
  check_pragma_table(scan);
  track_table_position(scan);
  track_definition(scan);
  if (kind == DQC_TOKEN_PARAM && !scan->virtual_table) {
    scan->rc = dqc_param_count(sql, scan->text, scan->token.bytes);
    if (sql->kind == DQC_SQL_CHANGE && dqc_sql_is_place_of_row(scan->before))
      sql->takes_row = true;
  }
}

static void finish(struct scan *scan, size_t next)
{
  scan->sql->next = next;
  scan->token.kind = DQC_TOKEN_END;
}

/* Moves to the next token of the statement. Does nothing at its end. */
static void advance(struct scan *scan)
{
  struct dqc_token before = scan->token;
  if (before.kind == DQC_TOKEN_END) return;
  size_t end = scan->begin + before.bytes.len;
  scan->before[1] = scan->before[0];
  scan->before[0] = before;
  scan->begin = skip(scan, end, false);
  scan->token = token_at(scan, scan->begin);
  end = scan->begin + scan->token.bytes.len;
  if (scan->token.kind == DQC_TOKEN_END ||
      (scan->token.kind == DQC_TOKEN_SEMI && semicolon_ends_statement(scan))) {
    finish(scan, end);
    return;
  }
  track_trigger(scan);
  if (scan->token.kind != DQC_TOKEN_SEMI) scan->sql->end = end;
  inspect_token(scan);
  if (scan->rc) finish(scan, end);
}

/* ---- the kind of statement ---- */

static const struct {
  const char *word;
  uint8_t kind;
} verbs[] = {
    {"SELECT", DQC_SQL_READ},       {"VALUES", DQC_SQL_READ},
    {"INSERT", DQC_SQL_CHANGE},     {"REPLACE", DQC_SQL_CHANGE},
    {"UPDATE", DQC_SQL_CHANGE},     {"DELETE", DQC_SQL_CHANGE},
    {"CREATE", DQC_SQL_DEFINE},     {"ALTER", DQC_SQL_DEFINE},
    {"DROP", DQC_SQL_DEFINE},       {"REINDEX", DQC_SQL_DEFINE},
    {"ANALYZE", DQC_SQL_DEFINE},    {"VACUUM", DQC_SQL_DEFINE},
    {"PRAGMA", DQC_SQL_PRAGMA},     {"ATTACH", DQC_SQL_ATTACH},
    {"DETACH", DQC_SQL_DETACH},     {"BEGIN", DQC_SQL_BEGIN},
    {"COMMIT", DQC_SQL_COMMIT},     {"END", DQC_SQL_COMMIT},
    {"ROLLBACK", DQC_SQL_ROLLBACK}, {"SAVEPOINT", DQC_SQL_SAVEPOINT},
    {"RELEASE", DQC_SQL_RELEASE},
};

static void read_verb(struct scan *scan)
{
  for (size_t i = 0; i < sizeof verbs / sizeof *verbs; i++) {
    if (is(scan, verbs[i].word)) {
      scan->sql->kind = verbs[i].kind;
      scan->sql->verb = verbs[i].word;
    }
  }
  if (scan->sql->with && scan->sql->kind > DQC_SQL_CHANGE) {
    scan->sql->kind = DQC_SQL_UNKNOWN;
    scan->sql->verb = "";
  }
}

static void read_explain(struct scan *scan)
{
  if (!is(scan, "EXPLAIN")) return;
  scan->sql->explain = true;
  advance(scan);
  if (!is(scan, "QUERY")) return;
  advance(scan);
  if (is(scan, "PLAN")) advance(scan);
}

/* Skips a WITH clause, stopping at the statement's verb (such as SELECT).
 * Searching for that keyword would not work, since a CTE may be named like
 * one. Instead, stop at the first token that follows a top-level `)` and is
 * neither AS nor a comma. */
static void read_with(struct scan *scan)
{
  bool closed = false;
  if (!is(scan, "WITH")) return;
  scan->sql->with = true;
  while (scan->token.kind != DQC_TOKEN_END) {
    advance(scan);
    uint8_t kind = scan->token.kind;
    if (closed && kind != DQC_TOKEN_COMMA && !is(scan, "AS")) return;
    closed = kind == DQC_TOKEN_CLOSE && scan->depth == 0;
  }
}

/* Detects triggers and virtual tables, inside which a semicolon does not end
 * the statement. The arguments of a virtual table can be any tokens in
 * balanced parentheses, and are never parameters. */
static void read_create(struct scan *scan)
{
  advance(scan);
  if (is(scan, "TEMP") || is(scan, "TEMPORARY")) {
    scan->sql->temporary = true;
    advance(scan);
  }
  if (is(scan, "TABLE")) scan->creates_table = true;
  if (is(scan, "TRIGGER")) scan->trigger = IN_TRIGGER;
  if (is(scan, "VIRTUAL")) scan->virtual_table = true;
}

static void read_rollback(struct scan *scan)
{
  while (scan->token.kind != DQC_TOKEN_END && !is(scan, "TO")) advance(scan);
  if (is(scan, "TO")) scan->sql->kind = DQC_SQL_ROLLBACK_TO;
}

static void read_vacuum(struct scan *scan)
{
  while (scan->token.kind != DQC_TOKEN_END && !is(scan, "INTO")) advance(scan);
  if (is(scan, "INTO")) {
    scan->sql->refusal = "VACUUM INTO would write a file on the server: "
                         "dump the database instead";
  }
}

static void read_qualified_name(struct scan *scan)
{
  struct dqc_sql *sql = scan->sql;
  sql->name = scan->token;
  advance(scan);
  if (scan->token.kind != DQC_TOKEN_DOT) return;
  advance(scan);
  sql->schema = sql->name;
  sql->name = scan->token;
  advance(scan);
}

static bool is_sign(const struct scan *scan, uint8_t sign)
{
  return scan->token.kind == DQC_TOKEN_OTHER && *scan->token.bytes.ptr == sign;
}

static void read_pragma_value(struct scan *scan)
{
  advance(scan);
  if (scan->token.kind == DQC_TOKEN_EQ) advance(scan); /* == */
  if (is_sign(scan, '-')) scan->sql->negative = true;
  if (is_sign(scan, '-') || is_sign(scan, '+')) advance(scan);
  scan->sql->value = scan->token;
}

static void read_pragma(struct scan *scan)
{
  struct dqc_sql *sql = scan->sql;
  advance(scan);
  read_qualified_name(scan);
  uint8_t kind = scan->token.kind;
  sql->setter = kind == DQC_TOKEN_EQ || kind == DQC_TOKEN_OPEN;
  sql->refusal =
      dqc_token_is_name(sql->name)
          ? dqc_pragma_refusal(sql->name, strlen("pragma_"), sql->setter)
          : "PRAGMA without a readable name";
  if (sql->setter) read_pragma_value(scan);
}

static void read_begin(struct scan *scan)
{
  advance(scan);
  if (is(scan, "DEFERRED") || is(scan, "IMMEDIATE") || is(scan, "EXCLUSIVE")) {
    scan->sql->mode = scan->token;
  }
}

static void read_drop(struct scan *scan)
{
  advance(scan);
  scan->sql->drops = scan->token;
  advance(scan);
  if (is(scan, "IF")) advance(scan);
  if (is(scan, "EXISTS")) advance(scan);
  read_qualified_name(scan);
}

static void read_head(struct scan *scan)
{
  struct dqc_sql *sql = scan->sql;
  read_explain(scan);
  read_with(scan);
  read_verb(scan);
  if (sql->kind == DQC_SQL_ROLLBACK) read_rollback(scan);
  if (is(scan, "CREATE")) read_create(scan);
  if (is(scan, "VACUUM")) read_vacuum(scan);
  if (strcmp(sql->verb, "DROP") == 0) read_drop(scan);
  if (sql->kind == DQC_SQL_BEGIN) read_begin(scan);
  if (sql->kind == DQC_SQL_PRAGMA) read_pragma(scan);
  if (sql->kind == DQC_SQL_ATTACH) sql->refusal = DQC_REFUSE_ATTACH;
}

/* ---- entry points ---- */

/* Clears the result of the last scan. Both buffers keep their memory. */
static void reset(struct dqc_sql *sql)
{
  struct dqc_buf list = sql->name_list, index = sql->name_index;
  memset(sql, 0, sizeof *sql);
  sql->name_list = list;
  sql->name_index = index;
  dqc_param_clear(sql);
  sql->kind = DQC_SQL_UNKNOWN;
  sql->verb = "";
}

void dqc_sql_init(struct dqc_sql *sql, struct dqc_alloc alloc)
{
  dqc_buf_init(&sql->name_list, alloc);
  dqc_buf_init(&sql->name_index, alloc);
  reset(sql);
}

void dqc_sql_free(struct dqc_sql *sql)
{
  dqc_buf_free(&sql->name_list);
  dqc_buf_free(&sql->name_index);
  reset(sql);
}

static int scan_statement(struct scan *scan)
{
  struct dqc_sql *sql = scan->sql;
  read_head(scan);
  while (scan->token.kind != DQC_TOKEN_END) advance(scan);
  sql->returning = sql->returning_end && sql->kind == DQC_SQL_CHANGE;
  if (scan->read_refusal && sql->kind == DQC_SQL_READ) {
    sql->refusal = scan->read_refusal;
  }
  sql->more = skip(scan, sql->next, true) < scan->text.len;
  return scan->rc;
}

int dqc_sql_scan(struct dqc_sql *sql, struct dqc_bytes text)
{
  struct scan scan = {.sql = sql, .text = text};
  reset(sql);
  if ((uint32_t)text.len != text.len) return DQC_ETOOBIG;
  sql->begin = sql->end = scan.begin = skip(&scan, 0, true);
  if (sql->begin == text.len) {
    sql->kind = DQC_SQL_EMPTY;
    sql->next = text.len;
    return DQC_DONE;
  }
  /* An empty dummy token for advance() to start from. */
  scan.token.kind = DQC_TOKEN_SPACE;
  advance(&scan);
  int rc = scan_statement(&scan);
  if (rc) reset(sql);
  return rc;
}
