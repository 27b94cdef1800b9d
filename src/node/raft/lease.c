/* Pings the voters and counts their answers (lease.h). Runs in the loop
 * thread. */
#define _GNU_SOURCE

#include "node/raft/lease.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "core/extensions.h"
#include "node/raft/reconnect.h"

/* A failover waits for the lease, so that is short. A slow answer adds its round
 * trip, which then fades by 1 ms in every FADE_MS. */
#define FADE_MS 64

/* The lease is renewed at this interval, until it has long been unused. */
#define RENEW_MS 40
#define UNUSED_MS 10000

#define RESEND_MS 100 /* until a ping that may be lost is repeated */

/* A follower gets one ping at a time, unless it takes longer than this. */
#define OVERLAP_MS 5

#define US_PER_MS INT64_C(1000)
#define ALWAYS INT64_MAX /* a leader agrees with itself */

/* One of raft's connections to a follower */
struct dqn_link {
  uv_timer_t timer; /* comes first */
  struct dqn_link *next;
  struct dqn_node *node;
  uv_stream_t *handle;
  uint64_t id; /* of the follower; 0 until it has answered */
  uint64_t used_at_ms; /* of uv_now; when raft last sent AppendEntries */
  int64_t last_ping;
  bool is_answered;
};

struct ping_write {
  uv_write_t request; /* comes first */
  uv_buf_t buf;
  uint8_t bytes[DQN_PING_SIZE];
};

/* ---- the quorum ---- */

static struct dqn_voter *find_voter(struct dqn_lease *lease, uint64_t id)
{
  for (size_t i = 0; i < lease->n_voters; i++) {
    if (lease->voters[i].id == id) return &lease->voters[i];
  }
  return NULL;
}

static void count_answers(struct dqn_lease *lease)
{
  size_t n = lease->knows_voters ? lease->n_voters : 0;
  lease->answered = lease->granted = 0;
  for (size_t i = 0; i < n; i++) {
    const struct dqn_voter *voter = &lease->voters[i];
    size_t n_answered = 0, n_granted = 0;
    for (size_t k = 0; k < n; k++) {
      n_answered += lease->voters[k].answered >= voter->answered;
      n_granted += lease->voters[k].granted >= voter->granted;
    }
    if (n_answered > n / 2 && voter->answered > lease->answered)
      lease->answered = voter->answered;
    if (n_granted > n / 2 && voter->granted > lease->granted)
      lease->granted = voter->granted;
  }
  for (struct dqn_waiter *each = lease->waiters; each; each = each->next) {
    if (lease->answered > each->after) each->wake(each->data);
  }
}

/* ---- pings ---- */

static void on_renew_timer(uv_timer_t *timer);

static void on_ping_written(uv_write_t *request, int status)
{
  (void)status;
  free(request);
}

static bool is_transferring(const struct dqn_lease *lease)
{
  return dqn_now() < lease->transfer_ends_at;
}

/* Raft keeps its connections to former members. */
static bool may_lead_to_voter(const struct dqn_link *link)
{
  struct dqn_node *node = link->node;
  uint64_t idle_ms = uv_now(link->timer.loop) - link->used_at_ms;
  return (int64_t)idle_ms < node->limits.election_timeout_ms &&
         (!link->id || find_voter(node->lease, link->id));
}

static void note_round_trip(struct dqn_lease *lease, int64_t ping)
{
  int64_t now = dqn_boot_time_us();
  int64_t extra_us =
      MIN(now - ping, (DQC_MAX_LEASE_MS - DQC_MIN_LEASE_MS) * US_PER_MS);
  lease->slow_until_us = MAX(lease->slow_until_us, now + extra_us * FADE_MS);
}

static int wanted_lease_ms(const struct dqn_lease *lease, int64_t now)
{
  if (is_transferring(lease)) return 0;
  int64_t extra_us = MAX(lease->slow_until_us - now, 0) / FADE_MS;
  return DQC_MIN_LEASE_MS + (int)(extra_us / US_PER_MS);
}

static void write_ping(struct dqn_link *link)
{
  struct dqn_lease *lease = link->node->lease;
  struct ping_write *write = malloc(sizeof *write);
  if (!write) return;
  int64_t now = dqn_boot_time_us();
  lease->last_ping = now > lease->last_ping ? now : lease->last_ping + 1;
  link->last_ping = lease->last_ping;
  link->is_answered = false;
  dqn_raft_encode_ping(write->bytes, link->last_ping,
                       wanted_lease_ms(lease, now));
  write->buf = uv_buf_init((char *)write->bytes, sizeof write->bytes);
  if (dqn_outgoing_write(&write->request, link->handle, &write->buf, 1,
                         on_ping_written))
    free(write);
  uv_timer_start(&link->timer, on_renew_timer, RENEW_MS, 0);
}

