/* Limits on parameters, search queries and JSON (inputs.h). Runs in the thread
 * of the statement. */
#define _GNU_SOURCE /* strnlen */

#include "node/sql/inputs.h"

#include <string.h>

#include "core/sql.h"
#include "node/sql/patch_work.h"

#define MAX_SEARCH_WORDS 1024
#define MAX_SEARCH_BYTES 16384
#define MAX_PATCH_WORK 200000000 /* comparisons, which take about a second */
#define SMALL_PATCH 2000000000 /* members times bytes */

/* Arguments of this total size are harmless. Those beyond a limit are larger,
 * unless they are malformed. */
#define SMALL_BYTES 2000

static const struct dqn_input_error
    long_search = {SQLITE_TOOBIG, "a full-text query can have at most 1024 "
                                  "words and 16384 bytes"},
    long_path = {SQLITE_TOOBIG, "a JSON path can have at most 1000 levels"},
    deep_jsonb = {SQLITE_TOOBIG, "a JSONB value can have at most 1000 levels"},
    malformed_jsonb = {SQLITE_ERROR, "malformed JSON"},
    wide_patch = {
        SQLITE_TOOBIG,
        "a JSON patch has too many members for one call: apply it in "
        "smaller parts"};

__thread bool dqn_is_reading_file;

/* These two leave the type of a value as it is. A number counts as empty. */
static size_t size_of(sqlite3_value *value)
{
  int type = sqlite3_value_type(value);
  bool has_bytes = type == SQLITE_TEXT || type == SQLITE_BLOB;
  return has_bytes ? (size_t)sqlite3_value_bytes(value) : 0;
}

static struct dqc_bytes bytes_of(sqlite3_value *value)
{
  if (size_of(value) == 0) return (struct dqc_bytes){NULL, 0};
  const uint8_t *bytes = sqlite3_value_type(value) == SQLITE_BLOB
                             ? sqlite3_value_blob(value)
                             : sqlite3_value_text(value);
  return (struct dqc_bytes){bytes, bytes ? size_of(value) : 0};
}

/* ---- parameters ---- */

/* SQLite searches a list for each name, which takes seconds for 30,000.
 * libdqlite prepares in the loop thread, so the node would lose its leadership.
 * The first call of a request gets the text of all its statements. */
int dqn_check_parameters(struct dqn_client *client, const char *sql)
{
  const size_t harmless_bytes = (size_t)2 * DQN_MAX_NAMED_PARAMETERS;
  if (client->request.has_checked_parameters ||
      strnlen(sql, harmless_bytes) < harmless_bytes)
    return SQLITE_OK;
  bool may_have_some = strpbrk(sql, "?:@$#") != NULL;
  struct dqc_bytes text = {(const uint8_t *)sql,
                           may_have_some ? strlen(sql) : 0};
  struct dqc_sql scan;
  int rc = SQLITE_OK;
  dqc_sql_init(&scan, dqc_alloc_default);
  for (; !rc && text.len > 0; text.ptr += scan.next, text.len -= scan.next) {
    if (dqc_sql_scan(&scan, text))
      rc = dqn_refuse(client, SQLITE_NOMEM, "out of memory");
    else if (scan.named_uses > DQN_MAX_NAMED_PARAMETERS)
      rc = dqn_refuse(client, SQLITE_TOOBIG,
                      "a statement can have at most 10000 named or numbered "
                      "parameters: use plain ? instead");
  }
  dqc_sql_free(&scan);
  client->request.has_checked_parameters = !rc;
  return rc;
}

/* ---- full-text search ---- */

static bool is_in_word(uint8_t byte)
{
  return byte > 127 || (byte >= '0' && byte <= '9') ||
         ((byte | 32) >= 'a' && (byte | 32) <= 'z');
}

static bool is_operator(const uint8_t *word, size_t size)
{
  if (size == 2) return !memcmp(word, "OR", 2);
  return size == 3 && (!memcmp(word, "AND", 3) || !memcmp(word, "NOT", 3));
}

/* A query is parsed and run by recursion, and takes time in proportion to the
 * square of its words. */
static bool is_long_search(struct dqc_bytes query)
{
  size_t words = 0, start = 0;
  if (query.len > MAX_SEARCH_BYTES) return true;
  for (size_t at = 0; at <= query.len; at++) {
    if (at < query.len && is_in_word(query.ptr[at])) continue;
    words += at > start && !is_operator(query.ptr + start, at - start);
    start = at + 1;
  }
  return words > MAX_SEARCH_WORDS;
}

/* ---- JSON text ---- */

/* SQLite creates each missing level by a recursive call. Its versions differ on
 * where a quoted key with a backslash ends, so from there on every dot counts.
 * It always does for json_tree, which looks up the path once for each dot. */
static size_t count_levels(struct dqc_bytes path, bool counts_all)
{
  size_t levels = 0;
  bool is_quoted = false;
  for (size_t at = 1; at < path.len; at++) {
    uint8_t byte = path.ptr[at];
    counts_all |= byte == '\\';
    if (byte == '"') is_quoted = !is_quoted && path.ptr[at - 1] == '.';
    levels += (byte == '.' || byte == '[') && (!is_quoted || counts_all);
  }
  return levels;
}

/* Counts the members outside arrays, since a patch does not merge arrays. After
 * a comment of JSON5, every colon counts. */
