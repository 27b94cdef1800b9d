/* A scanner for INSERT and REPLACE statements. */
#include "core/insert.h"

#include <stdio.h>
#include <string.h>

#include "core/token.h"

struct scan {
  struct dqc_insert *insert;
  struct dqc_bytes text;
  struct dqc_token token;
  size_t at; /* offset of the token */
};

static bool is(const struct scan *scan, const char *word)
{
  return dqc_token_is(scan->token, word);
}

/* Moves to the next token, skipping whitespace and comments. */
static void advance(struct scan *scan)
{
  do {
    scan->at += scan->token.bytes.len;
    struct dqc_bytes rest = {scan->text.ptr + scan->at,
                             scan->text.len - scan->at};
    scan->token = dqc_token_first(rest);
  } while (scan->token.kind == DQC_TOKEN_SPACE);
  if (is(scan, "UPDATE")) scan->insert->updates = true;
}

/* Skips a WITH clause, stopping at the statement's verb (such as INSERT).
 * Searching for that keyword would not work, since a CTE may be named like
 * one. Instead, stop at the first token that follows a top-level `)` and is
 * neither AS nor a comma. */
static void skip_with(struct scan *scan)
{
  size_t depth = 0;
  bool closed = false;
  while (scan->token.kind != DQC_TOKEN_END) {
    advance(scan);
    uint8_t kind = scan->token.kind;
    if (closed && kind != DQC_TOKEN_COMMA && !is(scan, "AS")) return;
    if (kind == DQC_TOKEN_OPEN) depth++;
    if (kind == DQC_TOKEN_CLOSE && depth > 0) depth--;
    closed = kind == DQC_TOKEN_CLOSE && depth == 0;
  }
}

/* Reads "INSERT [OR action] INTO" or "REPLACE INTO", stopping at the table
 * name. Returns false for OR FAIL, which keeps partial changes after a
 * conflict, and for OR ROLLBACK, which aborts the transaction. */
static bool read_verb(struct scan *scan)
{
  struct dqc_insert *insert = scan->insert;
  bool is_plain = true;
  insert->replaces = is(scan, "REPLACE");
  advance(scan);
  if (is(scan, "OR")) {
    advance(scan);
    insert->replaces = is(scan, "REPLACE");
    is_plain = insert->replaces || is(scan, "IGNORE") || is(scan, "ABORT");
    advance(scan);
  }
  advance(scan); /* INTO */
  return is_plain;
}

/* Reads the table name. Returns true if it is not qualified with a schema. */
static bool read_table(struct scan *scan)
{
  struct dqc_insert *insert = scan->insert;
  insert->table = scan->token.bytes;
  advance(scan);
  if (scan->token.kind != DQC_TOKEN_DOT) return true;
  advance(scan);
  insert->schema = insert->table;
  insert->table = scan->token.bytes;
  advance(scan);
  return false;
}

static void skip_columns(struct scan *scan)
{
  if (scan->token.kind != DQC_TOKEN_OPEN) return;
  while (scan->token.kind != DQC_TOKEN_CLOSE &&
         scan->token.kind != DQC_TOKEN_END) {
    advance(scan);
  }
  advance(scan);
}

/* True if the statement ends here, or ends with a simple ON CONFLICT clause:
 * one without parameters, function calls, subqueries, IN or RETURNING. Such a
 * clause can read only the existing row and the new one. */
static bool read_conflict(struct scan *scan)
{
  if (!is(scan, "ON")) return scan->token.kind == DQC_TOKEN_END;
  scan->insert->tail = scan->at;
  advance(scan); /* CONFLICT */
  advance(scan);
  skip_columns(scan);
  while (scan->token.kind != DQC_TOKEN_END) {
    if (scan->token.kind == DQC_TOKEN_PARAM) return false;
    /* An opening parenthesis could start a function call or a subquery. */
    if (scan->token.kind == DQC_TOKEN_OPEN) return false;
    if (is(scan, "IN") || is(scan, "RETURNING")) return false;
    advance(scan);
  }
  return true;
}

/* True for ?, and for ?N if N is the position. */
static bool is_at_position(struct dqc_bytes param, size_t position)
{
  char text[24];
  size_t len = (size_t)snprintf(text, sizeof text, "?%zu", position);
  return (param.len == 1 || param.len == len) &&
         memcmp(param.ptr, text, param.len) == 0;
}

/* Returns the number of parameters if the rest of the statement is VALUES (?,
 * ?, ...) with an optional ON CONFLICT clause, otherwise 0. */
static size_t read_values(struct scan *scan)
{
  size_t params = 0, names = 0;
  if (!is(scan, "VALUES")) return 0;
  scan->insert->head = scan->at + scan->token.bytes.len;
  advance(scan);
  if (scan->token.kind != DQC_TOKEN_OPEN) return 0;
  do {
    advance(scan);
    if (scan->token.kind != DQC_TOKEN_PARAM) return 0;
    params++;
    if (*scan->token.bytes.ptr != '?') names++;
    bool is_in_order =
        names ? names == params : is_at_position(scan->token.bytes, params);
    if (!is_in_order) return 0;
    advance(scan);
  } while (scan->token.kind == DQC_TOKEN_COMMA);
  if (scan->token.kind != DQC_TOKEN_CLOSE) return 0;
  advance(scan);
  return read_conflict(scan) ? params : 0;
}

void dqc_insert_scan(struct dqc_insert *insert, struct dqc_bytes text)
{
  struct scan scan = {.insert = insert, .text = text};
  memset(insert, 0, sizeof *insert);
  advance(&scan);
  bool has_with = is(&scan, "WITH");
  if (has_with) skip_with(&scan);
  if (!is(&scan, "INSERT") && !is(&scan, "REPLACE")) return;
  bool is_plain = read_verb(&scan);
  if (!read_table(&scan) || has_with) is_plain = false;
  skip_columns(&scan);
  if (is_plain) insert->params = read_values(&scan);
  while (scan.token.kind != DQC_TOKEN_END) advance(&scan);
}
