/* The SQL tokenizer. Each *_end function returns the offset just past what it
 * scans. */
#include "core/token.h"

#include <string.h>

/* Returns byte i of the text, or 0 past its end, where SQLite sees a NUL. */
static uint8_t at(struct dqc_bytes text, size_t i)
{
  return i < text.len ? text.ptr[i] : 0;
}

static bool is_digit(uint8_t c)
{
  return c >= '0' && c <= '9';
}

static bool is_hex(uint8_t c)
{
  return is_digit(c) || ((c | 0x20) >= 'a' && (c | 0x20) <= 'f');
}

/* True for whitespace, including the vertical tab, which SQLite accepts within
 * a run of whitespace but not as its first character. */
static bool is_space(uint8_t c)
{
  return c == ' ' || (c >= '\t' && c <= '\r');
}

static bool is_name_byte(uint8_t c)
{
  uint8_t letter = c | 0x20;
  return (letter >= 'a' && letter <= 'z') || is_digit(c) || c == '_' ||
         c == '$' || c >= 0x80;
}

static size_t name_end(struct dqc_bytes text, size_t i)
{
  while (is_name_byte(at(text, i))) i++;
  return i;
}

static size_t digits_end(struct dqc_bytes text, size_t i)
{
  while (is_digit(at(text, i))) i++;
  return i;
}

static size_t spaces_end(struct dqc_bytes text)
{
  size_t i = 1;
  while (is_space(at(text, i))) i++;
  return i;
}

/* Returns the offset of the next c from i on, or the length of the text. */
static size_t find(struct dqc_bytes text, size_t i, uint8_t c)
{
  if (i >= text.len) return text.len;
  const uint8_t *found = memchr(text.ptr + i, c, text.len - i);
  return found ? (size_t)(found - text.ptr) : text.len;
}

/* Returns the offset just past the block comment that starts the text. An
 * unterminated comment extends to the end of the text. */
static size_t comment_end(struct dqc_bytes text)
{
  for (size_t i = find(text, 3, '/'); i < text.len; i = find(text, i, '/')) {
    if (text.ptr[i++ - 1] == '*') return i;
  }
  return text.len;
}

/* Returns the end of a quoted token. A doubled quote is an escape, except in
 * [...], which ends at the first ]. */
static size_t quoted_end(struct dqc_bytes text, uint8_t quote, uint8_t *kind)
{
  size_t i = find(text, 1, quote);
  while (quote != ']' && i < text.len && at(text, i + 1) == quote) {
    i = find(text, i + 2, quote);
  }
  if (i == text.len) return i;
  *kind = DQC_TOKEN_QUOTED;
  return i + 1;
}

/* Returns the length of the number that starts the text. As in SQLite, letters
 * directly after a decimal number are part of its token (12ab), but after a
 * hexadecimal number they start a new one (0x1Fzz). */
static size_t number_end(struct dqc_bytes text)
{
  size_t i = 3;
  if (text.ptr[0] == '0' && (at(text, 1) | 0x20) == 'x' &&
      is_hex(at(text, 2))) {
    while (is_hex(at(text, i))) i++;
    return i;
  }
  i = digits_end(text, 1);
  if (at(text, i) == '.') i++;
  return name_end(text, i);
}

static size_t suffix_end(struct dqc_bytes text, size_t i, uint8_t *kind)
{
  do {
    i++;
  } while (i < text.len && !is_space(text.ptr[i]) && text.ptr[i] != ')');
  if (at(text, i) != ')') return i;
  *kind = DQC_TOKEN_PARAM;
  return i + 1;
}

/* Returns the length of a named parameter: :a, @a, $a or #a. SQLite also
 * allows Tcl-style names, such as $a::b and $a(c). */
static size_t param_end(struct dqc_bytes text, uint8_t *kind)
{
  size_t i = 1, named = 0;
  for (;;) {
    size_t end = name_end(text, i);
    named += end - i;
    i = end;
    if (at(text, i) != ':' || at(text, i + 1) != ':') break;
    i += 2;
  }
  if (!named) return i;
  if (at(text, i) == '(') return suffix_end(text, i, kind);
  *kind = DQC_TOKEN_PARAM;
  return i;
}

static size_t minus_end(struct dqc_bytes text, uint8_t *kind)
{
  if (at(text, 1) != '-') return 1;
  *kind = DQC_TOKEN_SPACE;
  return find(text, 2, '\n');
}

static size_t slash_end(struct dqc_bytes text, uint8_t *kind)
{
  if (at(text, 1) != '*' || text.len == 2) return 1;
  *kind = DQC_TOKEN_SPACE;
  return comment_end(text);
}

static size_t other_end(struct dqc_bytes text, uint8_t *kind)
{
  uint8_t c = text.ptr[0];
  if (is_digit(c)) return number_end(text);
  if (c == 0xEF && at(text, 1) == 0xBB && at(text, 2) == 0xBF) {
    *kind = DQC_TOKEN_SPACE; /* a byte order mark */
    return 3;
  }
  if (!is_name_byte(c)) return 1;
  *kind = DQC_TOKEN_WORD;
  return name_end(text, 1);
}

