/* Estimates how long json_patch takes. Any thread may call this. */
#ifndef DQN_PATCH_WORK_H
#define DQN_PATCH_WORK_H

#include "core/buf.h"

struct dqn_document {
  struct dqc_bytes bytes;
  bool is_jsonb; /* whose depth has been checked */
};

/* Returns an upper bound for the work, in comparisons of short keys. It is
 * UINT64_MAX for JSON5 with comments or unquoted keys. */
[[nodiscard]] uint64_t dqn_patch_work(struct dqn_document target,
                                      struct dqn_document patch);

#endif
