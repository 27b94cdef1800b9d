/* Rewrites IN (?) for parameters that hold a list as JSON text. */
#include "core/in_list.h"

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
};

static void advance(struct expansion *e)
{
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

static int write_subquery(struct expansion *e)
{
  int rc = copy_until(e, e->param.bytes.ptr);
  if (!rc) rc = dqc_buf_append(e->out, SUBQUERY, sizeof SUBQUERY - 1);
  if (!rc) rc = copy_until(e, e->next.bytes.ptr);
  return rc ? rc : dqc_buf_append(e->out, ")", 1);
}

static int reads_json_array(struct dqc_token function)
{
  return dqc_token_names(function, "json_each") ||
         dqc_token_names(function, "json_tree") ||
         dqc_token_names(function, "json_array_length");
}

static int place_list(struct expansion *e)
{
  int is_first = e->open.kind == DQC_TOKEN_OPEN;
  int is_alone = is_first && e->next.kind == DQC_TOKEN_CLOSE;
  int is_argument = is_alone || (is_first && e->next.kind == DQC_TOKEN_COMMA);
  if (is_alone && dqc_token_is(e->word, "IN")) return write_subquery(e);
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
      rc = place_list(&e);
  } while (!rc && e.next.kind != DQC_TOKEN_END);
  dqc_sql_free(&sql);
  return rc ? rc : copy_until(&e, text.ptr + text.len);
}
