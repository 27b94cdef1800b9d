/* Tracks the leader and the lag of followers (progress.h). Runs in the loop
 * thread. */
#define _GNU_SOURCE

#include "node/raft/progress.h"

#include <inttypes.h>
#include <string.h>

#include "core/size.h"
#include "node/os/log.h"
#include "node/raft/dial.h"

/* ---- elections ---- */

static void note_leader(struct dqn_node *node, const char *address,
                        uint64_t term)
{
  struct dqn_progress *progress = node->progress;
  if (term <= progress->term) return;
  /* The node that bootstraps a cluster leads term 1 without an election, so
   * that term is not a change of leader. */
  if (term > 1) {
    dqn_log(DQN_INFO("leader"), "%s%s is the leader in term %" PRIu64 "%s%s",
            address, address == node->address ? " (this node)" : "", term,
            progress->term ? "; the previous leader was " : "",
            progress->leader);
  }
  progress->leader_changes += progress->term != 0;
  progress->term = term;
  progress->elected_at = dqn_now();
  strcpy(progress->leader, address);
}

/* A candidate sends one request to each voter. */
static void note_candidacy(struct dqn_progress *progress,
                           const struct dqn_raft_message *request)
{
  if (request->is_pre_vote || request->term <= progress->candidate_term)
    return;
  progress->candidate_term = request->term;
  dqn_log(DQN_INFO("election"),
          "this node is starting an election for term %" PRIu64 ", %s",
          request->term,
          request->is_transfer ? "after a leader failure or a handover"
                               : "because it has not heard from a leader");
}

/* ---- lag ---- */

static void note_append(struct dqn_progress *progress,
                        const struct dqn_raft_message *append)
{
  if (append->term > progress->own_term) {
    progress->own_term = append->term;
    progress->last_index = progress->n = 0;
  }
  if (append->last.index <= progress->last_index) return;
  int64_t now = dqn_now();
  for (size_t i = 0; i < progress->n; i++) {
    if (progress->followers[i].index >= progress->last_index)
      progress->followers[i].caught_up_at = now;
  }
  progress->last_index = append->last.index;
}

struct dqn_follower *dqn_find_follower(struct dqn_progress *progress,
                                       uint64_t id)
{
  for (size_t i = 0; progress && i < progress->n; i++) {
    if (progress->followers[i].id == id) return &progress->followers[i];
  }
  return NULL;
}

void dqn_progress_on_ping_answer(struct dqn_node *node, uint64_t id,
                                 int64_t ping)
{
  struct dqn_follower *follower = dqn_find_follower(node->progress, id);
  if (follower) follower->answered_ping = ping;
}

/* A full list replaces the follower that has been silent longest. */
static struct dqn_follower *follower_of(struct dqn_progress *progress,
                                        uint64_t id)
{
  struct dqn_follower *slot = progress->followers;
  for (size_t i = 0; i < progress->n; i++) {
    struct dqn_follower *follower = &progress->followers[i];
    if (follower->id == id) return follower;
    if (follower->heard_at < slot->heard_at) slot = follower;
  }
  if (progress->n < DQN_MAX_MEMBERS)
    slot = &progress->followers[progress->n++];
  *slot = (struct dqn_follower){.id = id,
                                .caught_up_at = progress->elected_at,
                                .target_index = progress->last_index,
                                .target_at = dqn_now()};
  return slot;
}

/* Under load a follower never has the very last entry, so it is measured
 * against a target, which moves on when it has been reached. */
static void note_result(struct dqn_progress *progress, uint64_t id,
                        const struct dqn_raft_message *result)
{
  if (result->term != progress->own_term) return;
  struct dqn_follower *follower = follower_of(progress, id);
  follower->heard_at = dqn_now();
  follower->is_storing_snapshot = result->is_storing_snapshot;
  follower->index = result->stored_index;
  if (follower->index < follower->target_index) return;
  if (follower->target_at > follower->caught_up_at)
    follower->caught_up_at = follower->target_at;
  follower->target_index = progress->last_index;
  follower->target_at = follower->heard_at;
}

int64_t dqn_lag_ms(const struct dqn_progress *progress,
                   const struct dqn_follower *follower)
{
  if (follower->index >= progress->last_index) return 0;
  return dqn_now() - follower->caught_up_at;
}

/* ---- messages ---- */

static void log_snapshot(const char *action, const char *address,
                         const struct dqn_raft_message *message)
{
  dqc_size_text size;
  dqn_log(DQN_INFO("snapshot", .address = address),
          "%s a snapshot of %s, up to entry %" PRIu64, action,
          dqc_format_size(size, (double)message->payload_size),
          message->last.index);
}

void dqn_progress_on_receive(struct dqn_node *node, uint64_t id,
                             const char *address,
                             const struct dqn_raft_message *message)
{
  DQN_ASSERT_LOOP_THREAD(node);
  if (!node->progress) return;
  if (message->type == DQN_APPEND_ENTRIES)
    note_leader(node, address, message->term);
  if (message->type == DQN_APPEND_ENTRIES_RESULT)
    note_result(node->progress, id, message);
  if (message->type == DQN_INSTALL_SNAPSHOT)
    log_snapshot("received", address, message);
}

void dqn_progress_on_send(struct dqn_node *node, const uv_stream_t *handle,
                          const struct dqn_raft_message *message)
{
  if (!node->progress) return;
  if (message->type == DQN_APPEND_ENTRIES) {
    note_leader(node, node->address, message->term);
    note_append(node->progress, message);
  } else if (message->type == DQN_REQUEST_VOTE) {
    note_candidacy(node->progress, message);
  } else if (message->type == DQN_INSTALL_SNAPSHOT) {
    char address[DQN_ADDRESS_SIZE] = "";
    uv_os_fd_t fd;
    if (uv_fileno((const uv_handle_t *)handle, &fd) == 0)
      dqn_dialed_address(fd, address);
    log_snapshot("sending", address, message);
  }
}
