/* Matches the arguments of a call to the statement's parameters, by position
 * or by name, and reports mismatches. value.c converts each single value. */
#include "lua/value/params.h"

#include <string.h>

#include "core/in_list.h"
#include "core/status.h"
#include "lua/alloc.h"
#include "lua/value/encoded.h"
#include "lua/value/keys.h"
#include "lua/value/numbering.h"
#include "lua/value/value.h"

/* LuaJIT, the only Lua with cdata, reports itself as version 5.1. */
#define HAS_CDATA (LUA_VERSION_NUM == 501)

static const char OPTIONS_CLASS[] = "dqlite.options";

/* The parameters that the statement expects, and where their values are on the
 * stack. */
struct source {
  size_t count; /* number of parameters */
  const struct dql_numbering *numbering; /* NULL without names */
  int names; /* index of the table of names */
  int first; /* index of the first argument */
  bool by_name; /* the keys of the table at `first` are names */
  bool takes_rows;
};

/* ---- error messages for invalid parameters ---- */

/* Appended to an error message when the caller seems to have passed a Lua
 * table as the value for IN (?). */
static const char use_list[] =
    "; for IN, dqlite.list packs a list into one value";

static const char for_tables[] =
    "; use dqlite.list for IN (?), dqlite.row for the columns of an INSERT or "
    "UPDATE, or text from cjson.encode for a JSON column";

/* Appended when a table has too few values, since Lua drops a final nil. */
static const char use_null[] =
    "; if the last value is nil, use dqlite.null instead";

static const char *misuse(lua_State *L, const char *text)
{
  lua_pushstring(L, text);
  return "misuse";
}

/* Returns NULL if the statement takes as many values as were given.
 * Otherwise, the message ends with `hint`. */
static const char *check_count(lua_State *L, const struct source *from,
                               lua_Number given, const char *hint)
{
  if (given != (lua_Number)from->count) {
    lua_pushfstring(L, "the statement has %d parameter%s, %d value%s given%s",
                    (int)from->count, from->count == 1 ? "" : "s", (int)given,
                    given == 1 ? " was" : "s were", hint);
    return "value";
  }
  if (given > (lua_Number)DQC_PARAMS_MAX) {
    lua_pushfstring(L,
                    "%d values were given, but a statement accepts at most %d",
                    (int)given, (int)DQC_PARAMS_MAX);
    return "value";
  }
  return NULL;
}

static size_t name_of(const struct source *from, size_t number)
{
  return from->by_name ? from->numbering->name_of[number - 1] : 0;
}

/* Pushes and returns the name of a parameter for an error message, such as
 * "':a'" or "parameter 3". */
static const char *label(lua_State *L, const struct source *from,
                         size_t number)
{
  size_t name = name_of(from, number);
  if (name == 0) return lua_pushfstring(L, "parameter %d", (int)number);
  lua_rawgeti(L, from->names, 2 * (int)name - 1);
  return lua_pushfstring(L, "'%s'", dql_push_truncated(L, -1));
}

static const char *missing(lua_State *L, const struct source *from,
                           size_t number)
{
  lua_pushfstring(L, "no value for %s (dqlite.null stands for NULL)",
                  label(L, from, number));
  return "value";
}

static const char *problem_kind(lua_State *L, const struct source *from,
                                enum dql_problem problem, size_t number,
                                const char *text)
{
  const char *what = label(L, from, number);
  if (problem == DQL_MISUSE) {
    lua_pushfstring(L, "%s: a %s is not an SQL value%s", what, text,
                    strcmp(text, "table") == 0 ? for_tables : "");
    return "misuse";
  }
  lua_pushfstring(L, "%s: %s", what, text);
  return "value";
}

/* ---- values on the stack ---- */

static struct dqc_value *allocate_values(lua_State *L,
                                         struct dql_params *params)
{
  struct dqc_value *values = params->inline_values;
  if (params->count > DQL_INLINE_PARAMS) {
    values = dql_newuserdata(L, params->count * sizeof *values, 0);
  }
  params->values = values;
  return values;
}

/* Returns an error if one of the arguments is a table. Called when the number
 * of values is wrong, since a misplaced options table is the likely cause. */
