/* Compares generations (generation.h). Runs in the loop thread, and in the
 * worker threads that query other nodes. */
#define _GNU_SOURCE

#include "node/raft/generation.h"

#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "core/extensions.h"
#include "node/io/work.h"
#include "node/raft/identity.h"
#include "node/raft/rollback.h"

#define SEARCH_INTERVAL_MS 5000

bool dqn_admit_generation(struct dqn_node *node,
                          const struct dqn_raft_message *message)
{
  uint64_t generation = message->term / DQC_TERMS_PER_GENERATION;
  if (message->term == 0) return true; /* a ping, or from an empty node */
  if (node->generation != DQN_NO_GENERATION)
    return generation == (uint64_t)node->generation;
  if (!message->is_pre_vote) dqn_store(&node->generation, (int)generation);
  return true;
}

/* If this fails, the node finds the other one again after its next start. */
static void record_successor(const struct dqn_node *node, const char *address,
                             uint64_t generation)
{
  char path[PATH_MAX];
  snprintf(path, sizeof path, "%s/" DQN_SUPERSEDED_FILE, node->dir);
  int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_SYNC | O_CLOEXEC, 0600);
  if (fd >= 0) dprintf(fd, "%" PRIu64 " %s\n", generation, address);
  dqn_close(&fd);
}

/* A host name may lead to an unrelated cluster, or to a copy of this one that
 * was recovered under another address. */
void dqn_check_superseded(struct dqn_node *node, const char *address,
                          const struct dqn_node_status *other)
{
  int own = dqn_load(&node->generation);
  struct dqc_bytes dialed = {(const uint8_t *)address, strlen(address)};
  if (own == DQN_NO_GENERATION || other->generation <= (uint64_t)own ||
      other->hash != dqn_node_hash(dialed) ||
      other->cluster != dqn_identity_get(node->identity))
    return;
  record_successor(node, address, other->generation);
  dqn_fail_node(node, DQN_NO_DAMAGE,
                "the cluster was recovered at %s without this node, whose "
                "files may hold newer writes",
                address);
}

/* A leader dials all members but the spares. */
static void search(uv_work_t *work)
{
  struct dqn_node *node = work->data;
  struct dqn_node_status own, other;
  char address[DQN_ADDRESS_SIZE];
  dqn_note_work(DQN_WORK_DIALS);
  if (!dqn_query_own_status(node, &own)) return;
  for (size_t i = 0; i < own.members.n && !dqn_is_set(&node->is_stopping);
       i++) {
    const struct dqc_server *member = &own.members.list[i];
    dqn_copy_address(member, address);
    if (member->id != node->id &&
        (own.leader != node->id || member->role == DQN_SPARE) &&
        dqn_query_status(node, address, &other)) {
      dqn_check_superseded(node, address, &other);
      dqn_note_member_commit(node, address, &other);
    }
  }
}

static void after_search(uv_work_t *work, int status)
{
  struct dqn_node *node = work->data;
  (void)status;
  node->next_recovery_search = dqn_now() + SEARCH_INTERVAL_MS;
  free(work);
}

/* A follower leaves this to its leader. */
void dqn_look_for_recovery(struct dqn_node *node)
{
  int64_t now = dqn_now();
  if (now < node->next_recovery_search ||
      now - node->leader_heard_at < node->limits.election_timeout_ms)
    return;
  uv_work_t *work = malloc(sizeof *work);
  if (!work) return;
  work->data = node;
  if (dqn_queue_in_thread(node, dqn_work_new(work, search, after_search)))
    free(work);
  else
    node->next_recovery_search = INT64_MAX;
}
