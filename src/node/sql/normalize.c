/* Replaces the literals of a statement (normalize.h). Runs in any thread. */
#include "node/sql/normalize.h"

#include <sqlite3.h>
#include <stdbool.h>
#include <string.h>

#include "core/token.h"
#include "node/os/thread.h"

#define MAX_DEPTH 128 /* deeper parentheses have no clause */
#define MAX_FAILED_SKIPS 16 /* each reads an element twice */
#define MAX_POSITION_DIGITS 4
#define NAME_SLOTS 16384
#define LITERAL (DQC_TOKEN_OTHER + 1) /* a kind of token: a number or a blob */

#define IS(token, word)                                                       \
  ((token).bytes.len == sizeof(word) - 1 && dqc_token_is(token, word))

enum clause {
  PLAIN,
  ORDERING, /* after ORDER BY or GROUP BY, where a number is the position of a column */
  HEAD, /* after INTO or WITH, where parentheses hold names */
  NAMES,
  CAST,
  LIKELIHOOD,
  TYPE, /* of a CAST, which cannot have parameters */
  LIST, /* of IN */
  ROWS /* of VALUES */
};

struct level {
  enum clause clause;
  size_t comma,
      words; /* `length` and `words` at a list's latest comma, or 0 */
};

struct scan {
  struct dqc_bytes rest;
  struct dqc_token earlier, previous, token, next;
  char *out;
  size_t size, length; /* the length includes what did not fit */
  size_t words; /* written so far, without the names of functions */
  bool has_unknown_name, needs_second_pass;
  bool may_be_invalid; /* or cut short, or several statements */
  size_t depth, failed_skips;
  struct level *level, *levels;
};

/* ---- names ---- */

/* Hashes, of which each is in two slots until others replace it; atomic */
static uint32_t names[NAME_SLOTS];

/* Ignores case and quotes. */
static uint32_t hash_name(struct dqc_bytes name)
{
  uint32_t hash = 2166136261U;
  for (size_t i = 0; i < name.len; i++)
    if (name.ptr[i] != '"') hash = (hash ^ (name.ptr[i] | 32U)) * 16777619U;
  return hash;
}

static void note_name(struct dqc_bytes name)
{
  uint32_t hash = hash_name(name);
  dqn_store(&names[hash % NAME_SLOTS], hash);
  dqn_store(&names[(hash >> 16) % NAME_SLOTS], hash);
}

void dqn_note_name(const char *name)
{
  if (name) note_name((struct dqc_bytes){(const uint8_t *)name, strlen(name)});
}

static bool is_known_name(struct dqc_bytes name)
{
  uint32_t hash = hash_name(name);
  return dqn_load(&names[hash % NAME_SLOTS]) == hash ||
         dqn_load(&names[(hash >> 16) % NAME_SLOTS]) == hash;
}

/* ---- tokens ---- */

static bool is_one_of(struct dqc_token token, const char *const *words)
{
  while (*words && !dqc_token_is(token, *words)) words++;
  return *words;
}

static bool is_digit(struct dqc_bytes text, size_t i)
{
  return i < text.len && text.ptr[i] >= '0' && text.ptr[i] <= '9';
}

static bool is_before_operand(struct dqc_token token)
{
  return token.kind == DQC_TOKEN_OPEN || token.kind == DQC_TOKEN_COMMA ||
         token.kind == DQC_TOKEN_EQ || token.kind == DQC_TOKEN_OTHER;
}

/* True if the literal that starts the text continues at `end`. The tokenizer
 * splits -1, .5, 1e+5 and x'00'. */
static bool continues(struct dqc_bytes text, size_t end)
{
  if (end == text.len) return false;
  uint8_t last = text.ptr[end - 1] | 32, next = text.ptr[end];
  if (next == '\'') return end == 1 && last == 'x';
  if (next == '+' || next == '-')
    return last == 'e' && is_digit(text, end + 1);
  return next == '.' || is_digit(text, end);
}

static void advance(struct scan *s)
{
  struct dqc_token next = dqc_token_first(s->rest);
  for (; next.kind == DQC_TOKEN_SPACE; next = dqc_token_first(s->rest)) {
    s->rest.ptr += next.bytes.len;
    s->rest.len -= next.bytes.len;
  }
  s->earlier = s->previous;
  s->previous = s->token;
  s->token = s->next;
  struct dqc_bytes text = s->rest;
  uint8_t first = text.len > 0 ? *text.ptr : 0;
  bool is_prefix =
      first == '.' || (first == '-' && is_before_operand(s->token));
  if (is_digit(text, is_prefix) ||
      ((first | 32) == 'x' && text.len > 1 && text.ptr[1] == '\''))
    next.kind = LITERAL;
  for (size_t *end = &next.bytes.len;
       next.kind == LITERAL && continues(text, *end);)
    *end +=
        dqc_token_first((struct dqc_bytes){text.ptr + *end, text.len - *end})
            .bytes.len;
  s->rest.ptr += next.bytes.len;
  s->rest.len -= next.bytes.len;
  s->next = next;
}

