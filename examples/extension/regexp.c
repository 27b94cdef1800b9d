/* An SQLite extension that implements `text REGEXP pattern` with PCRE2. Use it
 * as a model for your own functions; docs/extensions.md explains how to load it.
 *
 *   cc -O2 -shared -fPIC -o regexp.so regexp.c -lpcre2-8
 *
 * It runs inside the node, on input from any client. So it keeps no global
 * state, limits backtracking and memory, and reports each failure as an SQL error. */
#define PCRE2_CODE_UNIT_WIDTH 8

#include <pcre2.h>
#include <sqlite3ext.h>

SQLITE_EXTENSION_INIT1

#define MAX_HEAP_KB (16 * 1024)
#define MAX_STEPS 1000000 /* at each position in the text */

static void report_error(sqlite3_context *context, int code)
{
  PCRE2_UCHAR message[128];
  pcre2_get_error_message(code, message, sizeof message);
  sqlite3_result_error(context, (const char *)message, -1);
}

/* Returns NULL after it has reported an error. */
static pcre2_code *compile(sqlite3_context *context, sqlite3_value *value)
{
  PCRE2_SPTR pattern = sqlite3_value_text(value);
  PCRE2_SIZE size = (PCRE2_SIZE)sqlite3_value_bytes(value), offset;
  int error;
  pcre2_code *code =
      pcre2_compile(pattern, size, PCRE2_UTF | PCRE2_NEVER_BACKSLASH_C, &error,
                    &offset, NULL);
  if (!code) report_error(context, error);
  return code;
}

static void match(sqlite3_context *context, const pcre2_code *code,
                  sqlite3_value *value)
{
  PCRE2_SPTR text = sqlite3_value_text(value);
  PCRE2_SIZE size = (PCRE2_SIZE)sqlite3_value_bytes(value);
  pcre2_match_context *limits = sqlite3_user_data(context);
  pcre2_match_data *data = pcre2_match_data_create(1, NULL);
  int rc = data ? pcre2_match(code, text, size, 0, 0, data, limits)
                : PCRE2_ERROR_NOMEMORY;
  pcre2_match_data_free(data);
  if (rc >= 0 || rc == PCRE2_ERROR_NOMATCH)
    sqlite3_result_int(context, rc >= 0);
  else
    report_error(context, rc);
}

static void free_code(void *code)
{
  pcre2_code_free(code);
}

/* SQLite passes the pattern first. If that is a constant, SQLite keeps the
 * compiled form for the statement's other rows. */
static void regexp(sqlite3_context *context, int n, sqlite3_value **args)
{
  for (int i = 0; i < n; i++) {
    if (sqlite3_value_type(args[i]) == SQLITE_NULL) return;
  }
  pcre2_code *cached = sqlite3_get_auxdata(context, 0);
  pcre2_code *code = cached ? cached : compile(context, args[0]);
  if (!code) return;
  match(context, code, args[1]);
  if (!cached) sqlite3_set_auxdata(context, 0, code, free_code);
}

static void free_limits(void *limits)
{
  pcre2_match_context_free(limits);
}

/* SQLite calls this for each connection. DETERMINISTIC and INNOCUOUS allow the
 * function in indexes and constraints. */
int sqlite3_extension_init(sqlite3 *db, char **error,
                           const sqlite3_api_routines *api)
{
  SQLITE_EXTENSION_INIT2(api)
  (void)error;
  pcre2_match_context *limits = pcre2_match_context_create(NULL);
  if (!limits) return SQLITE_NOMEM;
  pcre2_set_heap_limit(limits, MAX_HEAP_KB);
  pcre2_set_match_limit(limits, MAX_STEPS);
  return sqlite3_create_function_v2(
      db, "regexp", 2, SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS,
      limits, regexp, NULL, NULL, free_limits);
}
