/* SQLite takes a "name" that matches no column for a string
 * (https://sqlite.org/quirks.html#dblquote), but never one in backticks, even
 * when it compiles a statement again. So queries and changes are sent with
 * those. Unlike SQLITE_DBCONFIG_DQS_DML, that works on every server, and leaves
 * views, triggers and other clients alone. */
#ifndef DQL_QUOTES_H
#define DQL_QUOTES_H

#include "core/buf.h"
#include "lua/compat.h"

/* Replaces the SQL on top of the stack with the same SQL, in which each name in
 * double quotes has backticks instead, and is followed by DQC_QUOTE_MARK. */
void dql_use_backticks(lua_State *L);

/* Undoes that in the name of a result's column, which without AS is its SQL,
 * and pushes the name. */
void dql_push_as_written(lua_State *L, struct dqc_bytes name);

#endif
