/* Detects that the leader is down, and starts a campaign (failover.h). Runs in
 * the loop thread. */
#define _GNU_SOURCE

#include "node/raft/failover.h"

#include <linux/sockios.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "node/io/work.h"
#include "node/os/log.h"
#include "node/raft/campaign.h"
#include "node/raft/progress.h"

/* After this much silence, which is more than a heartbeat interval, the
 * leader's machine is probed. */
#define SILENCE_MS 600
/* The time from a change of members until they are dialed */
#define CONFIG_SETTLE_MS 500

#define MAX_CAMPAIGNS 4

struct dqn_failover {
  struct dqn_node *node;
  uv_timer_t timer;
  enum {
    NO_LEADER,
    FOLLOWING,
    PROBING, /* a byte was sent to a leader that is silent */
    UNREACHABLE, /* the leader's machine has not acknowledged the probe */
    DISCONNECTED
  } state;
  struct dqn_leader leader;
  struct dqn_stream *stream; /* from the leader; NULL without a connection */
  uint64_t leader_term;
  uint64_t term; /* of this node */
  int64_t warm_up_at; /* when to dial the other voters, or 0 */
  struct dqn_campaign *campaign; /* the current one, or NULL */
  int n_running; /* campaigns, including those that were cancelled */
  /* the current campaign's work, if too many are running to start it */
  uv_work_cb postponed;
};

/* This node may have become the leader meanwhile. */
static void log_loss(const struct dqn_failover *failover, const char *symptom)
{
  if (failover->node->progress->term != failover->leader_term) return;
  dqn_log(DQN_WARNING("leader_lost"), "the leader, %s, %s",
          failover->leader.address, symptom);
}

/* ---- campaigns ---- */

static void start_campaign(struct dqn_failover *failover, uv_work_cb run);

static void after_campaign(uv_work_t *work, int status)
{
  struct dqn_campaign *campaign = work->data;
  struct dqn_failover *failover = campaign->node->failover;
  (void)status;
  DQN_ASSERT_LOOP_THREAD(campaign->node);
  if (failover->campaign == campaign) failover->campaign = NULL;
  free(campaign);
  failover->n_running--;
  if (failover->postponed) start_campaign(failover, failover->postponed);
}

static void cancel_campaign(struct dqn_failover *failover)
{
  if (failover->campaign)
    dqn_set_flag(&failover->campaign->is_cancelled, true);
  failover->campaign = NULL;
  failover->postponed = NULL;
}

static void start_campaign(struct dqn_failover *failover, uv_work_cb run)
{
  cancel_campaign(failover);
  if (failover->n_running == MAX_CAMPAIGNS) {
    failover->postponed = run;
    return;
  }
  struct dqn_campaign *campaign = malloc(sizeof *campaign);
  if (!campaign) return;
  *campaign =
      (struct dqn_campaign){.work.data = campaign,
                            .node = failover->node,
                            .leader = failover->leader,
                            .is_silent = failover->state == UNREACHABLE,
                            .term = failover->term};
  if (dqn_queue_in_thread(failover->node, dqn_work_new(&campaign->work, run,
                                                       after_campaign))) {
    free(campaign);
    return;
  }
  failover->campaign = campaign;
  failover->n_running++;
}

/* ---- a silent leader ---- */

static int round_trip_ms(int fd)
{
  struct tcp_info info = {0};
  socklen_t size = sizeof info;
  getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size);
  return (int)(info.tcpi_rtt / 1000);
}

static bool has_unacknowledged_bytes(int fd)
{
  int bytes = 0;
  ioctl(fd, SIOCOUTQ, &bytes);
  return bytes > 0;
}

/* Sends the leader a byte, which libdqlite never reads. Its kernel
 * acknowledges that even if the process is busy or paused. */
static void on_silence(uv_timer_t *timer)
{
  static char probe[1];
  struct dqn_failover *failover = timer->data;
  struct dqn_stream *stream = failover->stream;
  int delay_ms = DQN_CAMPAIGN_MS;
  DQN_ASSERT(stream && failover->state != NO_LEADER &&
             failover->state != DISCONNECTED);
  if (failover->state != FOLLOWING && has_unacknowledged_bytes(stream->fd)) {
    if (failover->state == PROBING)
      log_loss(failover,
               "cannot be reached: its machine or the network is down");
    failover->state = UNREACHABLE;
    start_campaign(failover, dqn_run_campaign);
  } else {
    failover->state = PROBING;
    dqn_stream_try_write(stream, uv_buf_init(probe, sizeof probe));
    delay_ms = DQN_PROBE_TIMEOUT_MS + 4 * round_trip_ms(stream->fd);
  }
  uv_timer_start(timer, on_silence, (uint64_t)delay_ms, 0);
}

