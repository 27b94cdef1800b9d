/* Raft's copies of large messages, with a stub in place of the connection */
#define _GNU_SOURCE

#include <stdbool.h>
#include <string.h>

#include "core/le.h"
#include "node/raft/copies.h"
#include "node/raft/large_messages.h"
#include "node/raft/member_memory.h"
#include "node/raft/message.h"
#include "node/raft/reconnect.h"
#include "node/state.h"
#include "support/check.h"

#define LARGE 1000000
#define MAX_WRITES 16

static struct dqn_node node;
static uv_stream_t peers[2];
static uv_write_t requests[MAX_WRITES];
static uv_write_cb callbacks[MAX_WRITES];
static int n_started, n_finished, n_reported;
static size_t last_size;
static const uv_buf_t *last_bufs; /* a reconnect reads them only later */

static uint64_t spare_memory = UINT64_MAX;

uint64_t dqn_least_spare_memory(const struct dqn_node *any, uint64_t bytes)
{
  (void)any;
  (void)bytes;
  return spare_memory;
}

void dqn_count_copy(struct dqn_node *owner, int change)
{
  owner->copies.count += change;
}

int dqn_outgoing_write(uv_write_t *request, uv_stream_t *handle,
                       const uv_buf_t bufs[], unsigned n, uv_write_cb written)
{
  (void)handle;
  callbacks[request - requests] = written;
  last_bufs = bufs;
  for (last_size = 0; n > 0; n--) last_size += bufs[n - 1].len;
  return 0;
}

static void on_written(uv_write_t *request, int status)
{
  CHECK(request == &requests[n_reported++] && status == 0);
}

static void finish_all(void)
{
  for (; n_finished < n_started; n_finished++)
    callbacks[n_finished](&requests[n_finished], 0);
  CHECK_EQ(n_reported, n_started);
  CHECK(!node.large_writes);
  CHECK_EQ(node.copies.count, 0);
  n_started = n_finished = n_reported = 0;
}

/* Returns true if the message was sent. Nothing reads the payload. */
static bool send_words(int peer, const uint64_t words[9], size_t payload_size)
{
  uint8_t header[9 * 8];
  for (int i = 0; i < 9; i++) dqc_store64(header + 8 * i, words[i]);
  uv_buf_t bufs[] = {{(char *)header, sizeof header}, {NULL, payload_size}};
  CHECK_EQ(dqn_write_unless_duplicate(&requests[n_started++], &peers[peer],
                                      bufs, 2, on_written),
           0);
  return last_size > 0;
}

static bool send_entry(int peer, uint64_t term, uint64_t previous,
                       uint64_t size)
{
  uint64_t words[] = {DQN_APPEND_ENTRIES, 56, term, previous, term, 0, 1, term,
                      size << 32 | 1};
  return send_words(peer, words, (size_t)size);
}

static bool send_snapshot(int peer, uint64_t index)
{
  uint64_t words[] = {DQN_INSTALL_SNAPSHOT, 56, 1, index, 1, 1, 8, 0, LARGE};
  return send_words(peer, words, LARGE);
}

static void drops_entries_only_while_the_same_are_pending(void)
{
  CHECK(send_entry(0, 1, 10, LARGE));
  CHECK(!send_entry(0, 1, 10, 2 * LARGE));
  CHECK(send_entry(0, 1, 11, LARGE));
  CHECK(send_entry(0, 2, 10, LARGE));
  CHECK(send_entry(1, 1, 10, LARGE));
  CHECK(send_entry(0, 1, 10, 4096));
  finish_all();
  CHECK(send_entry(0, 1, 10, LARGE));
  finish_all();
}

static void sends_one_snapshot_at_a_time(void)
{
  CHECK(send_entry(0, 1, 0, LARGE));
  CHECK(send_snapshot(0, 100));
  CHECK(!send_snapshot(0, 200));
  CHECK(send_snapshot(1, 200));
  CHECK_EQ(node.copies.count, 2);
  finish_all();
  CHECK(send_snapshot(0, 200));
  finish_all();
}

/* Sends entries 11 to 13, of which all are committed. Returns what the peer
 * gets. */
static struct dqn_raft_message send_three(size_t size, uint64_t *commit_index)
{
  uint64_t entry = (uint64_t)size << 32 | 1;
  uint64_t words[] = {
      DQN_APPEND_ENTRIES, 88, 1, 10, 1, 13, 3, 1, entry, 1, entry, 1, entry};
  uint8_t header[sizeof words];
  struct dqn_raft_message message;
  for (int i = 0; i < 13; i++) dqc_store64(header + 8 * i, words[i]);
  uv_buf_t bufs[] = {{(char *)header, sizeof header},
                     {NULL, size},
                     {NULL, size},
                     {NULL, size}};
  CHECK_EQ(dqn_write_unless_duplicate(&requests[n_started++], peers, bufs, 4,
                                      on_written),
           0);
  CHECK(last_bufs->base == (char *)header);
  finish_all();
  CHECK_EQ(dqn_raft_parse((struct dqc_bytes){header, sizeof header}, &message),
           DQN_PARSED);
  CHECK_EQ(last_size, message.header_size + message.payload_size);
  *commit_index = dqc_load64(header + 5 * 8);
  return message;
}

static void leaves_out_the_entries_that_a_peer_would_refuse(void)
{
  uint64_t commit_index;
  CHECK_EQ(send_three(100 << 20, &commit_index).last.index, 13);
  CHECK_EQ(commit_index, 13);
  CHECK_EQ(send_three(250 << 20, &commit_index).last.index, 12);
  CHECK_EQ(commit_index, 12);
  CHECK_EQ(send_three(600 << 20, &commit_index).last.index, 11);
  CHECK_EQ(commit_index, 11);
}

static void sends_fewer_entries_when_memory_is_short(void)
{
  uint64_t commit_index;
  spare_memory = 200 << 20;
  CHECK_EQ(send_three(20 << 20, &commit_index).last.index, 12);
  spare_memory = 0;
  CHECK_EQ(send_three(6 << 20, &commit_index).last.index, 12);
}

int main(void)
{
  dqn_loop_node = &node;
  TEST(drops_entries_only_while_the_same_are_pending());
  TEST(sends_one_snapshot_at_a_time());
  TEST(leaves_out_the_entries_that_a_peer_would_refuse());
  TEST(sends_fewer_entries_when_memory_is_short());
  return check_done();
}
