/* Implements dqlite.list: encodes a list of values as JSON text, which SQL can
 * expand with json_each. */
#include "lua/module.h"

#include <inttypes.h>
#include <math.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "core/decimal.h"
#include "lua/alloc.h"
#include "lua/value/bytes.h"
#include "lua/value/value.h"

/* Limits how far the field `n` may exceed the last element of a list. */
#define MAX_TRAILING_NILS 1000

/* IN (?) has an expression for each element of a short list (core/in_list.h).
 * Each takes time to compile, and looks up the whole JSON text in a cache. */
#define MAX_SHORT_LEN 100
#define MAX_SHORT_BYTES 16384

/* A double holds all integers up to this one, which has 16 digits. */
#define MAX_EXACT (INT64_C(1) << 53)
#define MAX_EXACT_DIGITS 16

/* ---- writing JSON; these return DQC_DONE or DQC_ENOMEM ---- */

static int append(struct dqc_buf *out, const char *text)
{
  return dqc_buf_append(out, text, strlen(text));
}

static int append_integer(struct dqc_buf *out, int64_t integer)
{
  char digits[32];
  snprintf(digits, sizeof digits, "%" PRId64, integer);
  return append(out, digits);
}

/* Appends a double with 17 digits. Given the fewest that strtod needs, SQLite
 * 3.46 may read its neighbour. JSON has no infinity, but SQLite reads an
 * overflowing number as infinity. */
static int append_real(struct dqc_buf *out, double real)
{
  char digits[48];
  if (isinf(real)) return append(out, real < 0 ? "-9e999" : "9e999");
  snprintf(digits, sizeof digits, "%.17g", real);
  int rc = append(out, dqc_use_decimal_point(digits));
  /* Without a fraction or an exponent, SQLite would read an INTEGER. */
  return rc || strpbrk(digits, ".e") ? rc : append(out, ".0");
}

static int append_escape(struct dqc_buf *out, uint8_t byte)
{
  char text[8] = {'\\', (char)byte, 0};
  if (byte < 0x20) snprintf(text, sizeof text, "\\u%04x", (unsigned)byte);
  return append(out, text);
}

static int append_string(struct dqc_buf *out, struct dqc_bytes bytes)
{
  const uint8_t *at = bytes.ptr, *end = bytes.ptr + bytes.len;
  int rc = append(out, "\"");
  while (!rc && at < end) {
    const uint8_t *plain = at;
    while (at < end && *at >= 0x20 && *at != '"' && *at != '\\') at++;
    rc = dqc_buf_append(out, plain, (size_t)(at - plain));
    if (!rc && at < end) rc = append_escape(out, *at++);
  }
  return rc ? rc : append(out, "\"");
}

static int append_value(struct dqc_buf *out, const struct dqc_value *value)
{
  switch (value->type) {
  case DQC_INTEGER: return append_integer(out, value->as.integer);
  case DQC_BOOLEAN: return append(out, value->as.integer ? "1" : "0");
  case DQC_FLOAT: return append_real(out, value->as.real);
  case DQC_TEXT: return append_string(out, value->as.bytes);
  default: return append(out, "null");
  }
}

/* ---- reading and validating the Lua list ---- */

/* Returns the field `n`, or -1 if there is none. Raises an error if it is not
 * a whole number. */
static lua_Number given_len(lua_State *L)
{
  lua_pushliteral(L, "n");
  lua_rawget(L, 1);
  if (lua_isnil(L, -1)) return -1;
  lua_Number n = lua_type(L, -1) == LUA_TNUMBER ? lua_tonumber(L, -1) : -1;
  if (!(n >= 0 && n <= INT32_MAX && floor(n) == n)) {
    luaL_error(L, "the field n of a list must be a whole number");
  }
  return n;
}

/* Returns the highest position in the list. Raises an error for any other
 * key. */
static lua_Number check_keys(lua_State *L, lua_Number max)
{
  lua_Number highest = 0;
  for (lua_pushnil(L); lua_next(L, 1); lua_pop(L, 1)) {
    if (dql_is_n(L, -2)) continue;
    lua_Number key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : -1;
    if (!(key >= 1 && key <= max && floor(key) == key)) {
      luaL_error(L, "the keys of a list must be the positions 1 to n: use "
                    "dqlite.null for NULL");
    }
    if (key > highest) highest = key;
  }
  return highest;
}