/* ---- values ---- */

/* True where no expression can be, so that even 'x' is a name. */
static bool is_place_of_name(const struct scan *s)
{
  static const char *const before_name[] = {
      "AS",     "INTO",  "UPDATE", "JOIN",    "WITH",       "RECURSIVE",
      "TABLE",  "INDEX", "VIEW",   "TRIGGER", "EXISTS",     "COLUMN",
      "WINDOW", "OVER",  "TO",     "COLLATE", "REFERENCES", NULL};
  struct dqc_token previous = s->previous;
  if (s->level->clause == NAMES || s->level->clause == HEAD ||
      s->next.kind == DQC_TOKEN_DOT || s->next.kind == DQC_TOKEN_OPEN)
    return true;
  if (previous.kind != DQC_TOKEN_WORD)
    return !is_before_operand(previous) && previous.kind != DQC_TOKEN_STAR;
  if (IS(previous, "FROM")) return !IS(s->earlier, "DISTINCT");
  if (IS(previous, "BY")) return IS(s->earlier, "INDEXED");
  return !sqlite3_keyword_check((const char *)previous.bytes.ptr,
                                (int)previous.bytes.len) ||
         is_one_of(previous, before_name);
}

static bool is_position(const struct scan *s)
{
  static const char *const after_term[] = {
      "ASC",    "DESC",      "NULLS", "COLLATE", "LIMIT",
      "HAVING", "ORDER",     "UNION", "EXCEPT",  "INTERSECT",
      "WINDOW", "RETURNING", "ON",    NULL};
  uint8_t next = s->next.kind;
  return s->token.bytes.len <= MAX_POSITION_DIGITS &&
         (s->previous.kind == DQC_TOKEN_COMMA || IS(s->previous, "BY")) &&
         (next == DQC_TOKEN_END || next == DQC_TOKEN_SEMI ||
          next == DQC_TOKEN_COMMA || next == DQC_TOKEN_CLOSE ||
          is_one_of(s->next, after_term));
}

/* In invalid SQL, a string can be anywhere, and may lack its closing quote. */
static bool may_be_string(const struct scan *s)
{
  struct dqc_bytes text = s->token.bytes;
  if (!strchr("'\"`[", *text.ptr)) return false;
  if (s->token.kind != DQC_TOKEN_QUOTED || *text.ptr == '\'') return true;
  return s->level->clause != HEAD && s->level->clause != NAMES &&
         !is_known_name((struct dqc_bytes){text.ptr + 1, text.len - 2});
}

static bool is_value(const struct scan *s)
{
  struct dqc_token token = s->token;
  enum clause clause = s->level->clause;
  if (s->may_be_invalid && may_be_string(s)) return true;
  if (clause == TYPE) return false;
  switch (token.kind) {
  case LITERAL:
    if (clause == LIKELIHOOD) return s->previous.kind != DQC_TOKEN_COMMA;
    return clause != ORDERING || !is_position(s);
  case DQC_TOKEN_WORD:
    if (IS(s->previous, "DEFAULT")) return !IS(token, "VALUES");
    return is_before_operand(s->previous) &&
           (IS(token, "NULL") || IS(token, "TRUE") || IS(token, "FALSE"));
  case DQC_TOKEN_QUOTED:
    if (IS(s->previous, "DEFAULT")) return true;
    if (*token.bytes.ptr == '"' && is_known_name(token.bytes)) return false;
    return (*token.bytes.ptr == '"' || *token.bytes.ptr == '\'') &&
           !is_place_of_name(s);
  default: return false;
  }
}

/* The authorizer does not see aliases, which may be used before they are
 * defined. */
static void note_alias(struct scan *s)
{
  if (*s->token.bytes.ptr != '"' && !IS(s->previous, "AS") &&
      s->level->clause != NAMES)
    return;
  note_name(s->token.bytes);
  s->needs_second_pass = s->has_unknown_name;
}

/* ---- clauses ---- */