static const char *check_no_table(lua_State *L, int first, int last)
{
  for (int i = first; i <= last; i++) {
    if (!lua_istable(L, i)) continue;
    lua_pushfstring(
        L,
        "parameter %d: a table is not an SQL value; for options, end the "
        "call with dqlite.options { ... }",
        i - first + 1);
    return "misuse";
  }
  return NULL;
}

static const char *from_arguments(lua_State *L, const struct source *from,
                                  int last, struct dql_params *params)
{
  const char *text;
  /* Without placeholders, nil can only stand for an omitted argument. */
  while (from->count == 0 && last >= from->first && lua_isnil(L, last)) last--;
  params->count = last < from->first ? 0 : (size_t)(last - from->first + 1);
  const char *kind = check_count(L, from, (lua_Number)params->count, "");
  if (kind) {
    const char *mistake = check_no_table(L, from->first, last);
    return mistake ? mistake : kind;
  }
  struct dqc_value *values = allocate_values(L, params);
  for (size_t i = 0; i < params->count; i++) {
    enum dql_problem problem =
        dql_value_of(L, from->first + (int)i, &values[i], &text);
    if (!problem || (from->takes_rows && text == dql_misplaced_row)) continue;
    if (!values[i].is_list) return problem_kind(L, from, problem, i + 1, text);
    params->has_lists = true;
  }
  return NULL;
}

/* ---- parameters passed in a table ---- */

static const char *check_positions(lua_State *L, const struct source *from,
                                   const struct dql_keys *keys, size_t *count)
{
  lua_Number given = keys->n >= 0 ? keys->n : keys->highest;
  *count = 0;
  if (keys->n == -2) {
    return misuse(L, "the field n of parameters must be a whole number");
  }
  if (keys->highest > given) {
    return misuse(L, "a table of parameters has a value beyond its field n");
  }
  if (keys->n == -1 && keys->found != keys->highest) {
    if (!from->numbering) {
      return misuse(L, "the table of parameters has a hole: use dqlite.null "
                       "for NULL, or give its length as n");
    }
    lua_pushliteral(L, "the table of parameters has a hole: use dqlite.null "
                       "for NULL");
    return "value";
  }
  *count = (size_t)given;
  if (*count < from->count)
    return check_count(L, from, given, keys->n == -1 ? use_null : "");
  return check_count(L, from, given, from->count > 0 ? use_list : "");
}

static const char *check_names(lua_State *L, const struct source *from,
                               const struct dql_keys *keys, size_t *count)
{
  *count = from->count;
  if (keys->surplus == 0) return NULL;
  if (keys->surplus > (lua_Number)from->count) {
    lua_pushfstring(L,
                    "the statement has %d parameter%s, but a value was given "
                    "for parameter %d",
                    (int)from->count, from->count == 1 ? "" : "s",
                    (int)keys->surplus);
  } else {
    lua_pushfstring(L, "parameter %d must be given by its name, %s",
                    (int)keys->surplus, label(L, from, (size_t)keys->surplus));
  }
  return "value";
}

/* True if a bare name is also a key for another parameter, as in ":a, @a". */
static bool is_shared(lua_State *L, const struct source *from, int name)
{
  int uses = 0;
  lua_rawgeti(L, from->names, 2 * name);
  for (int i = (int)lua_rawlen(L, from->names); i > 0; i--) {
    lua_rawgeti(L, from->names, i);
    uses += lua_rawequal(L, -1, -2);
    lua_pop(L, 1);
  }
  lua_pop(L, 1);
  return uses > 1;
}

/* Pushes the value of a named parameter from the caller's table, where its key
 * is the full name (":id") or the bare name ("id"). Fails if it has both:
 * a key from a request must not override the one that the program has set. */
static bool push_named(lua_State *L, const struct source *from, int name)
{
  lua_rawgeti(L, from->names, 2 * name - 1);
  lua_rawget(L, from->first);
  bool has_full = !lua_isnil(L, -1);
  if (!has_full) lua_pop(L, 1);
  lua_rawgeti(L, from->names, 2 * name);
  lua_rawget(L, from->first);
  if (!has_full) return true;
  bool is_unique = lua_isnil(L, -1) || is_shared(L, from, name);
  lua_pop(L, 1);
  return is_unique;
}

