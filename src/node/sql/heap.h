/* Limits what SQLite allocates to compile a statement or to run a write.
 * sqlite3_hard_heap_limit64 would also make replication fail, so this limit
 * applies only to the calling thread. */
#ifndef DQN_HEAP_H
#define DQN_HEAP_H

#include "node/state.h"

#pragma GCC visibility push(hidden)

/* Replaces SQLite's imports of the allocator. Returns 0 or an errno. */
int dqn_install_heap_limit(void);

/* Lets SQLite's memory grow by about this much, or freely with INT64_MAX. */
void dqn_limit_heap(int64_t bytes);

/* Makes small allocations count from the start, as a parse tree needs. */
void dqn_track_heap(void);

/* Ends the limit. If it has caused the result `rc`, refuses the statement. */
void dqn_end_heap_limit(struct dqn_client *client, int rc);

#pragma GCC visibility pop

#endif
