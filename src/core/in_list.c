/* Rewrites IN (?) for parameters that hold a list as JSON text. */
#include "core/in_list.h"

#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "core/numbering.h"
#include "core/status.h"
#include "core/token.h"

/* The plus removes the affinity of `value`, so that the left operand's applies
 * as it does to a literal list. SQLite finds the function under any schema
 * name. This schema does not exist, so no table can hide the function. */
static const char SUBQUERY[] = "SELECT +value FROM dqlite.json_each(";

struct expansion {
  struct dqc_buf *out;
  const uint8_t *copied; /* the text up to here is in `out` */
  struct dqc_bytes rest; /* the text after `next` */
  /* Consecutive tokens, named after their roles in IN (?). */
  struct dqc_token word, open, param, next;
  /* What precedes `word`: the start of an operand, or all of one that is just
   * a column, as in "WHERE t.a NOT". */
  enum { AFTER_OTHER, AFTER_START, AFTER_COLUMN } place;
};

static void track_column(struct expansion *e, struct dqc_token token)
{
  if (dqc_token_is(token, "NOT")) return;
  if (dqc_token_is(token, "WHERE") || dqc_token_is(token, "AND") ||
      dqc_token_is(token, "OR") || dqc_token_is(token, "ON") ||
      token.kind == DQC_TOKEN_OPEN ||
      (token.kind == DQC_TOKEN_DOT && e->place == AFTER_COLUMN)) {
    e->place = AFTER_START;
  } else {
    bool is_column = e->place == AFTER_START && dqc_token_is_name(token);
    e->place = is_column ? AFTER_COLUMN : AFTER_OTHER;
  }
}

static void advance(struct expansion *e)
{
  track_column(e, e->word);
  e->word = e->open;
  e->open = e->param;
  e->param = e->next;
  do {
    e->next = dqc_token_first(e->rest);
    e->rest.ptr += e->next.bytes.len;
    e->rest.len -= e->next.bytes.len;
  } while (e->next.kind == DQC_TOKEN_SPACE);
}

static int copy_until(struct expansion *e, const uint8_t *end)
{
  const uint8_t *begin = e->copied;
  e->copied = end;
  return dqc_buf_append(e->out, begin, (size_t)(end - begin));
}

static int append(struct expansion *e, const char *text)
{
  return dqc_buf_append(e->out, text, strlen(text));
}

static int wrap_param(struct expansion *e, const char *before,
                      const char *after)
{
  int rc = copy_until(e, e->param.bytes.ptr);
  if (!rc) rc = append(e, before);
  if (!rc) rc = copy_until(e, e->next.bytes.ptr);
  return rc ? rc : append(e, after);
}

static int write_elements(struct expansion *e, unsigned len, size_t number)
{
  char text[64];
  int rc = wrap_param(e, "json_extract(", ",'$[0]')");
  for (unsigned i = 1; !rc && i < len; i++) {
    snprintf(text, sizeof text, ",json_extract(?%zu,'$[%u]')", number, i);
    rc = append(e, text);
  }
  return rc;
}

/* An empty list becomes "IN () IN (? NOTNULL)". The second IN changes nothing,
 * but keeps the parameter. SQLite discards the operand of IN (), so that must
 * be a column: a query with count(*) would cease to be an aggregate. */
static int write_list(struct expansion *e, unsigned len, size_t number)
{
  if (len == 0 && e->place == AFTER_COLUMN)
    return wrap_param(e, ") IN (", " NOTNULL");
  if (len == 0 || len == DQC_NOT_SHORT) return wrap_param(e, SUBQUERY, ")");
  return write_elements(e, len, number);
}

static bool reads_json_array(struct dqc_token function)
{
  return dqc_token_names(function, "json_each") ||
         dqc_token_names(function, "json_tree") ||
         dqc_token_names(function, "json_array_length");
}

static int place_list(struct expansion *e, unsigned len, size_t number)
{
  bool is_first = e->open.kind == DQC_TOKEN_OPEN;
  bool is_alone = is_first && e->next.kind == DQC_TOKEN_CLOSE;
  bool is_argument = is_alone || (is_first && e->next.kind == DQC_TOKEN_COMMA);
  if (is_alone && dqc_token_is(e->word, "IN"))
    return write_list(e, len, number);
  return is_argument && reads_json_array(e->word) ? DQC_DONE : DQC_EVALUE;
}

int dqc_expand_lists(struct dqc_buf *out, struct dqc_bytes text,
                     const struct dqc_value *values, size_t count,
                     size_t *number)
{
  struct expansion e = {.out = out, .copied = text.ptr, .rest = text};
  struct dqc_sql sql;
  int rc = DQC_DONE;
  dqc_sql_init(&sql, out->alloc);
  do {
    advance(&e);
    if (e.param.kind != DQC_TOKEN_PARAM) continue;
    rc = dqc_param_count(&sql, text, e.param.bytes);
    *number = rc ? 0 : dqc_param_number(&sql, text, e.param.bytes);
    if (*number && *number <= count && values[*number - 1].is_list)
      rc = place_list(&e, values[*number - 1].short_len, *number);
  } while (!rc && e.next.kind != DQC_TOKEN_END);
  dqc_sql_free(&sql);
  return rc ? rc : copy_until(&e, text.ptr + text.len);
}