static enum clause clause_after_word(const struct scan *s)
{
  struct dqc_token word = s->token;
  enum clause clause = s->level->clause;
  if (IS(word, "VALUES")) return ROWS;
  if (IS(word, "BY") && (IS(s->previous, "ORDER") || IS(s->previous, "GROUP")))
    return ORDERING;
  if (IS(word, "INTO")) return HEAD;
  /* WITH can also be a name. */
  if (IS(word, "WITH") &&
      (IS(s->next, "RECURSIVE") || s->previous.kind == DQC_TOKEN_END))
    return HEAD;
  if (IS(word, "AS") && clause == CAST) return TYPE;
  if (clause == PLAIN || clause == ROWS) return PLAIN;
  bool is_end = IS(word, "SELECT") || IS(word, "UPDATE") ||
                IS(word, "DELETE") || IS(word, "LIMIT") ||
                IS(word, "RETURNING");
  return is_end ? PLAIN : clause;
}

static enum clause clause_in_parentheses(const struct scan *s)
{
  struct dqc_token word = s->previous;
  if (s->level->clause == TYPE) return TYPE;
  if (s->level->clause == HEAD)
    return IS(word, "AS") || IS(word, "MATERIALIZED") ? PLAIN : NAMES;
  if (IS(word, "IN")) return LIST;
  if (IS(word, "USING")) return NAMES;
  if (IS(word, "CAST")) return CAST;
  return IS(word, "LIKELIHOOD") ? LIKELIHOOD : PLAIN;
}

static void set_depth(struct scan *s, size_t depth, enum clause clause)
{
  bool is_new = depth > s->depth || depth >= MAX_DEPTH;
  s->depth = depth;
  s->level = &s->levels[depth < MAX_DEPTH ? depth : MAX_DEPTH];
  if (is_new)
    *s->level = (struct level){depth < MAX_DEPTH ? clause : PLAIN, 0, 0};
}

/* Drops each element of a list that has only values, except the first. */
static void shorten_list(struct scan *s)
{
  struct level *level = s->level;
  uint8_t kind = s->token.kind;
  bool is_end = kind == DQC_TOKEN_COMMA || kind == DQC_TOKEN_CLOSE ||
                kind == DQC_TOKEN_END || kind == DQC_TOKEN_SEMI ||
                (kind == DQC_TOKEN_WORD && level->clause == ROWS);
  if (!is_end) return;
  if (level->comma && level->words == s->words) s->length = level->comma;
  level->comma = kind == DQC_TOKEN_COMMA ? s->length : 0;
  level->words = s->words;
}

/* True if the token cannot be a name, given the kind of the one before it. */
static bool is_plain_value(struct dqc_token token, uint8_t previous,
                           bool is_nested)
{
  if (token.kind == DQC_TOKEN_OTHER)
    return is_digit(token.bytes, 0) || *token.bytes.ptr == '-';
  if (previous != DQC_TOKEN_COMMA && previous != DQC_TOKEN_OPEN) return false;
  if (token.kind == DQC_TOKEN_QUOTED) return *token.bytes.ptr == '\'';
  return token.kind == DQC_TOKEN_OPEN || (is_nested && IS(token, "NULL"));
}

/* Returns the start of the last of the leading elements of a list that have
 * only plain values and end with a comma; `at` if there are none. */
static const uint8_t *last_plain_element(const uint8_t *at, const uint8_t *end)
{
  const uint8_t *last = at, *current = at;
  uint8_t previous = DQC_TOKEN_COMMA;
  for (size_t depth = 0;;) {
    struct dqc_token token =
        dqc_token_first((struct dqc_bytes){at, (size_t)(end - at)});
    at += token.bytes.len;
    if (token.kind == DQC_TOKEN_SPACE) continue;
    if (token.kind == DQC_TOKEN_COMMA && depth == 0) {
      if (previous == DQC_TOKEN_COMMA) return last;
      last = current;
      current = at;
    } else if (token.kind == DQC_TOKEN_CLOSE && depth > 0) {
      depth--;
    } else if (token.kind != DQC_TOKEN_COMMA) {
      if (!is_plain_value(token, previous, depth > 0)) return last;
      depth += token.kind == DQC_TOKEN_OPEN;
    }
    previous = token.kind;
  }
}

/* After a list's comma, passes over elements that shorten_list would drop. It
 * leaves the last one, which determines the space before the next comma. */
