/* Finds the statements of a script. Unlike `scan`, it builds no table. */
#include "lua/module.h"

#include <stdbool.h>
#include <string.h>

#include "core/sql.h"
#include "core/status.h"
#include "lua/alloc.h"
#include "lua/value/bytes.h"

/* True for a data change in which the scanner has found nothing that
 * dqlite.client.statement_info would act on. */
static bool is_simple_write(const struct dqc_sql *sql, struct dqc_bytes text)
{
  bool is_special = sql->explain || sql->returning || sql->rollback ||
                    sql->fails || sql->reads_rowid || sql->reads_changes;
  bool is_refused = sql->refusal || sql->params || sql->misnumbered ||
                    memchr(text.ptr + sql->begin, 0, sql->end - sql->begin);
  return sql->kind == DQC_SQL_CHANGE && !is_special && !is_refused;
}

/* next_statement(text, init) -> the first statement from byte `init` on, its
 * position, the position after its semicolon or after the text, and its verb
 * if it is a simple write | nothing if there is none */
static int next_statement(lua_State *L)
{
  struct dqc_bytes text = dql_check_bytes(L, 1);
  lua_Number init = luaL_checknumber(L, 2);
  luaL_argcheck(L, init >= 1 && init <= (lua_Number)text.len + 1, 2, "range");
  size_t skipped = (size_t)init - 1;
  text.ptr += skipped;
  text.len -= skipped;
  struct dqc_sql scanner;
  dqc_sql_init(&scanner, dql_alloc(L));
  int rc = dqc_sql_scan(&scanner, text);
  struct dqc_sql sql = scanner; /* of which the buffers are not used */
  dqc_sql_free(&scanner);
  if (rc == DQC_ENOMEM) return luaL_error(L, "not enough memory");
  if (rc) return luaL_error(L, "a statement must be shorter than 4 GiB");
  if (sql.kind == DQC_SQL_EMPTY) return 0;
  lua_pushlstring(L, (const char *)text.ptr + sql.begin, sql.end - sql.begin);
  lua_pushinteger(L, (lua_Integer)(skipped + sql.begin) + 1);
  lua_pushinteger(L, (lua_Integer)(skipped + sql.next) + 1);
  lua_pushstring(L, is_simple_write(&sql, text) ? sql.verb : NULL);
  return 4;
}

void dql_register_split(lua_State *L)
{
  lua_pushcfunction(L, next_statement);
  lua_setfield(L, -2, "next_statement");
}
