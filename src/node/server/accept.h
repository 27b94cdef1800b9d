/* The hooks for libdqlite's calls to libuv on the sockets that it accepts.
 * They run in the loop thread. */
#ifndef DQN_ACCEPT_H
#define DQN_ACCEPT_H

#include "node/state.h"

#pragma GCC visibility push(hidden)

extern const struct dqn_hook dqn_connection_hooks[];

#pragma GCC visibility pop

#endif