static void send_ping(struct dqn_link *link)
{
  if (may_lead_to_voter(link)) write_ping(link);
}

/* Pings must not pile up for a follower that reads nothing. */
static bool is_congested(const struct dqn_link *link)
{
  return !link->is_answered &&
         uv_stream_get_write_queue_size(link->handle) > 0;
}

static void on_renew_timer(uv_timer_t *timer)
{
  struct dqn_link *link = (struct dqn_link *)timer;
  const struct dqn_lease *lease = link->node->lease;
  if (!lease->is_following && !is_congested(link) &&
      dqn_boot_time_us() - lease->used_at_us < UNUSED_MS * US_PER_MS)
    send_ping(link);
}

static void ping_for_waiters(struct dqn_lease *lease)
{
  if (!lease->waiters || lease->answered > lease->wanted_after) return;
  int64_t now = dqn_boot_time_us();
  for (struct dqn_link *link = lease->links; link; link = link->next) {
    int64_t age_ms = (now - link->last_ping) / US_PER_MS;
    bool is_due = link->last_ping > lease->wanted_after
                      ? age_ms >= RESEND_MS
                      : link->is_answered || age_ms >= OVERLAP_MS;
    if (is_due && !is_congested(link)) send_ping(link);
  }
}

bool dqn_lease_on_answer(struct dqn_node *node, uint64_t id,
                         const struct dqn_raft_message *answer)
{
  struct dqn_lease *lease = node->lease;
  struct dqn_voter *voter = find_voter(lease, id);
  DQN_ASSERT_LOOP_THREAD(node);
  lease->is_following |= answer->term > lease->term;
  if (answer->term != lease->term || answer->ping > lease->last_ping)
    return answer->term > lease->term;
  for (struct dqn_link *link = lease->links; link; link = link->next) {
    if (link->last_ping != answer->ping) continue;
    link->id = id;
    link->is_answered = true;
  }
  if (voter && answer->ping > voter->answered) {
    voter->answered = answer->ping;
    if (answer->ping > lease->revoked)
      voter->granted = answer->ping + answer->lease_ms * US_PER_MS;
    note_round_trip(lease, answer->ping);
    count_answers(lease);
  }
  ping_for_waiters(lease);
  return false;
}

/* ---- statements ---- */

/* Another node that is the sole voter can lead without any vote being held. */
bool dqn_lease_is_valid(struct dqn_node *node)
{
  struct dqn_lease *lease = node->lease;
  DQN_ASSERT_LOOP_THREAD(node);
  if (!lease || lease->granted == ALWAYS) return true;
  lease->used_at_us = dqn_boot_time_us();
  return lease->n_voters > 1 && lease->used_at_us < lease->granted;
}

int64_t dqn_lease_last_ping(const struct dqn_node *node)
{
  return node->lease ? node->lease->last_ping : 0;
}

bool dqn_lease_is_confirmed(const struct dqn_node *node, int64_t after)
{
  return !node->lease || node->lease->answered > after;
}

/* A leader that becomes the sole voter sends no message that would show it, so
 * the members are refreshed if the wait takes long. */
void dqn_lease_wait(struct dqn_node *node, struct dqn_waiter *waiter)
{
  struct dqn_lease *lease = node->lease;
  DQN_ASSERT_LOOP_THREAD(node);
  if (waiter->link) {
    dqn_lease_refresh(node);
  } else {
    waiter->next = lease->waiters;
    waiter->link = &lease->waiters;
    if (waiter->next) waiter->next->link = &waiter->next;
    lease->waiters = waiter;
  }
  if (waiter->after > lease->wanted_after) lease->wanted_after = waiter->after;
  ping_for_waiters(lease);
}

void dqn_lease_stop_waiting(struct dqn_waiter *waiter)
{
  *waiter->link = waiter->next;
  if (waiter->next) waiter->next->link = waiter->link;
  waiter->link = NULL;
}

/* ---- raft's messages and connections ---- */

static struct dqn_link **find_link(struct dqn_lease *lease, const void *handle)
{
  struct dqn_link **place = &lease->links;
  while (*place && (*place)->handle != handle) place = &(*place)->next;
  return place;
}

