/* The rewriting of IN (?) for lists. The second parameter is always the list. */
#include "core/in_list.h"

#include "core/status.h"
#include "support/check.h"
#include "support/failing.h"
#include "support/make.h"

#define EACH "SELECT +value FROM dqlite.json_each"

static uint8_t short_len = DQC_NOT_SHORT;

static int expand(struct dqc_alloc alloc, const char *sql,
                  const char *expected)
{
  struct dqc_value values[] = {make_integer(1), make_text("[1]")};
  struct dqc_buf out;
  size_t number = 0;
  values[1].is_list = true;
  values[1].short_len = short_len;
  dqc_buf_init(&out, alloc);
  int rc = dqc_expand_lists(&out, bytes_of(sql), values, 2, &number);
  if (rc == DQC_DONE) CHECK_BYTES(dqc_buf_view(&out), bytes_of(expected));
  if (rc == DQC_EVALUE) CHECK_EQ(number, 2);
  dqc_buf_free(&out);
  return rc;
}

static void rewrites(const char *sql, const char *expected)
{
  CHECK_EQ(expand(dqc_alloc_default, sql, expected), DQC_DONE);
}

static void keeps(const char *sql)
{
  rewrites(sql, sql);
}

static void refuses(const char *sql)
{
  CHECK_EQ(expand(dqc_alloc_default, sql, ""), DQC_EVALUE);
}

static int expand_named(struct dqc_alloc alloc)
{
  return expand(alloc, ":a IN (:b) OR c in (:b)",
                ":a IN (" EACH "(:b)) OR c in (" EACH "(:b))");
}

int main(void)
{
  TEST(rewrites("a IN (?) OR b IN (?)", "a IN (?) OR b IN (" EACH "(?))"));
  TEST(rewrites("a IN /**/ (?2) OR ?1", "a IN /**/ (" EACH "(?2)) OR ?1"));
  TEST(keeps("json_each(?2), json_tree(?2, '$'), json_array_length(?2)"));
  TEST(keeps("'IN (?2)' -- IN (?2)"));
  TEST(keeps("a IN (?3)"));
  TEST(refuses("a = ?2"));
  TEST(refuses("a IN (?, ?)"));
  TEST(refuses("a IN (?2, 1)"));
  TEST(refuses("length(?2)"));
  TEST(failing_run("named parameters", 2, expand_named));
  short_len = 2;
  TEST(rewrites("? IN (?)",
                "? IN (json_extract(?,'$[0]'),json_extract(?2,'$[1]'))"));
  short_len = 0;
  TEST(rewrites("ON t.a NOT IN (?2)", "ON t.a NOT IN () IN (?2 NOTNULL)"));
  TEST(rewrites("OR sum(a) + b IN (?2)", "OR sum(a) + b IN (" EACH "(?2))"));
  TEST(rewrites("(a IN (?2))", "(a IN () IN (?2 NOTNULL))"));
  TEST(rewrites("OR a THEN b END IN (?2)",
                "OR a THEN b END IN (" EACH "(?2))"));
  return check_done();
}
