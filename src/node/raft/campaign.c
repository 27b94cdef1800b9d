/* Makes a node stand for election. Runs in a worker thread.
 *
 * A leader that hands over sends TimeoutNow to its successor, which then
 * starts an election. A follower accepts this message only from its leader,
 * and only if the term and the last entry match its own. Both are known from
 * the leader's earlier messages, so a node can send TimeoutNow to itself in
 * the name of a leader that is down.
 *
 * What follows is an election like any other: a node that lacks a confirmed
 * write gets no majority. The worst that a mistake can cause is a needless
 * election. */
#define _GNU_SOURCE

#include "node/raft/campaign.h"

#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "node/raft/dial.h"
#include "node/raft/status.h"
#include "node/raft/voter_poll.h"

/* A dying process closes its sockets one by one */
#define CONFIRM_LEADER_DOWN_MS 500
#define RECHECK_MS 2
#define DISK_WRITE_MS 25 /* for entries or a vote that are being stored */
#define RANK_DELAY_MS 300 /* the head start of each voter over the next */
#define RETRY_MS 50 /* until a TimeoutNow without effect is repeated */

static void sleep_ms(int ms)
{
  poll(NULL, 0, ms);
}

static bool is_over(const struct dqn_campaign *campaign)
{
  return dqn_is_set(&campaign->is_cancelled) ||
         dqn_is_set(&campaign->node->is_stopping);
}

/* ---- confirming that the leader is down ---- */

enum verdict { UNKNOWN, LEADER_IS_UP, LEADER_IS_DOWN };

/* If only this node cannot reach the leader, the cause may be a firewall
 * between the two, so the other voters have to agree. */
static enum verdict check_leader(const struct dqn_campaign *campaign,
                                 const struct dqn_poll *voters)
{
  const struct dqn_leader *leader = &campaign->leader;
  struct dqn_node_status status;
  int fd;
  if (campaign->is_silent ||
      dqn_connect(leader->address, DQN_PROBE_TIMEOUT_MS, &fd))
    return dqn_poll_has_majority(voters) ? LEADER_IS_DOWN : UNKNOWN;
  close(fd);
  if (!dqn_query_status(campaign->node, leader->address, &status))
    return UNKNOWN;
  bool is_up = dqn_may_be_member(campaign->node, leader->id, &status) &&
               status.leader == leader->id;
  return is_up ? LEADER_IS_UP : LEADER_IS_DOWN;
}

static enum verdict await_verdict(const struct dqn_campaign *campaign,
                                  const struct dqn_poll *voters)
{
  int64_t deadline = dqn_now() + CONFIRM_LEADER_DOWN_MS;
  enum verdict verdict;
  while ((verdict = check_leader(campaign, voters)) == UNKNOWN &&
         dqn_now() < deadline && !is_over(campaign))
    sleep_ms(RECHECK_MS);
  return verdict;
}

/* ---- the election ---- */

/* True for the voters besides this node and the leader. */
static bool is_other_voter(const struct dqn_campaign *campaign,
                           const struct dqc_server *member)
{
  return member->role == DQN_VOTER && member->id != campaign->leader.id &&
         member->id != campaign->node->id;
}

/* Voters stand for election in the order of their ids. If two did so at the
 * same time, neither would win. */
static bool goes_first(const struct dqn_campaign *campaign,
                       const struct dqc_server *member)
{
  return is_other_voter(campaign, member) && member->id < campaign->node->id;
}

static int rank_of(const struct dqn_campaign *campaign,
                   const struct dqn_members *members)
{
  int rank = 0;
  for (size_t i = 0; i < members->n; i++)
    rank += goes_first(campaign, &members->list[i]);
  return rank;
}

/* A candidate first stores its vote, and responds to nobody meanwhile. With a
 * slow disk, that takes longer than its head start. */