static void skip_plain_elements(struct scan *s)
{
  const uint8_t *end = s->rest.ptr + s->rest.len;
  const uint8_t *last = last_plain_element(s->next.bytes.ptr, end);
  if (last == s->next.bytes.ptr) {
    s->failed_skips++;
    return;
  }
  s->rest = (struct dqc_bytes){last, (size_t)(end - last)};
  s->next = s->token;
  advance(s);
}

/* ---- the text ---- */

static void put(struct scan *s, const void *bytes, size_t n)
{
  size_t room = s->length < s->size ? s->size - s->length : 0;
  if (room) memcpy(s->out + s->length, bytes, n < room ? n : room);
  s->length += n;
}

static void put_char(void *s, char c)
{
  put(s, &c, 1);
}

/* A name that our client has put in backticks gets its double quotes back. */
static void put_token(struct scan *s)
{
  struct dqc_bytes bytes = s->token.bytes, previous = s->previous.bytes;
  const uint8_t *end = s->rest.ptr + s->rest.len;
  uint8_t kind = s->token.kind;
  previous.len += dqc_token_mark(s->previous, end);
  if (s->length && previous.ptr + previous.len != bytes.ptr) put(s, " ", 1);
  if (is_value(s)) {
    s->has_unknown_name |= *bytes.ptr == '"';
    put(s, "?", 1);
    return;
  }
  if (dqc_token_mark(s->token, end)) {
    dqc_token_requote(s->token, '"', put_char, s);
  } else {
    put(s, bytes.ptr, bytes.len);
  }
  if (kind == DQC_TOKEN_WORD || kind == DQC_TOKEN_QUOTED) {
    s->words += s->next.kind != DQC_TOKEN_OPEN;
    note_alias(s);
  }
  if (kind == DQC_TOKEN_WORD && s->depth < MAX_DEPTH)
    s->level->clause = clause_after_word(s);
  if (kind == DQC_TOKEN_OPEN)
    set_depth(s, s->depth + 1, clause_in_parentheses(s));
  if (kind == DQC_TOKEN_CLOSE && s->depth) set_depth(s, s->depth - 1, PLAIN);
}

/* In a PRAGMA and in the arguments of a virtual table, any word can be a value. */
static bool precedes_free_text(const struct scan *s)
{
  if (IS(s->token, "VIRTUAL")) return IS(s->previous, "CREATE");
  return IS(s->token, "PRAGMA") &&
         (s->words == 1 || s->previous.kind == DQC_TOKEN_SEMI ||
          IS(s->previous, "EXPLAIN") || IS(s->previous, "PLAN"));
}

static void put_tokens(struct scan *s)
{
  bool has_free_text = false;
  advance(s);
  do {
    advance(s);
    uint8_t kind = s->token.kind;
    if (s->level->clause >= LIST) shorten_list(s);
    if (kind == DQC_TOKEN_END ||
        (kind == DQC_TOKEN_SEMI &&
         (!s->length || s->next.kind == DQC_TOKEN_END)))
      continue;
    put_token(s);
    if (kind == DQC_TOKEN_COMMA && s->level->clause >= LIST &&
        !has_free_text && s->failed_skips < MAX_FAILED_SKIPS)
      skip_plain_elements(s);
    has_free_text |= precedes_free_text(s);
    if (has_free_text && (kind == DQC_TOKEN_EQ || kind == DQC_TOKEN_OPEN)) {
      const char *rest = kind == DQC_TOKEN_EQ ? " ?" : "?)";
      put(s, rest, 2);
      return;
    }
  } while (s->token.kind != DQC_TOKEN_END);
}

static size_t normalize(struct dqc_bytes text, bool may_be_invalid, char *out,
                        size_t size)
{
  struct level levels[MAX_DEPTH + 1];
  struct scan s = {.needs_second_pass = true};
  for (int pass = 0; pass < 2 && s.needs_second_pass; pass++) {
    levels[0] = (struct level){PLAIN, 0, 0};
    s = (struct scan){.rest = text,
                      .out = out,
                      .size = size,
                      .may_be_invalid = may_be_invalid,
                      .level = levels,
                      .levels = levels};
    put_tokens(&s);
  }
  if (s.length >= size) {
    s.length = size - 1;
    memset(out + s.length - 3, '.', 3);
  }
  out[s.length] = '\0';
  return s.length;
}

size_t dqn_normalize(struct dqc_bytes text, char *out, size_t size)
{
  return normalize(text, false, out, size);
}

const char *dqn_redact(const char *sql, char *out, size_t size)
{
  normalize((struct dqc_bytes){(const uint8_t *)sql, strlen(sql)}, true, out,
            size);
  return out;
}