/* Pushes a parameter's value from the caller's table. Fails like push_named. */
static bool push_value(lua_State *L, const struct source *from, size_t number)
{
  size_t name = name_of(from, number);
  if (name) return push_named(L, from, (int)name);
  lua_rawgeti(L, from->first, (int)number);
  return true;
}

static const char given_twice[] =
    "it is given both with and without its prefix: remove one of the keys";

/* One pass over the parameter table: converts only LuaJIT cdata values if
 * `cdata` is true, and all other values if it is false. */
static const char *read_values(lua_State *L, const struct source *from,
                               struct dqc_value *values,
                               struct dql_params *params, bool cdata)
{
  const char *text;
  for (size_t number = 1; number <= params->count; number++) {
    if (!push_value(L, from, number))
      return problem_kind(L, from, DQL_UNSENDABLE, number, given_twice);
    if (from->by_name && lua_isnil(L, -1)) return missing(L, from, number);
    if ((lua_type(L, -1) > LUA_TTHREAD) == cdata) {
      enum dql_problem problem =
          dql_value_of(L, lua_gettop(L), &values[number - 1], &text);
      if (from->takes_rows && text == dql_misplaced_row)
        problem = DQL_VALUE_OK;
      if (problem && !values[number - 1].is_list)
        return problem_kind(L, from, problem, number, text);
      if (problem) params->has_lists = true;
    }
    lua_pop(L, 1);
  }
  return NULL;
}

/* Converts a table of parameters. Converting LuaJIT cdata runs Lua code,
 * during which a finalizer could change the table and free its strings. So all
 * cdata is converted in a first pass, before `params` points into any string.
 * A value that turns into cdata too late for that pass is left with the
 * invalid type 0, which the encoder rejects. */
static const char *from_table(lua_State *L, struct source *from,
                              struct dql_params *params)
{
  struct dql_keys keys;
  const char *kind =
      dql_keys_of(L, from->first, from->numbering, from->names, &keys);
  if (kind) return kind;
  from->by_name = from->numbering && (keys.named || keys.found == 0);
  kind = from->by_name ? check_names(L, from, &keys, &params->count)
                       : check_positions(L, from, &keys, &params->count);
  if (kind) return kind;
  struct dqc_value *values = allocate_values(L, params);
  if (HAS_CDATA) {
    memset(values, 0, params->count * sizeof *values);
    kind = read_values(L, from, values, params, true);
  }
  return kind ? kind : read_values(L, from, values, params, false);
}

/* ---- lists ---- */

static const char misplaced_list[] =
    "a dqlite.list can be used only as IN (?) or json_each(?); for its JSON "
    "text, pass tostring(list)";

/* Checks where the SQL at stack index `sql` uses lists, and rewrites it. The
 * buffer's allocation may run a finalizer that frees the strings in a table of
 * parameters, so the table is converted again. */
static const char *expand_lists(lua_State *L, struct source *from, int sql,
                                struct dql_params *params)
{
  size_t number;
  struct dqc_bytes text = dql_check_bytes(L, sql);
  struct dqc_buf *out = dql_new_buf(L);
  const char *kind =
      lua_istable(L, from->first) ? from_table(L, from, params) : NULL;
  if (kind) return kind;
  int rc = dqc_expand_lists(out, text, params->values, params->count, &number);
  if (rc == DQC_EVALUE)
    return problem_kind(L, from, DQL_UNSENDABLE, number, misplaced_list);
  if (rc) luaL_error(L, "not enough memory");
  if (dqc_buf_len(out) != text.len) params->rewritten = out;
  return NULL;
}

/* ---- entry points ---- */

bool dql_is_options(lua_State *L, int index)
{
  if (!lua_istable(L, index) || !luaL_getmetafield(L, index, "__metatable"))
    return false;
  bool found = lua_type(L, -1) == LUA_TSTRING &&
               lua_rawlen(L, -1) == sizeof OPTIONS_CLASS - 1 &&
               strcmp(lua_tostring(L, -1), OPTIONS_CLASS) == 0;
  lua_pop(L, 1);
  return found;
}

