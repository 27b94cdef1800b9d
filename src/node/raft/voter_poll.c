/* Polls the voters (voter_poll.h). ask_voter runs in one thread for each of
 * them, and the rest in the thread of the campaign. */
#define _DEFAULT_SOURCE /* usleep */

#include "node/raft/voter_poll.h"

#include <stdlib.h>
#include <unistd.h>

#define FIRST_PAUSE_US 2000
#define MAX_PAUSE_US 32000

struct voter {
  struct dqn_poll *poll;
  pthread_t thread;
  uint64_t id;
  char address[DQN_ADDRESS_SIZE];
};

struct dqn_poll {
  const struct dqn_node *node;
  int is_over; /* a flag */
  int n_voters, n_agreeing; /* the second is atomic */
  size_t n_asked;
  struct voter asked[];
};

static void *ask_voter(void *data)
{
  struct voter *voter = data;
  struct dqn_poll *poll = voter->poll;
  struct dqn_node_status status;
  for (unsigned us = FIRST_PAUSE_US; !dqn_is_set(&poll->is_over);) {
    if (dqn_query_status(poll->node, voter->address, &status) &&
        dqn_may_be_member(poll->node, voter->id, &status) &&
        status.leader == 0) {
      __atomic_add_fetch(&poll->n_agreeing, 1, __ATOMIC_RELAXED);
      break;
    }
    usleep(us);
    if (us < MAX_PAUSE_US) us *= 2;
  }
  return NULL;
}

struct dqn_poll *dqn_poll_start(const struct dqn_node *node,
                                const struct dqn_members *members,
                                uint64_t leader)
{
  struct dqn_poll *poll =
      malloc(sizeof *poll + members->n * sizeof *poll->asked);
  if (!poll) return NULL;
  /* The leader and this node count as voters, and this node agrees. */
  *poll = (struct dqn_poll){.node = node, .n_voters = 2, .n_agreeing = 1};
  for (size_t i = 0; i < members->n; i++) {
    const struct dqc_server *member = &members->list[i];
    if (member->role != DQN_VOTER || member->id == leader ||
        member->id == node->id)
      continue;
    struct voter *voter = &poll->asked[poll->n_asked];
    voter->poll = poll;
    voter->id = member->id;
    dqn_copy_address(member, voter->address);
    poll->n_voters++;
    poll->n_asked += dqn_start_thread(&voter->thread, ask_voter, voter) == 0;
  }
  return poll;
}

bool dqn_poll_has_majority(const struct dqn_poll *poll)
{
  return dqn_load(&poll->n_agreeing) > poll->n_voters / 2;
}

void dqn_poll_end(struct dqn_poll *poll)
{
  dqn_set_flag(&poll->is_over, true);
  for (size_t i = 0; i < poll->n_asked; i++)
    pthread_join(poll->asked[i].thread, NULL);
  free(poll);
}
