/* The work of json_patch (patch_work.h), after jsonMergePatch in SQLite 3.40
 * and 3.46. For each member of the patch, SQLite searches the object at the same
 * path in the target, which grows by the new members. So keys are counted by a
 * hash of their path. That also adds up the objects of a repeated key.
 * Runs in the thread of the statement. */
#include "node/sql/patch_work.h"

#include <string.h>

#include "node/sql/jsonb.h"

constexpr uint32_t N_SLOTS = 1021;
constexpr int JSONB_RAW_TEXT = 10; /* the type of an element */
constexpr uint32_t ROOT = 1;
/* The path below a key with unusual escapes, which may equal any other key */
constexpr uint32_t ANY_PATH = 0;

/* What takes as long as one comparison */
constexpr size_t PLAIN_KEY_BYTES = 128;
constexpr size_t ESCAPED_KEY_BYTES = 8;
constexpr uint64_t MOVED_BYTES = 512;
constexpr uint64_t REVISITS = 2;

struct keys {
  uint64_t n, extra; /* the further work of comparing each of them once */
};

struct summary {
  struct keys all, anywhere, by_path[N_SLOTS];
  uint64_t
      revisits; /* for all objects, their members times all beneath them */
};

static struct keys sum(struct keys a, struct keys b)
{
  return (struct keys){a.n + b.n, a.extra + b.extra};
}

/* Reads what follows a backslash. Returns 0 unless it is a slash or a code
 * point, the escapes that encoders put into ordinary keys. */
static uint32_t read_escape(struct dqc_bytes key, size_t *at)
{
  uint8_t kind = *at < key.len ? key.ptr[(*at)++] : 0;
  if (kind != 'u') return kind == '/' ? kind : 0;
  uint32_t code = 0;
  for (size_t end = *at + 4; *at < end; ++*at) {
    uint8_t digit = *at < key.len ? key.ptr[*at] : 0;
    if (!digit || !strchr("0123456789abcdefABCDEF", digit)) return 0;
    code = code * 16 + (digit & 15U) + (digit > '9' ? 9 : 0);
  }
  bool is_surrogate = code >> 11 == 0xD800 >> 11;
  return is_surrogate ? 0 : code;
}

/* Reads a character as SQLite does, which accepts overlong UTF-8. */
static uint32_t read_character(struct dqc_bytes key, size_t *at)
{
  uint32_t code = key.ptr[(*at)++];
  if (code == '\\') return read_escape(key, at);
  if (code < 0xC0) return code;
  code &= 0x7FU >> __builtin_clz(~(code << 24));
  for (size_t end = *at + 3;
       *at < end && *at < key.len && (key.ptr[*at] & 0xC0) == 0x80; ++*at)
    code = code << 6 | (key.ptr[*at] & 0x3FU);
  return code;
}

/* Counts a key of the object at this path. Returns the path of its value. In a
 * raw key, a backslash is no escape. */
static uint32_t add_key(struct summary *summary, uint32_t path,
                        struct dqc_bytes key, bool is_raw)
{
  bool is_escaped = memchr(key.ptr, '\\', key.len) != nullptr;
  struct keys one = {
      1, key.len / (is_escaped ? ESCAPED_KEY_BYTES : PLAIN_KEY_BYTES)};
  struct keys *slot = path == ANY_PATH ? &summary->anywhere
                                       : &summary->by_path[path % N_SLOTS];
  *slot = sum(*slot, one);
  summary->all = sum(summary->all, one);
  if ((is_escaped && is_raw) || path == ANY_PATH) return ANY_PATH;
  for (size_t at = 0; at < key.len;) {
    uint32_t code = read_character(key, &at);
    if (code == 0) return ANY_PATH;
    path = (path ^ code) * 16777619U;
  }
  return path * 31 | 1;
}

/* Reads the element at `at`, and returns its end. */
// NOLINTNEXTLINE(misc-no-recursion): the depth has been checked
static size_t scan_jsonb(struct summary *summary, struct dqc_bytes blob,
                         size_t at, uint32_t path)
{
  bool is_object = (blob.ptr[at] & 15) == DQN_JSONB_OBJECT;
  blob.len = dqn_read_jsonb_header(blob, &at);
  while (is_object && at < blob.len) {
    bool is_raw = (blob.ptr[at] & 15) == JSONB_RAW_TEXT;
    size_t end = dqn_read_jsonb_header(blob, &at);
    uint32_t inner = add_key(
        summary, path, (struct dqc_bytes){blob.ptr + at, end - at}, is_raw);
    at = end < blob.len ? scan_jsonb(summary, blob, end, inner) : end;
  }
  return blob.len;
}

/* Moves `at` from a quote to the closing one. Returns what lies between. */
static struct dqc_bytes read_string(struct dqc_bytes json, size_t *at)
{
  size_t start = *at + 1, end = start;
  while (end < json.len && json.ptr[end] != json.ptr[*at])
    end += json.ptr[end] == '\\' ? 2 : 1;
  *at = end < json.len ? end : json.len;
  return (struct dqc_bytes){json.ptr + start, *at - start};
}

/* Skips arrays, which are not merged. Returns false if it cannot follow. */
static bool scan_text(struct summary *summary, struct dqc_bytes json)
{
  struct {
    uint32_t path, members, earlier_members;
  } levels[DQN_MAX_JSON_LEVELS + 1] = {}, *level = levels;
  struct dqc_bytes key = {};
  uint32_t path = ROOT;
  for (size_t at = 0, arrays = 0; at < json.len; at++) {
    uint8_t byte = json.ptr[at];
    if (byte == '"' || byte == '\'') key = read_string(json, &at);
    if (byte == '/') return false;
    arrays = arrays + (byte == '[') - (byte == ']');
    if (arrays > 0) continue;
    if (byte == ':') {
      if (!key.ptr) return false;
      path = add_key(summary, level->path, key, false);
      level->members++;
    } else if (byte == '{') {
      if (level == levels + DQN_MAX_JSON_LEVELS) return false;
      *++level = (typeof(*level)){path, 0, (uint32_t)summary->all.n};
    } else if (byte == '}' && level > levels) {
      summary->revisits +=
          level->members * (summary->all.n - level->earlier_members);
      level--;
    }
    if (byte == '{' || byte == ',') key.ptr = nullptr;
  }
  return true;
}

static bool scan(struct summary *summary, struct dqn_document document)
{
  if (!document.is_jsonb) return scan_text(summary, document.bytes);
  return scan_jsonb(summary, document.bytes, 0, ROOT) > 0;
}

static uint64_t search(struct keys sought, struct keys among)
{
  return (sought.n + sought.extra) * among.n + sought.n * among.extra;
}

uint64_t dqn_patch_work(struct dqn_document target, struct dqn_document patch)
{
  struct summary old = {}, new = {};
  if (!scan(&old, target) || !scan(&new, patch)) return UINT64_MAX;
  uint64_t work = search(new.anywhere, sum(old.all, new.all)) +
                  search(new.all, sum(old.anywhere, new.anywhere));
  for (size_t i = 0; i < N_SLOTS; i++)
    work += search(new.by_path[i], sum(old.by_path[i], new.by_path[i]));
  /* For each new member, older versions remove the nulls from its whole object.
   * Newer ones may move the rest of the document for any member. */
  if (!dqn_has_jsonb()) return work + new.revisits / REVISITS;
  return work + new.all.n * (target.bytes.len + patch.bytes.len) / MOVED_BYTES;
}