static size_t count_members(struct dqc_bytes json)
{
  size_t members = 0, arrays = 0;
  uint8_t quote = 0;
  bool has_comment = false;
  for (size_t at = 0; at < json.len; at++) {
    uint8_t byte = json.ptr[at];
    if (has_comment) {
      members += byte == ':';
    } else if (quote) {
      at += byte == '\\';
      if (byte == quote) quote = 0;
    } else {
      if (byte == '"' || byte == '\'') quote = byte;
      has_comment = byte == '/';
      arrays = arrays + (byte == '[') - (byte == ']');
      members += byte == ':' && arrays == 0;
    }
  }
  return members;
}

/* ---- JSONB ---- */

enum { JSONB_ARRAY = 11, JSONB_LONGEST_SIZE = 15 };

/* SQLite looks only at the first header, and reads other blobs as text. */
static bool is_jsonb(sqlite3_value *value)
{
  if (sqlite3_value_type(value) != SQLITE_BLOB || !dqn_has_jsonb())
    return false;
  struct dqc_bytes blob = {sqlite3_value_blob(value),
                           (size_t)sqlite3_value_bytes(value)};
  size_t at = 0;
  return blob.ptr && (blob.ptr[0] & 15) <= DQN_JSONB_OBJECT &&
         dqn_read_jsonb_header(blob, &at) == blob.len;
}

/* An element that extends beyond its parent could hide further levels. So could
 * a header of nine bytes, which SQLite never writes, and 3.46 garbles when it
 * edits one. Also counts the keys and values outside arrays. */
static const struct dqn_input_error *
check_jsonb(struct dqc_bytes blob, bool is_edited, size_t *elements)
{
  size_t ends[DQN_MAX_JSON_LEVELS + 1], depth = 0, array_end = 0, count = 0;
  ends[0] = blob.len;
  for (size_t at = 0; at < blob.len;) {
    while (at == ends[depth]) depth--;
    int type = blob.ptr[at] & 15;
    if (is_edited && blob.ptr[at] >> 4 == JSONB_LONGEST_SIZE)
      return &malformed_jsonb;
    count += at >= array_end;
    size_t end =
        dqn_read_jsonb_header((struct dqc_bytes){blob.ptr, ends[depth]}, &at);
    if (!end) return &malformed_jsonb;
    if (type != JSONB_ARRAY && type != DQN_JSONB_OBJECT) {
      at = end;
      continue;
    }
    if (depth == DQN_MAX_JSON_LEVELS) return &deep_jsonb;
    ends[++depth] = end;
    if (type == JSONB_ARRAY && end > array_end) array_end = end;
  }
  *elements = count;
  return NULL;
}

bool dqn_is_jsonb_lookup(int n, sqlite3_value **values)
{
  if (n == 0 || !is_jsonb(values[0])) return false;
  for (int i = 1; i < n; i++)
    if (size_of(values[i]) > SMALL_BYTES) return false;
  return sqlite3_value_bytes(values[0]) > SMALL_BYTES;
}

const struct dqn_input_error *
dqn_check_elements(sqlite3_value *value, size_t at, size_t end, bool are_pairs)
{
  struct dqc_bytes blob = bytes_of(value);
  size_t count = 0, unused;
  if (end > blob.len) return &malformed_jsonb;
  for (blob.len = end; at < end; count++) {
    size_t start = at, size = blob.ptr[at] >> 4;
    if (size < 12) { /* the usual case, for speed */
      at += 1 + size;
      continue;
    }
    at = dqn_read_jsonb_header(blob, &at);
    if (!at) return &malformed_jsonb;
    if (at - start <= SMALL_BYTES) continue;
    const struct dqn_input_error *error = check_jsonb(
        (struct dqc_bytes){blob.ptr + start, at - start}, false, &unused);
    if (error) return error;
  }
  return are_pairs && count % 2 ? &malformed_jsonb : NULL;
}

/* ---- arguments ---- */

static struct dqn_document document_of(sqlite3_value *value)
{
  return (struct dqn_document){bytes_of(value), is_jsonb(value)};
}

/* At worst, SQLite searches and moves the whole target for each member. */
static bool is_wide_patch(sqlite3_value **values, uint64_t members,
                          uint64_t bytes)
{
  return members * bytes > SMALL_PATCH &&
         dqn_patch_work(document_of(values[0]), document_of(values[1])) >
             MAX_PATCH_WORK;
}

static const struct dqn_input_error *check_value(sqlite3_value **values,
                                                 enum dqn_input input, int i,
                                                 uint64_t bytes)
{
  sqlite3_value *value = values[i];
  bool is_patch = input == DQN_JSON_PATCH && i == 1;
  bool is_tree = input == DQN_JSON_TREE;
  size_t elements = 0;
  if (input == DQN_SEARCH)
    return is_long_search(bytes_of(value)) ? &long_search : NULL;
  if ((input == DQN_JSON_SET || is_tree) && i % 2 == 1) {
    size_t levels = count_levels(bytes_of(value), is_tree);
    return levels > DQN_MAX_JSON_LEVELS ? &long_path : NULL;
  }
  if (is_jsonb(value)) {
    const struct dqn_input_error *error =
        check_jsonb(bytes_of(value), input >= DQN_JSON_SET, &elements);
    if (error) return error;
  } else if (is_patch) {
    elements = 2 * count_members(bytes_of(value));
  }
  return is_patch && is_wide_patch(values, elements / 2, bytes) ? &wide_patch
                                                                : NULL;
}

const struct dqn_input_error *dqn_check_input(enum dqn_input input, int n,
                                              sqlite3_value **values)
{
  const struct dqn_input_error *error = NULL;
  uint64_t bytes = 0;
  for (int i = 0; i < n; i++) bytes += size_of(values[i]);
  for (int i = 0; i < n && bytes > SMALL_BYTES && !error; i++)
    error = check_value(values, input, i, bytes);
  return error;
}
