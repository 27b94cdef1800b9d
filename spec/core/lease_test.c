/* How long a leader relies on its lease, in virtual time. */
#define _GNU_SOURCE

#include "node/raft/lease.h"
#include "node/raft/reconnect.h"
#include "support/check.h"

enum { LEADER = 1, FOLLOWER, THIRD, TERM = 5 };

static const int64_t US_PER_MS = 1000;

static int64_t now_us = 1000000;
static struct dqn_lease lease;
static struct dqn_node node;
static uv_tcp_t to_follower;
static struct dqn_raft_message last_ping;

int64_t dqn_boot_time_us(void)
{
  return now_us;
}

int64_t dqn_now(void)
{
  return now_us / US_PER_MS;
}

int dqn_outgoing_write(uv_write_t *request, uv_stream_t *handle,
                       const uv_buf_t bufs[], unsigned n, uv_write_cb written)
{
  struct dqc_bytes bytes = {(const uint8_t *)bufs->base, bufs->len};
  CHECK(handle == (uv_stream_t *)&to_follower && n == 1);
  CHECK_EQ(dqn_raft_parse(bytes, &last_ping), DQN_PARSED);
  written(request, 0);
  return 0;
}

static void wait_ms(int ms)
{
  now_us += ms * US_PER_MS;
}

static void begin(void)
{
  const struct dqn_raft_message heartbeat = {.type = DQN_APPEND_ENTRIES,
                                             .term = TERM};
  lease = (struct dqn_lease){0};
  node = (struct dqn_node){.id = LEADER, .lease = &lease};
  to_follower.loop = uv_default_loop();
  dqn_lease_on_send(&node, (uv_stream_t *)&to_follower, &heartbeat);
  dqn_lease_note_voters(&node, (uint64_t[]){LEADER, FOLLOWER, THIRD}, 3);
}

static void end(void)
{
  dqn_lease_on_close(&node, (uv_handle_t *)&to_follower);
  uv_run(uv_default_loop(), UV_RUN_DEFAULT);
}

static struct dqn_raft_message send_ping(void)
{
  dqn_lease_ping_member(&node, FOLLOWER, dqn_lease_last_ping(&node));
  return last_ping;
}

static void answer(struct dqn_raft_message ping)
{
  ping.term = TERM;
  CHECK(!dqn_lease_on_answer(&node, FOLLOWER, &ping));
}

static void check_ends_in(int ms)
{
  wait_ms(ms - 1);
  CHECK(dqn_lease_is_valid(&node));
  wait_ms(1);
  CHECK(!dqn_lease_is_valid(&node));
}

/* A lease depends on its own ping, and not on the one that comes next. */
static void a_slow_answer_lengthens_later_leases(int round_trip_ms,
                                                 int lease_ms)
{
  begin();
  struct dqn_raft_message ping = send_ping();
  CHECK_EQ(ping.lease_ms, 100);
  wait_ms(round_trip_ms);
  answer(ping);
  ping = send_ping();
  CHECK_EQ(ping.lease_ms, lease_ms);
  CHECK_EQ(dqn_lease_is_valid(&node), round_trip_ms < 100);
  answer(ping);
  CHECK_EQ(send_ping().lease_ms, lease_ms);
  check_ends_in(lease_ms);
  wait_ms(10000);
  CHECK_EQ(send_ping().lease_ms, 100);
  end();
}

static void a_late_answer_extends_nothing(void)
{
  begin();
  struct dqn_raft_message ping = send_ping();
  wait_ms(30);
  answer(ping);
  check_ends_in(70);
  end();
}

static void only_a_later_ping_renews_a_revoked_lease(void)
{
  begin();
  answer(send_ping());
  wait_ms(1);
  struct dqn_raft_message earlier = send_ping();
  dqn_lease_revoke(&node);
  CHECK(!dqn_lease_is_valid(&node));
  answer(earlier);
  CHECK(!dqn_lease_is_valid(&node));
  wait_ms(1);
  answer(send_ping());
  check_ends_in(100);
  end();
}

static void a_sole_voter_needs_no_lease_and_grants_none(uint64_t voter)
{
  begin();
  answer(send_ping());
  dqn_lease_note_voters(&node, &voter, 1);
  CHECK_EQ(dqn_lease_is_valid(&node), voter == LEADER);
  dqn_lease_revoke(&node);
  CHECK_EQ(dqn_lease_is_valid(&node), voter == LEADER);
  end();
}

int main(void)
{
  TEST(a_slow_answer_lengthens_later_leases(1, 101));
  TEST(a_slow_answer_lengthens_later_leases(120, 220));
  TEST(a_slow_answer_lengthens_later_leases(60000, 250));
  TEST(a_late_answer_extends_nothing());
  TEST(only_a_later_ping_renews_a_revoked_lease());
  TEST(a_sole_voter_needs_no_lease_and_grants_none(LEADER));
  TEST(a_sole_voter_needs_no_lease_and_grants_none(FOLLOWER));
  return check_done();
}
