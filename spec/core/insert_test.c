/* The outline of an INSERT: its table, and whether it may be written for
 * many rows. */
#include "core/insert.h"

#include <string.h>

#include "support/check.h"
#include "support/make.h"

static const struct {
  const char *sql, *schema, *table;
  int updates;
  size_t params;
  const char *head;
} cases[] = {
    {"INSERT INTO t VALUES (?)", "", "t", 0, 1, "INSERT INTO t VALUES"},
    {"/* ? */ insert or ignore into \"a?\" (a, \"VALUES (?\") -- ?\n"
     "values(? , /* ? */ ?, ?) -- (?)",
     "", "\"a?\"", 0, 3,
     "/* ? */ insert or ignore into \"a?\" (a, \"VALUES (?\") -- ?\nvalues"},
    {"INSERT OR ABORT INTO [t] VALUES (?)", "", "[t]", 0, 1,
     "INSERT OR ABORT INTO [t] VALUES"},

    {"REPLACE INTO t VALUES (?)", "", "t", 0, 1, "REPLACE INTO t VALUES"},
    {"INSERT OR REPLACE INTO t VALUES (?)", "", "t", 0, 1,
     "INSERT OR REPLACE INTO t VALUES"},
    {"INSERT INTO t VALUES (?) ON CONFLICT DO NOTHING", "", "t", 0, 1,
     "INSERT INTO t VALUES"},
    {"INSERT INTO t VALUES (?) ON CONFLICT (a) DO UPDATE SET a = excluded.a",
     "", "t", 1, 1, "INSERT INTO t VALUES"},

    /* conflict clauses, some of which undo more or less after a failure */
    {"INSERT OR FAIL INTO t VALUES (?)", "", "t", 0, 0, ""},
    {"INSERT OR ROLLBACK INTO t VALUES (?)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (?) ON CONFLICT (a) DO UPDATE SET a = ?", "", "t",
     1, 0, ""},
    {"INSERT INTO t VALUES (?) ON CONFLICT (a) DO UPDATE SET a = changes()",
     "", "t", 1, 0, ""},
    {"INSERT INTO t VALUES (?) ON CONFLICT (a) DO UPDATE SET a = b IN u", "",
     "t", 1, 0, ""},
    {"INSERT INTO t VALUES (?) ON CONFLICT DO NOTHING RETURNING a", "", "t", 0,
     0, ""},
    {"INSERT INTO t SELECT ? WHERE true ON CONFLICT DO UPDATE SET a = 1", "",
     "t", 1, 0, ""},

    /* other targets and sources */
    {"INSERT INTO main.t VALUES (?)", "main", "t", 0, 0, ""},
    {"INSERT INTO t AS u VALUES (?)", "", "t", 0, 0, ""},
    {"INSERT INTO t SELECT ?", "", "t", 0, 0, ""},
    {"INSERT INTO t DEFAULT VALUES", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (?) RETURNING a", "", "t", 0, 0, ""},

    {"WITH c AS (SELECT 1) INSERT INTO t VALUES (?)", "", "t", 0, 0, ""},
    {"WITH replace(a) AS (SELECT replace(1, 2, 3)), insert AS NOT "
     "MATERIALIZED (VALUES (1))\n"
     "INSERT INTO main.t SELECT 1",
     "main", "t", 0, 0, ""},

    /* other values */
    {"INSERT INTO t VALUES (?), (?)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (?2, ?1)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (:a, :a, ?3)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (?, :a)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (1, ?)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (? + 1)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (? IN u)", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES ((SELECT ?))", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES ()", "", "t", 0, 0, ""},

    /* incomplete texts, and other statements */
    {"INSERT INTO t (a", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (?", "", "t", 0, 0, ""},
    {"INSERT INTO t VALUES (?,", "", "t", 0, 0, ""},
    {"INSERT INTO", "", "", 0, 0, ""},
    {"INSERT", "", "", 0, 0, ""},
    {"DELETE FROM t", "", "", 0, 0, ""},
    {"WITH c AS (SELECT 1) DELETE FROM t", "", "", 0, 0, ""},
    {"WITH c AS (SELECT 1", "", "", 0, 0, ""},
    {"WITH", "", "", 0, 0, ""},
    {"", "", "", 0, 0, ""},
};

int main(void)
{
  for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
    struct dqc_insert found;
    struct dqc_bytes text = bytes_of(cases[i].sql);
    check_about(cases[i].sql);
    dqc_insert_scan(&found, text);
    CHECK_BYTES(found.schema, bytes_of(cases[i].schema));
    CHECK_BYTES(found.table, bytes_of(cases[i].table));
    CHECK_EQ(found.updates, cases[i].updates);
    CHECK_EQ(found.params, cases[i].params);
    if (found.params == 0) continue;
    CHECK_BYTES(bytes_from(text.ptr, found.head), bytes_of(cases[i].head));
    struct dqc_bytes tail =
        bytes_from(text.ptr + found.tail, found.tail ? 11 : 0);
    CHECK_BYTES(
        tail,
        bytes_of(strstr(cases[i].sql, "ON CONFLICT") ? "ON CONFLICT" : ""));
  }
  return check_done();
}
