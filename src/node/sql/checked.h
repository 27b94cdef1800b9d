/* Statements with DQC_LIST_CHECKED (core/extensions.h), which bring the
 * response that they expect. These functions are for any thread. */
#ifndef DQN_CHECKED_H
#define DQN_CHECKED_H

#include <stdbool.h>
#include <string.h>

#include "core/message.h"
#include "core/take.h"

/* Moves the last parameter to `expected`. Returns false unless there is one,
 * and it is a blob. The tuple need not be valid. */
static inline bool dqn_take_expected(struct dqc_tuple *params,
                                     struct dqc_bytes *expected)
{
  struct dqc_tuple rest = *params;
  struct dqc_value value = {.type = DQC_NULL};
  while (rest.next < rest.count) {
    if (dqc_tuple_next(&rest, &value)) return false;
  }
  if (value.type != DQC_BLOB) return false;
  params->count--;
  *expected = value.as.bytes;
  return true;
}

/* `frame` is a whole ROWS or RESULT. The latter has a rowid, which may be left
 * from another statement, and then a count. */
static inline bool dqn_is_expected(struct dqc_bytes frame, bool has_new_rowid,
                                   struct dqc_bytes expected)
{
  size_t start = DQC_HEADER;
  if (frame.ptr[4] == DQC_RESPONSE_RESULT) {
    if (expected.len == DQC_WORD)
      start += DQC_WORD;
    else if (!has_new_rowid)
      return false;
  }
  return frame.len - start == expected.len &&
         memcmp(frame.ptr + start, expected.ptr, expected.len) == 0;
}

#endif