static void note_link(struct dqn_node *node, uv_stream_t *handle)
{
  struct dqn_link **place = find_link(node->lease, handle);
  if (!*place && (*place = malloc(sizeof **place))) {
    **place = (struct dqn_link){.node = node, .handle = handle};
    uv_timer_init(handle->loop, &(*place)->timer);
  }
  if (*place) (*place)->used_at_ms = uv_now(handle->loop);
}

/* A change of the voters takes effect only after it has been sent. */
void dqn_lease_on_send(struct dqn_node *node, uv_stream_t *handle,
                       const struct dqn_raft_message *message)
{
  struct dqn_lease *lease = node->lease;
  if (!lease || message->term < lease->term) return;
  if (message->type == DQN_TIMEOUT_NOW) dqn_lease_release(node);
  if (message->type != DQN_APPEND_ENTRIES) return;
  note_link(node, handle);
  lease->is_following = false;
  if (message->term > lease->term) {
    lease->term = message->term;
    lease->transfer_ends_at = 0;
    lease->n_voters = 0;
  } else if (!message->changes_members) {
    return;
  }
  for (struct dqn_link *link = lease->links; link; link = link->next)
    link->id = 0;
  lease->knows_voters = false;
  count_answers(lease);
  dqn_lease_refresh(node);
}

void dqn_lease_on_close(struct dqn_node *node, const uv_handle_t *handle)
{
  if (!node || !node->lease) return;
  struct dqn_link **place = find_link(node->lease, handle), *link = *place;
  if (!link) return;
  *place = link->next;
  uv_close((uv_handle_t *)&link->timer, (uv_close_cb)free);
  dqn_lease_revoke(node);
}

void dqn_lease_revoke(struct dqn_node *node)
{
  struct dqn_lease *lease = node->lease;
  lease->revoked = lease->last_ping;
  for (size_t i = 0; i < lease->n_voters; i++) {
    if (lease->voters[i].id != node->id) lease->voters[i].granted = 0;
  }
  count_answers(lease);
}

/* A transfer times out at the first tick after an election timeout. */
void dqn_lease_release(struct dqn_node *node)
{
  struct dqn_lease *lease = node->lease;
  lease->transfer_ends_at =
      dqn_now() + node->limits.election_timeout_ms * 3 / 2;
  dqn_lease_revoke(node);
  for (struct dqn_link *link = lease->links; link; link = link->next)
    send_ping(link);
}

void dqn_lease_ping_member(struct dqn_node *node, uint64_t id, int64_t after)
{
  struct dqn_lease *lease = node->lease;
  int64_t overdue = dqn_boot_time_us() - RESEND_MS * US_PER_MS;
  for (struct dqn_link *link = lease->links; link; link = link->next) {
    if ((!link->id || link->id == id) && !is_congested(link) &&
        (link->last_ping <= after || link->last_ping < overdue))
      write_ping(link);
  }
}

/* ---- the leader and the members ---- */

/* During a transfer a leader names nobody, but still answers queries. */
void dqn_lease_note_leader(struct dqn_node *node, uint64_t id)
{
  struct dqn_lease *lease = node->lease;
  if (lease && (id != 0 || !is_transferring(lease)))
    lease->is_following = id != node->id;
}

void dqn_lease_note_voters(struct dqn_node *node, const uint64_t *ids,
                           size_t n)
{
  struct dqn_lease *lease = node->lease;
  struct dqn_voter voters[DQN_MAX_MEMBERS];
  DQN_ASSERT_LOOP_THREAD(node);
  if (!lease) return;
  for (size_t i = 0; i < n; i++) {
    const struct dqn_voter *known = find_voter(lease, ids[i]);
    int64_t ping = ids[i] == node->id ? ALWAYS : 0;
    voters[i] = known ? *known : (struct dqn_voter){ids[i], ping, ping};
  }
  memcpy(lease->voters, voters, n * sizeof *voters);
  lease->n_voters = n;
  lease->knows_voters = true;
  count_answers(lease);
}

bool dqn_lease_needs_members(const struct dqn_node *node)
{
  return node->lease && !node->lease->knows_voters;
}

bool dqn_lease_is_other_voter(const struct dqn_node *node, uint64_t id)
{
  if (!node->lease || id == node->id) return false;
  return id ? find_voter(node->lease, id) != NULL : node->lease->n_voters > 1;
}

void dqn_lease_refresh(struct dqn_node *node)
{
  if (node->lease) dqn_set_flag(&node->lease->needs_refresh, true);
}

bool dqn_lease_has_stepped_down(const struct dqn_node *node)
{
  return node->lease && node->lease->is_following;
}