static size_t list_len(lua_State *L)
{
  lua_Number n = given_len(L);
  if (n < 0) n = (lua_Number)lua_rawlen(L, 1);
  if (n - check_keys(L, n) > MAX_TRAILING_NILS) {
    luaL_error(L, "the field n of a list allows at most %d trailing nils",
               MAX_TRAILING_NILS);
  }
  return (size_t)n;
}

static const char *element_problem(const struct dqc_value *value)
{
  if (value->type == DQC_BLOB) return "a blob cannot be in a list";
  if (value->type == DQC_TEXT &&
      memchr(value->as.bytes.ptr, 0, value->as.bytes.len)) {
    return "a string with a NUL cannot be in a list, nor can a blob";
  }
  return NULL;
}

/* Converts element i, which is on top of the stack. Raises an error if it
 * cannot be represented in JSON. */
static void read_element(lua_State *L, int i, struct dqc_value *value)
{
  const char *text, *reason;
  enum dql_problem problem = dql_value_of(L, lua_gettop(L), value, &text);
  if (problem == DQL_MISUSE) {
    luaL_error(L, "element %d: a %s is not an SQL value", i, text);
  }
  reason = element_problem(value);
  if (reason) luaL_error(L, "element %d: %s", i, reason);
  if (problem) luaL_error(L, "element %d: %s", i, text);
}

/* True if the value is, or may be the text of, an integer that a double cannot
 * hold. To compare it with a REAL column, SQLite rounds it if it comes from a
 * subquery, but not if it is in a list of expressions. */
static bool may_be_rounded(const struct dqc_value *value)
{
  size_t digits = 0;
  if (value->type == DQC_INTEGER)
    return value->as.integer > MAX_EXACT || value->as.integer < -MAX_EXACT;
  if (value->type != DQC_TEXT) return false;
  for (size_t i = 0; i < value->as.bytes.len; i++) {
    uint8_t byte = value->as.bytes.ptr[i];
    bool is_sign = digits == 0 && (byte == '-' || byte == '+');
    if (byte >= '0' && byte <= '9') {
      digits++;
    } else if (byte > ' ' && !is_sign) {
      return false;
    }
  }
  return digits >= MAX_EXACT_DIGITS;
}

/* list(table) -> a dqlite.list. An optional field `n` gives the
 * length, so that trailing nils are included. Raises an error for values that
 * JSON cannot hold. */
static int list(lua_State *L)
{
  struct dqc_value value;
  luaL_checktype(L, 1, LUA_TTABLE);
  lua_settop(L, 1);
  size_t len = list_len(L);
  struct dqc_buf *out = dql_new_buf(L);
  int rc = append(out, "[");
  bool is_short = len <= MAX_SHORT_LEN;
  for (size_t i = 1; !rc && i <= len; i++) {
    lua_rawgeti(L, 1, (int)i);
    read_element(L, (int)i, &value);
    is_short = is_short && !may_be_rounded(&value);
    if (i > 1) rc = append(out, ",");
    if (!rc) rc = append_value(out, &value);
    lua_pop(L, 1);
  }
  if (!rc) rc = append(out, "]");
  if (rc) return luaL_error(L, "not enough memory");
  is_short = is_short && dqc_buf_len(out) <= MAX_SHORT_BYTES;
  dql_push_list(L, dqc_buf_view(out), is_short ? (uint8_t)len : DQC_NOT_SHORT);
  dqc_buf_free(out);
  return 1;
}

/* is_list(value) -> true for a dqlite.list */
static int is_list(lua_State *L)
{
  struct dqc_value value;
  lua_pushboolean(L, dql_boxed_value(L, 1, &value) && value.is_list);
  return 1;
}

void dql_register_list(lua_State *L)
{
  lua_pushcfunction(L, is_list);
  lua_setfield(L, -2, "is_list");
  lua_pushcfunction(L, list);
  lua_setfield(L, -2, "list");
}
