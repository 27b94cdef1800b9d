/* Keeps the databases from outgrowing dqn_snapshot_room. These functions are
 * for the thread of the statement. */
#ifndef DQN_SIZE_GUARD_H
#define DQN_SIZE_GUARD_H

#include "node/state.h"

#pragma GCC visibility push(hidden)

/* Call these before each write, and after one has failed with SQLITE_FULL. */
void dqn_limit_growth(struct dqn_client *client, int is_first_write);
void dqn_explain_full(struct dqn_client *client);

/* Returns SQLITE_OK, or refuses to commit the open transaction. */
int dqn_check_room(struct dqn_client *client);

#pragma GCC visibility pop

#endif