static void await_earlier_candidates(const struct dqn_campaign *campaign,
                                     const struct dqn_members *members)
{
  struct dqn_node_status status;
  char address[DQN_ADDRESS_SIZE];
  for (size_t i = 0; i < members->n; i++) {
    bool is_slow = goes_first(campaign, &members->list[i]);
    dqn_copy_address(&members->list[i], address);
    for (int tries = 0; is_slow && tries < 3 && !is_over(campaign); tries++) {
      int64_t started = dqn_now();
      is_slow = dqn_query_status(campaign->node, address, &status) &&
                dqn_now() > started + RETRY_MS;
      sleep_ms(DISK_WRITE_MS);
    }
  }
}

static void send_timeout_now(const struct dqn_campaign *campaign)
{
  const struct dqn_leader *leader = &campaign->leader;
  uint8_t message[DQN_TIMEOUT_NOW_SIZE];
  int fd;
  dqn_raft_encode_timeout_now(
      message, __atomic_load_n(&campaign->term, __ATOMIC_RELAXED),
      leader->last);
  if (dqn_dial_plain(NULL, campaign->node->local_address, &fd)) return;
  if (dqn_send_connect(fd, leader->id, leader->address))
    send(fd, message, sizeof message, MSG_NOSIGNAL);
  close(fd);
}

/* Refreshes this node's status. False if it no longer needs a leader. */
static bool check_own_status(const struct dqn_campaign *campaign,
                             struct dqn_node_status *own)
{
  return !is_over(campaign) && dqn_query_own_status(campaign->node, own) &&
         (own->leader == 0 || own->leader == campaign->leader.id);
}

static void stand_for_election(const struct dqn_campaign *campaign,
                               struct dqn_node_status *own)
{
  sleep_ms(DISK_WRITE_MS + rank_of(campaign, &own->members) * RANK_DELAY_MS);
  if (!check_own_status(campaign, own)) return;
  await_earlier_candidates(campaign, &own->members);
  int64_t deadline = dqn_now() + DQN_CAMPAIGN_MS;
  while (dqn_now() < deadline && check_own_status(campaign, own)) {
    send_timeout_now(campaign);
    sleep_ms(RETRY_MS);
  }
}

void dqn_run_campaign(uv_work_t *work)
{
  const struct dqn_campaign *campaign = work->data;
  struct dqn_node_status own;
  if (!check_own_status(campaign, &own)) return;
  struct dqn_poll *voters =
      dqn_poll_start(campaign->node, &own.members, campaign->leader.id);
  if (!voters) return;
  if (await_verdict(campaign, voters) == LEADER_IS_DOWN)
    stand_for_election(campaign, &own);
  dqn_poll_end(voters);
}

/* An unguarded node notices only at its third message that this one has
 * restarted, and the first two are lost, for example its vote. So it is asked
 * for votes that it refuses. Both nodes look up each other's names for that,
 * and can later hold an election while no name server responds. */
void dqn_warm_up_connections(uv_work_t *work)
{
  const struct dqn_campaign *campaign = work->data;
  const struct dqn_node *node = campaign->node;
  uint8_t message[DQN_PRE_VOTE_SIZE];
  struct dqn_node_status own;
  char address[DQN_ADDRESS_SIZE];
  int fd;
  if (!dqn_query_own_status(node, &own)) return;
  dqn_raft_encode_pre_vote(message);
  for (size_t i = 0; i < own.members.n && !dqn_is_set(&node->is_stopping);
       i++) {
    if (!is_other_voter(campaign, &own.members.list[i])) continue;
    dqn_copy_address(&own.members.list[i], address);
    if (node->dial(node->dial_data, address, &fd)) continue;
    dqn_send_connect(fd, node->id, node->address);
    for (int times = 0; times < 3; times++) {
      send(fd, message, sizeof message, MSG_NOSIGNAL);
      sleep_ms(DISK_WRITE_MS);
    }
    close(fd);
  }
}
