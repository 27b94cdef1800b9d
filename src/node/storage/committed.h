/* Records how far the log is both stored and committed, which raft forgets at
 * a restart. Raft never removes such entries, so a log that ends earlier has
 * lost a file (lua/dqlite/node/integrity.lua). An outdated record is still
 * true, so the file is never synced. The loop thread owns the record. */
#ifndef DQN_COMMITTED_H
#define DQN_COMMITTED_H

#include "node/state.h"

/* Has a worker thread write the record, if it has changed and is due. If it
 * has a conflict, the node then stops. The loop thread calls this regularly. */
void dqn_save_committed_soon(struct dqn_node *node);

/* Writes the record of a node that has stopped. Blocks. */
void dqn_save_committed(const struct dqn_node *node);

#endif
