/* Limits the commits that all databases have under way. Small ones are outside
 * the budget (sql/budget.h), and snapshots and the throttle react only to those
 * that have been applied. These functions are for the loop thread. */
#ifndef DQN_TURNS_H
#define DQN_TURNS_H

#include "node/state.h"

/* A database's place among those that write or want to. Begin with zeros. */
struct dqn_turn {
  struct dqn_turn *older, **link; /* `link` is null unless it has a place */
  const struct dqn_client *client; /* null while it waits */
  int64_t asked_at; /* of dqn_coarse_now; the latest time */
};

/* Returns true if the client's request may run now. Otherwise the database
 * keeps its place, and must ask again soon. */
[[nodiscard]] bool dqn_take_turn(struct dqn_turn *turn,
                                 const struct dqn_client *client);

/* Call this after the response, and before that client is freed. */
void dqn_end_turn(struct dqn_turn *turn);

#endif
