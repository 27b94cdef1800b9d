/* The ABI of libraft.so.2, as far as raft_0_15.c needs it. These structures
 * belong to the node's only thread. */
#ifndef DQN_RAFT_0_15_H
#define DQN_RAFT_0_15_H

#include "node/compat/raft_io.h"

#define RAFT_NOTLEADER 7

struct message {
  unsigned short type;
  uint64_t server_id;
  const char *server_address;
  uint64_t term;
  union {
    struct {
      uint64_t previous_index, previous_term, commit_index;
      const struct entry *entries;
      unsigned n;
    } append;
    struct {
      uint64_t rejected, last_index;
    } result;
    struct {
      uint64_t last_index;
    } snapshot;
  } as;
};

struct barrier {
  void *data;
  int type;
  uint64_t index;
  void *queue[2], *callback;
};

struct snapshot {
  uint64_t index, term;
  struct configuration members;
  uint64_t change; /* the index of the entry that has set `members` */
};

#endif