/* Returns the length of the first token and sets *kind. The caller initializes
 * *kind to DQC_TOKEN_OTHER, which remains if no other kind applies. */
static size_t token_end(struct dqc_bytes text, uint8_t *kind)
{
  switch (text.ptr[0]) {
  case ' ':
  case '\t':
  case '\n':
  case '\f':
  case '\r': *kind = DQC_TOKEN_SPACE; return spaces_end(text);
  case ';': *kind = DQC_TOKEN_SEMI; return 1;
  case '(': *kind = DQC_TOKEN_OPEN; return 1;
  case ')': *kind = DQC_TOKEN_CLOSE; return 1;
  case ',': *kind = DQC_TOKEN_COMMA; return 1;
  case '.': *kind = DQC_TOKEN_DOT; return 1;
  case '=': *kind = DQC_TOKEN_EQ; return 1;
  case '*': *kind = DQC_TOKEN_STAR; return 1;
  case '?': *kind = DQC_TOKEN_PARAM; return digits_end(text, 1);
  case ':':
  case '@':
  case '$':
  case '#': return param_end(text, kind);
  case '\'':
  case '"':
  case '`': return quoted_end(text, text.ptr[0], kind);
  case '[': return quoted_end(text, ']', kind);
  case '-': return minus_end(text, kind);
  case '/': return slash_end(text, kind);
  default: return other_end(text, kind);
  }
}

struct dqc_token dqc_token_first(struct dqc_bytes text)
{
  struct dqc_token token = {DQC_TOKEN_END, {text.ptr, 0}};
  if (text.len == 0) return token;
  token.kind = DQC_TOKEN_OTHER;
  token.bytes.len = token_end(text, &token.kind);
  return token;
}

bool dqc_token_is(struct dqc_token token, const char *word)
{
  if (token.kind != DQC_TOKEN_WORD) return false;
  for (size_t i = 0; i < token.bytes.len; i++) {
    /* 0xDF clears the bit that makes a letter lower case */
    if (!word[i] || (token.bytes.ptr[i] & 0xDF) != word[i]) return false;
  }
  return !word[token.bytes.len];
}

bool dqc_token_is_name(struct dqc_token token)
{
  return token.kind == DQC_TOKEN_WORD || token.kind == DQC_TOKEN_QUOTED;
}

static uint8_t lower(uint8_t c)
{
  return c >= 'A' && c <= 'Z' ? (uint8_t)(c | 0x20) : c;
}

bool dqc_token_names(struct dqc_token token, const char *name)
{
  struct dqc_bytes bytes = token.bytes;
  uint8_t quote = 0;
  if (!dqc_token_is_name(token)) return false;
  if (token.kind == DQC_TOKEN_QUOTED) {
    quote = bytes.ptr[bytes.len - 1];
    bytes.ptr++;
    bytes.len -= 2;
  }
  for (size_t i = 0; i < bytes.len; i++) {
    if (*name == 0 || lower(bytes.ptr[i]) != (uint8_t)*name++) return false;
    /* In a quoted name, a doubled quote stands for one: skip the second. */
    if (quote && bytes.ptr[i] == quote) i++;
  }
  return *name == 0;
}

size_t dqc_token_mark(struct dqc_token token, const uint8_t *end)
{
  const size_t len = sizeof DQC_QUOTE_MARK - 1;
  if (token.kind != DQC_TOKEN_QUOTED || *token.bytes.ptr != '`') return 0;
  const uint8_t *next = token.bytes.ptr + token.bytes.len;
  if ((size_t)(end - next) < len) return 0;
  return memcmp(next, DQC_QUOTE_MARK, len) == 0 ? len : 0;
}

void dqc_token_requote(struct dqc_token token, char quote,
                       void (*put)(void *, char), void *out)
{
  const char *text = (const char *)token.bytes.ptr;
  put(out, quote);
  for (size_t i = 1; i < token.bytes.len - 1; i++) {
    if (text[i] == text[0]) i++; /* a doubled quote */
    if (text[i] == quote) put(out, quote);
    put(out, text[i]);
  }
  put(out, quote);
}

void dqc_token_unmark_all(struct dqc_bytes text, void (*put)(void *, char),
                          void *out)
{
  while (text.len > 0) {
    struct dqc_token token = dqc_token_first(text);
    size_t mark = dqc_token_mark(token, text.ptr + text.len);
    if (mark) {
      dqc_token_requote(token, '"', put, out);
    } else {
      for (size_t i = 0; i < token.bytes.len; i++) put(out, (char)text.ptr[i]);
    }
    text.ptr += token.bytes.len + mark;
    text.len -= token.bytes.len + mark;
  }
}
