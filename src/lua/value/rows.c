/* Builds Lua tables from the rows of a ROWS frame. */
#include "lua/value/rows.h"

#include <string.h>

#include "core/status.h"
#include "lua/sql/quotes.h"
#include "lua/value/bytes.h"
#include "lua/value/numbering.h"

bool dql_push_columns(lua_State *L, const struct dqc_rows *rows)
{
  struct dqc_bytes names = rows->names, name;
  bool seen[UINT8_MAX + 1] = {false}, may_repeat = false;
  bool may_have_mark = names.len && memchr(names.ptr, '`', names.len);
  lua_createtable(L, (int)rows->columns, 0);
  for (int i = 1; !dqc_take_text(&names, &name); i++) {
    /* The name is followed by a NUL, so even an empty one can be indexed. */
    uint8_t hash = (uint8_t)(name.ptr[0] * 5u + name.len * 41u +
                             name.ptr[name.len - (name.len > 0)]);
    may_repeat |= seen[hash];
    seen[hash] = true;
    if (may_have_mark) {
      dql_push_as_written(L, name);
    } else {
      dql_push_bytes(L, name);
    }
    lua_rawseti(L, -2, i);
  }
  return may_repeat || may_have_mark;
}

bool dql_push_names_refusal(lua_State *L, int columns)
{
  int count = (int)lua_rawlen(L, columns);
  lua_createtable(L, 0, count);
  for (int i = 1; i <= count; i++) {
    lua_rawgeti(L, columns, i);
    lua_pushvalue(L, -1);
    lua_rawget(L, -3);
    if (!lua_isnil(L, -1)) {
      lua_pushfstring(L,
                      "two columns are named '%s': rename one with AS, or use "
                      "fetchall (in rows, pipeline and atomic, the option "
                      "`arrays`)",
                      dql_push_truncated(L, -2));
      lua_replace(L, -5);
      lua_pop(L, 3);
      return true;
    }
    lua_pop(L, 1);
    lua_pushboolean(L, 1);
    lua_rawset(L, -3);
  }
  lua_pop(L, 1);
  return false;
}

bool dql_is_text(lua_State *L, int index, struct dqc_bytes text)
{
  size_t len;
  if (lua_type(L, index) != LUA_TSTRING) return false;
  const char *string = lua_tolstring(L, index, &len);
  return len == text.len && memcmp(string, text.ptr, len) == 0;
}

int dql_push_types(lua_State *L, const struct dqc_rows *rows)
{
  struct dqc_tuple tuple;
  struct dqc_value value;
  int top = lua_gettop(L);
  if (rows->rows.len == 0) {
    lua_pushnil(L);
    return DQC_DONE;
  }
  int rc = dqc_row_begin(&tuple, rows->rows, rows->columns);
  if (rc) return rc;
  lua_createtable(L, (int)rows->columns, 0);
  for (int i = 1; tuple.next < tuple.count; i++) {
    rc = dqc_tuple_next(&tuple, &value);
    if (rc) {
      lua_settop(L, top);
      return rc;
    }
    lua_pushstring(L, dqc_type_name(value.type));
    lua_rawseti(L, -2, i);
  }
  return DQC_DONE;
}

static int skip_rest(struct dqc_tuple *tuple)
{
  struct dqc_value value;
  int rc = DQC_DONE;
  while (!rc && tuple->next < tuple->count) {
    rc = dqc_tuple_next(tuple, &value);
  }
  return rc;
}

int dql_count_rows(struct dqc_rows *rows, size_t *count)
{
  struct dqc_tuple tuple;
  for (*count = 0; rows->rows.len; ++*count) {
    int rc = dqc_row_begin(&tuple, rows->rows, rows->columns);
    if (!rc) rc = skip_rest(&tuple);
    if (rc) return rc;
    dqc_rows_commit(rows, &tuple);
  }
  return DQC_DONE;
}

/* Reads a row, and returns true if each value means what its type says. */
static bool take_plain_row(struct dqc_tuple *tuple, size_t columns,
                           const struct dql_conversion *conversion)
{
  struct dqc_value value;
  if (dqc_row_begin(tuple, tuple->input, columns)) return false;
  while (tuple->next < columns) {
    if (dqc_tuple_next(tuple, &value)) return false;
    if (value.type == DQC_ISO8601 &&
        dql_is_null_date(value.as.bytes, conversion))
      return false;
  }
  return true;
}

bool dql_push_encoded_rows(lua_State *L, struct dqc_rows *rows,
                           const struct dql_conversion *conversion)
{
  struct dqc_bytes all = rows->rows, rest = all;
  struct dqc_tuple tuple = {.input = all};
  while (rest.len && take_plain_row(&tuple, rows->columns, conversion))
    rest = tuple.input;
  if (rest.len == all.len) return false;
  dql_push_bytes(L, (struct dqc_bytes){all.ptr, all.len - rest.len});
  rows->rows = rest;
  return true;
}

/* Pushes the table to fill: the caller's, or a new one presized for this many
 * array and hash entries. */
static void push_table(lua_State *L, const struct dql_row_format *format,
                       int positions, int names)
{
  if (format->into) {
    lua_pushvalue(L, format->into);
  } else {
    lua_createtable(L, positions, names);
  }
}

static int push_by_name(lua_State *L, struct dqc_tuple *tuple,
                        const struct dql_row_format *format)
{
  struct dqc_value value;
  int columns = (int)tuple->count;
  push_table(L, format, 0, columns);
  for (int i = 1; i <= columns; i++) {
    int rc = dqc_tuple_next(tuple, &value);
    if (rc) return rc;
    lua_rawgeti(L, format->columns, i);
    dql_push_column_value(L, &value, format->null, format->conversion);
    lua_rawset(L, -3);
  }
  return DQC_DONE;
}

static int push_by_position(lua_State *L, struct dqc_tuple *tuple,
                            const struct dql_row_format *format)
{
  struct dqc_value value;
  int columns = (int)tuple->count;
  push_table(L, format, columns, 0);
  for (int i = 1; i <= columns; i++) {
    int rc = dqc_tuple_next(tuple, &value);
    if (rc) return rc;
    dql_push_column_value(L, &value, format->null, format->conversion);
    lua_rawseti(L, -2, i);
  }
  return DQC_DONE;
}

static int push_first(lua_State *L, struct dqc_tuple *tuple,
                      const struct dql_row_format *format)
{
  struct dqc_value first;
  int rc = dqc_tuple_next(tuple, &first);
  if (!rc) rc = skip_rest(tuple);
  if (!rc) dql_push_column_value(L, &first, format->null, format->conversion);
  return rc;
}

static int push_shaped(lua_State *L, struct dqc_tuple *tuple,
                       const struct dql_row_format *format)
{
  switch (format->shape) {
  case DQL_BY_NAME: return push_by_name(L, tuple, format);
  case DQL_BY_POSITION: return push_by_position(L, tuple, format);
  default: return push_first(L, tuple, format);
  }
}

int dql_push_row(lua_State *L, struct dqc_rows *rows,
                 const struct dql_row_format *format)
{
  struct dqc_tuple tuple;
  int top = lua_gettop(L);
  int rc = dqc_row_begin(&tuple, rows->rows, rows->columns);
  if (rc) return rc;
  rc = push_shaped(L, &tuple, format);
  if (rc) {
    lua_settop(L, top);
    return rc;
  }
  dqc_rows_commit(rows, &tuple);
  return DQC_DONE;
}
