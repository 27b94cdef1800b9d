/* Lets a client wait for the next commit in its database, instead of polling
 * (docs/internals/protocol.md, Commands of guarded nodes). It sends CLIENT with
 * an id of this form, and the node holds that request back:
 *
 *   bits 34-52  DQN_AWAIT_COMMIT
 *   bits 24-33  the most milliseconds to wait
 *   bits 0-23   the count of commits that the client has seen
 *
 * The answer has the same form, with the current count. It is only a hint: a
 * node that has lost the leadership may not know that yet. These functions are
 * for the loop thread. */
#ifndef DQN_NOTIFY_H
#define DQN_NOTIFY_H

#include <stdbool.h>

#include "node/state.h"

#pragma GCC visibility push(hidden)

/* Takes the id of a CLIENT request that libdqlite has not seen yet. Returns
 * true if it has to wait; the stream is then paused until the wait ends. */
bool dqn_hold_until_commit(struct dqn_client *client, uint64_t id);

/* Returns the answer to such an id, or 0 if the node cannot tell. */
uint64_t dqn_answer_await(const struct dqn_client *client, uint64_t id);

/* A commit of this client has been confirmed. */
void dqn_notify_listeners(const struct dqn_client *client);

/* Call this when the connection is closed. */
void dqn_stop_listening(struct dqn_client *client);

#pragma GCC visibility pop

#endif
