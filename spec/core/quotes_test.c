/* The tokens of a name in double quotes, and the places of a dqlite.row. */
#include "core/sql.h"
#include "core/token.h"

#include "support/check.h"
#include "support/make.h"

struct text {
  char bytes[64];
  size_t length;
};

static void add_char(void *out, char c)
{
  struct text *text = out;
  if (text->length < sizeof text->bytes - 1) text->bytes[text->length++] = c;
}

static void unmarks(const char *sent, const char *expected)
{
  struct text out = {};
  dqc_token_unmark_all(bytes_of(sent), add_char, &out);
  CHECK_BYTES(bytes_of(out.bytes), bytes_of(expected));
}

static void keeps(const char *sql)
{
  unmarks(sql, sql);
}

static void takes_row(const char *text, bool expected)
{
  struct dqc_sql sql;
  dqc_sql_init(&sql, dqc_alloc_default);
  CHECK_EQ(dqc_sql_scan(&sql, bytes_of(text)), 0);
  CHECK_EQ(sql.takes_row, expected);
  dqc_sql_free(&sql);
}

int main()
{
  TEST(unmarks("`a`" DQC_QUOTE_MARK "*`b`", "\"a\"*`b`"));
  TEST(unmarks("`a``\"`" DQC_QUOTE_MARK, "\"a`\"\"\""));
  TEST(keeps(""));
  TEST(keeps("'`a`" DQC_QUOTE_MARK "' [a]" DQC_QUOTE_MARK));
  TEST(keeps("`a` " DQC_QUOTE_MARK " `b`/*\"*"));
  TEST(takes_row("INSERT INTO t ?", true));
  TEST(takes_row("REPLACE INTO main.\"t\" ?", true));
  TEST(takes_row("INSERT INTO t AS u ?", true));
  TEST(takes_row("UPDATE t SET ?", true));
  TEST(takes_row("UPDATE t SET a = ? WHERE t.b LIKE ? OR 1. AND ?", false));
  TEST(takes_row("SELECT t.a ?", false));
  return check_done();
}