static const char *read_params(lua_State *L, struct source *from, int last,
                               struct dql_signature signature,
                               struct dql_params *params)
{
  dql_checkstack(L, 20);
  params->has_lists = false;
  params->rewritten = NULL;
  bool is_table = last == from->first && lua_istable(L, last);
  if (is_table && signature.count > 0) {
    int n = dql_push_sequence(L, last);
    is_table = (size_t)n != signature.count;
    if (!is_table) {
      last = lua_gettop(L);
      from->first = last - n + 1;
    }
  }
  if (!is_table) {
    const char *kind = from_arguments(L, from, last, params);
    if (kind || !params->has_lists) return kind;
    return expand_lists(L, from, signature.text, params);
  }
  if (dql_is_options(L, last)) {
    return misuse(L, "dqlite.options cannot take the place of parameters");
  }
  if (signature.numbering) {
    from->numbering = dql_check_numbering(L, signature.numbering);
    dql_getuservalue(L, signature.numbering);
    from->names = lua_gettop(L);
  }
  const char *kind = from_table(L, from, params);
  if (kind || !params->has_lists) return kind;
  return expand_lists(L, from, signature.text, params);
}

const char *dql_params_of(lua_State *L, int first, int last,
                          struct dql_signature signature,
                          struct dql_params *params)
{
  bool may_be_encoded = signature.count > DQL_INLINE_PARAMS && first == last;
  if (may_be_encoded && dql_encoded_params(L, first, signature.count, params))
    return NULL;
  struct source from = {.count = signature.count,
                        .first = first,
                        .takes_rows = signature.takes_rows};
  return read_params(L, &from, last, signature, params);
}

static size_t size_of(const struct dql_params *params)
{
  size_t size = 0;
  for (size_t i = 0; i < params->count; i++) {
    const struct dqc_value *value = &params->values[i];
    bool has_bytes = value->type == DQC_TEXT || value->type == DQC_BLOB;
    if (has_bytes) size += value->as.bytes.len;
  }
  return size;
}

/* Validates the arguments from 3 to `last`, and returns as check_params. */
static int check_arguments(lua_State *L, struct source *from, int last)
{
  struct dql_params params;
  struct dql_signature signature = {.text = 2};
  if (lua_type(L, 1) == LUA_TNUMBER) {
    signature.count = (size_t)lua_tonumber(L, 1);
  } else {
    signature.count = dql_check_numbering(L, 1)->count;
    signature.numbering = 1;
  }
  *from = (struct source){.count = signature.count, .first = 3};
  const char *kind = read_params(L, from, last, signature, &params);
  if (!kind) {
    lua_pushnumber(L, (lua_Number)size_of(&params));
    return 1;
  }
  lua_pushnil(L);
  lua_pushstring(L, kind);
  lua_pushvalue(L, -3);
  return 3;
}

/* check_params(numbering, text, ...) -> total size of texts and blobs in
 * bytes | nil, kind, reason. Validates parameters as running the statement
 * would, but sends nothing. `numbering` and `text` are the fields of those
 * names from dqlite.core.scan. */
static int check_params(lua_State *L)
{
  struct source from;
  return check_arguments(L, &from, lua_gettop(L));
}

/* append_params(numbering, text, set, list, length): like check_params for a
 * table, but also stores its values in `list`, after the first `length`. */
static int append_params(lua_State *L)
{
  struct source from;
  luaL_checktype(L, 3, LUA_TTABLE);
  luaL_checktype(L, 4, LUA_TTABLE);
  int length = (int)luaL_checkinteger(L, 5);
  int results = check_arguments(L, &from, 3);
  from.first = 3; /* not the values of a sequence, which are on the stack */
  for (size_t number = 1; results == 1 && number <= from.count; number++) {
    push_value(L, &from, number);
    lua_rawseti(L, 4, length + (int)number);
  }
  return results;
}

void dql_register_params(lua_State *L)
{
  lua_pushcfunction(L, check_params);
  lua_setfield(L, -2, "check_params");
  lua_pushcfunction(L, append_params);
  lua_setfield(L, -2, "append_params");
}
