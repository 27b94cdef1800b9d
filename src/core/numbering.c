/* Assigns numbers to the parameters of a statement, as SQLite does. */
#include "core/numbering.h"

#include <string.h>

#include "core/random.h"
#include "core/status.h"

/* SQLITE_MAX_VARIABLE_NUMBER in a default build of SQLite. It also bounds the
 * memory used to scan a statement. */
#define MAX_PARAM_NUMBER 32766

static const struct dqc_sql_name *names_of(const struct dqc_sql *sql)
{
  return (const void *)dqc_buf_view(&sql->name_list).ptr;
}

struct dqc_sql_name dqc_sql_name_at(const struct dqc_sql *sql, size_t i)
{
  return names_of(sql)[i];
}

/* sql->name_index is an open-addressing hash table of parameter names, whose
 * size is a power of two. A slot holds 0 if it is free, otherwise the name's
 * index in sql->name_list plus one. */
static uint32_t *slots_of(const struct dqc_sql *sql)
{
  return (void *)dqc_buf_view(&sql->name_index).ptr;
}

static size_t slot_count(const struct dqc_sql *sql)
{
  return dqc_buf_len(&sql->name_index) / sizeof(uint32_t);
}

#define PRIME 2147483647u /* 2^31 - 1 */

/* The hash is randomized so that hostile SQL cannot choose colliding names.
 * The bytes of a name are the coefficients of a polynomial, which is evaluated
 * at a secret point. Two names of n bytes collide with a probability of n /
 * PRIME. The final multiplication spreads the values over the slots (Carter
 * and Wegman, 1979; Dietzfelbinger, 1996). */
static uint32_t hash(struct dqc_bytes bytes)
{
  static __thread uint64_t point, factor; /* 0: not chosen yet */
  uint64_t h = 0;
  if (!factor) {
    point = dqc_random() % PRIME;
    factor = dqc_random() | 1;
  }
  for (size_t i = 0; i < bytes.len; i++) {
    h = (h * point + bytes.ptr[i] + 1) % PRIME;
  }
  return (uint32_t)(h * factor >> 32);
}

/* Looks up the parameter name `token` in the hash table. Returns its slot, or
 * the free slot where it should be inserted. */
static uint32_t *find_slot(const struct dqc_sql *sql, struct dqc_bytes text,
                           struct dqc_bytes token)
{
  uint32_t *slots = slots_of(sql);
  size_t mask = slot_count(sql) - 1;
  size_t i = hash(token) & mask;
  while (slots[i]) {
    const struct dqc_sql_name *name = &names_of(sql)[slots[i] - 1];
    if (name->len == token.len &&
        memcmp(text.ptr + name->begin, token.ptr, token.len) == 0) {
      break;
    }
    i = (i + 1) & mask;
  }
  return &slots[i];
}

static int grow_index(struct dqc_sql *sql, struct dqc_bytes text)
{
  size_t count = slot_count(sql) ? slot_count(sql) * 2 : 32;
  size_t size = count * sizeof(uint32_t);
  uint8_t *room;
  dqc_buf_truncate(&sql->name_index, 0);
  int rc = dqc_buf_reserve(&sql->name_index, size, &room);
  if (rc) return rc;
  memset(room, 0, size);
  dqc_buf_commit(&sql->name_index, size);
  for (uint32_t i = 0; i < sql->names; i++) {
    const struct dqc_sql_name *name = &names_of(sql)[i];
    struct dqc_bytes token = {text.ptr + name->begin, name->len};
    *find_slot(sql, text, token) = i + 1;
  }
  return DQC_DONE;
}

/* Registers a named parameter (:a, @a, $a or #a). A repeated name keeps its
 * number. */
static int count_name(struct dqc_sql *sql, struct dqc_bytes text,
                      struct dqc_bytes token)
{
  if (sql->names * 2 >= slot_count(sql)) {
    int rc = grow_index(sql, text);
    if (rc) return rc;
  }
  uint32_t *slot = find_slot(sql, text, token);
  if (*slot) return DQC_DONE;
  if (sql->params == MAX_PARAM_NUMBER) {
    sql->misnumbered = true;
    return DQC_DONE;
  }
  struct dqc_sql_name name = {(uint32_t)sql->params + 1,
                              (uint32_t)(token.ptr - text.ptr),
                              (uint32_t)token.len};
  int rc = dqc_buf_append(&sql->name_list, &name, sizeof name);
  if (rc) return rc;
  *slot = (uint32_t)++sql->names;
  sql->params++;
  return DQC_DONE;
}

/* Returns 5 for ?5. */
static size_t explicit_number(struct dqc_bytes token)
{
  size_t number = 0;
  for (size_t i = 1; i < token.len && number <= MAX_PARAM_NUMBER; i++) {
    number = number * 10 + (size_t)(token.ptr[i] - '0');
  }
  return number;
}

/* Registers a positional parameter (? or ?5). */
static void count_number(struct dqc_sql *sql, struct dqc_bytes token)
{
  size_t number = token.len == 1 ? sql->params + 1 : explicit_number(token);
  if (number == 0 || number > MAX_PARAM_NUMBER) {
    sql->misnumbered = true;
  } else if (number > sql->params) {
    sql->params = number;
  }
}

int dqc_param_count(struct dqc_sql *sql, struct dqc_bytes text,
                    struct dqc_bytes token)
{
  sql->named_uses += token.len > 1;
  if (token.ptr[0] != '?') return count_name(sql, text, token);
  count_number(sql, token);
  return DQC_DONE;
}

size_t dqc_param_number(const struct dqc_sql *sql, struct dqc_bytes text,
                        struct dqc_bytes token)
{
  if (sql->misnumbered) return 0;
  if (token.ptr[0] != '?')
    return names_of(sql)[*find_slot(sql, text, token) - 1].number;
  return token.len == 1 ? sql->params : explicit_number(token);
}

void dqc_param_clear(struct dqc_sql *sql)
{
  dqc_buf_truncate(&sql->name_list, 0);
  dqc_buf_truncate(&sql->name_index, 0);
  sql->params = sql->names = 0;
  sql->misnumbered = false;
}
