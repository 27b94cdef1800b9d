/* SQLite's binary format for JSON (https://sqlite.org/jsonb.html), for any
 * thread. */
#ifndef DQN_JSONB_H
#define DQN_JSONB_H

#include <sqlite3.h>

#include "core/buf.h"

constexpr int DQN_JSONB_OBJECT = 12; /* the type of an element */

/* SQLite's own limit for JSON text, since 3.42 */
constexpr size_t DQN_MAX_JSON_LEVELS = 1000;

static inline bool dqn_has_jsonb(void)
{
  return sqlite3_libversion_number() >= 3045000;
}

/* Moves `at` past a header. Returns the end of that element, or 0 if it lies
 * beyond the end of `blob`. */
static inline size_t dqn_read_jsonb_header(struct dqc_bytes blob, size_t *at)
{
  uint64_t size = blob.ptr[(*at)++] >> 4;
  if (size >= 12) {
    size_t width = (size_t)1 << (size - 12);
    if (width > blob.len - *at) return 0;
    for (size = 0; width > 0; width--) size = size << 8 | blob.ptr[(*at)++];
  }
  return size <= blob.len - *at ? *at + (size_t)size : 0;
}

#endif