/* ---- messages ---- */

/* A former leader may not know yet that there is a new one. */
static void follow(struct dqn_failover *failover, struct dqn_stream *stream,
                   uint64_t id, const char *address,
                   const struct dqn_raft_message *append)
{
  if (append->changes_members)
    failover->warm_up_at = dqn_now() + CONFIG_SETTLE_MS;
  if (append->term < failover->leader_term) return;
  bool is_due = failover->warm_up_at && dqn_now() >= failover->warm_up_at;
  bool needs_warm_up = is_due || failover->state == NO_LEADER;
  if (is_due) failover->warm_up_at = 0;
  if (failover->stream != stream) strcpy(failover->leader.address, address);
  failover->state = FOLLOWING;
  failover->stream = stream;
  failover->leader.id = id;
  failover->leader.last = append->last;
  failover->term = failover->leader_term = append->term;
  cancel_campaign(failover);
  if (needs_warm_up) start_campaign(failover, dqn_warm_up_connections);
  uv_timer_start(&failover->timer, on_silence, SILENCE_MS, 0);
}

/* A candidate that lacks entries does not get this node's vote, but raises its
 * term. The TimeoutNow of this node's own campaign then needs the new term. */
static void note_candidate(struct dqn_failover *failover,
                           const struct dqn_raft_message *request)
{
  if (!request->is_transfer || request->term <= failover->term ||
      !dqn_is_behind(request->last, failover->leader.last))
    return;
  failover->term = request->term;
  if (failover->campaign)
    __atomic_store_n(&failover->campaign->term, request->term,
                     __ATOMIC_RELAXED);
}

static void free_failover(uv_handle_t *timer)
{
  free(timer->data);
}

static void on_stop(struct dqn_node *node)
{
  DQN_ASSERT(node->failover->n_running == 0);
  uv_close((uv_handle_t *)&node->failover->timer, free_failover);
  node->failover = NULL;
  node->on_stop = NULL;
}

static void create_failover(struct dqn_node *node, uv_loop_t *uv)
{
  struct dqn_failover *failover = malloc(sizeof *failover);
  if (!failover) return;
  *failover = (struct dqn_failover){.node = node, .state = NO_LEADER};
  uv_timer_init(uv, &failover->timer);
  uv_unref((uv_handle_t *)&failover->timer);
  failover->timer.data = failover;
  node->failover = failover;
  node->on_stop = on_stop;
}

void dqn_failover_on_message(struct dqn_node *node, struct dqn_stream *stream,
                             uint64_t id, const char *address,
                             const struct dqn_raft_message *message)
{
  DQN_ASSERT_LOOP_THREAD(node);
  if (node->has_fast_failover && !node->failover)
    create_failover(node, stream->handle->loop);
  if (!node->failover) return;
  if (message->type == DQN_APPEND_ENTRIES)
    follow(node->failover, stream, id, address, message);
  if (message->type == DQN_REQUEST_VOTE)
    note_candidate(node->failover, message);
}

void dqn_failover_on_close(struct dqn_node *node,
                           const struct dqn_stream *stream)
{
  struct dqn_failover *failover = node->failover;
  DQN_ASSERT_LOOP_THREAD(node);
  if (!failover || failover->stream != stream) return;
  failover->state = DISCONNECTED;
  failover->stream = NULL;
  uv_timer_stop(&failover->timer);
  if (dqn_is_set(&node->is_stopping)) return;
  log_loss(failover,
           "has closed its connection: it may have stopped or crashed");
  start_campaign(failover, dqn_run_campaign);
}

bool dqn_leader_is_down(const struct dqn_node *node, uint64_t id)
{
  const struct dqn_failover *failover = node->failover;
  DQN_ASSERT_LOOP_THREAD(node);
  return failover && failover->leader.id == id &&
         (failover->state == UNREACHABLE || failover->state == DISCONNECTED);
}
