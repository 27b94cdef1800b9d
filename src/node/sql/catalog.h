/* The names of a node's databases, which libdqlite does not reveal. It opens
 * each database when it loads a snapshot or applies an entry, so the node
 * remembers what was opened. Any thread may call these functions. */
#ifndef DQN_CATALOG_H
#define DQN_CATALOG_H

#include "node/state.h"

#pragma GCC visibility push(hidden)

struct dqn_database {
  struct dqn_database *next; /* read it with dqn_next_database */
  /* These belong to the loop thread (server/notify.c). */
  uint64_t commits;
  struct dqn_listener *listeners;
  /* So do these (server/reader.c). */
  int64_t wal_bytes; /* as of the latest statement on this node */
  int64_t reader_stalled_at; /* of dqn_coarse_now */
  /* These belong to sql/quota.c. */
  int64_t pages; /* as of the last entry; atomic */
  int64_t counted_pages; /* more if `reserver` has a commit under way */
  int64_t kept_pages; /* free pages that belong to the reserve; atomic */
  const struct dqn_client *reserver;
  char name[];
};

/* Returns the first database after NULL, and NULL after the last. */
const struct dqn_database *
dqn_next_database(const struct dqn_node *node,
                  const struct dqn_database *previous);

/* Returns NULL if there is no memory. */
struct dqn_database *dqn_note_database(struct dqn_node *node,
                                       const char *name);

/* Defines the SQL function lua_dqlite_database(n), which returns the nth name,
 * counting from 1, or NULL. The names include those of empty databases. */
void dqn_define_catalog(struct dqn_node *node, sqlite3 *db);

/* Call this when the node has been destroyed. */
void dqn_free_catalog(struct dqn_node *node);

#pragma GCC visibility pop

#endif
