/* Turns for copies of the data, in virtual time. */
#define _GNU_SOURCE

#include <sys/socket.h>
#include <unistd.h>

#include "node/os/log.h"
#include "node/raft/copies.h"
#include "node/raft/member_memory.h"
#include "support/check.h"

#define DATA_BYTES (1000 * DQN_PAGE_BYTES)
#define ELECTION_MS 3000

static struct dqn_node node;
static uv_stream_t handle;
static struct dqn_stream stream;
static struct dqn_copy copy;
static int64_t now;

int64_t dqn_now(void)
{
  return now;
}

static void set_spare(int64_t bytes)
{
  static struct dqn_member_memory memory;
  memory.own = 95000000 + 2 * DATA_BYTES + bytes;
  node.memory = &memory;
}

void dqn_stream_abort(struct dqn_stream *any)
{
  CHECK(!any->is_aborted);
  any->is_aborted = 1;
}

void dqn_peer_address(int fd, char address[DQN_ADDRESS_SIZE])
{
  (void)fd;
  *address = '\0';
}

void dqn_log(const struct dqn_event *event, const char *format, ...)
{
  (void)event;
  (void)format;
}

static void begin(void)
{
  node = (struct dqn_node){.usage.pages = DATA_BYTES / DQN_PAGE_BYTES,
                           .limits.election_timeout_ms = ELECTION_MS};
  handle.write_queue_size = DATA_BYTES;
  stream = (struct dqn_stream){
      .handle = &handle, .fd = -1, .plaintext.len = DATA_BYTES};
  copy.stream = NULL;
  set_spare(0);
  now += 100000;
  dqn_copy_begin(&node, &copy, &stream);
}

static bool is_closed_for_dump_after(int64_t ms)
{
  now += ms;
  CHECK(!dqn_admit_dump(&node));
  return stream.is_aborted;
}

static void admits_as_many_as_fit(void)
{
  begin();
  set_spare(2 * DATA_BYTES);
  CHECK(dqn_admit_dump(&node));
  dqn_count_copy(&node, 1);
  CHECK(!dqn_admit_dump(&node));
  dqn_count_copy(&node, -1);
  CHECK(!dqn_admit_snapshot(&node, DATA_BYTES + 1));
}

static void closes_a_copy_once_it_makes_no_progress(void)
{
  begin();
  CHECK(!is_closed_for_dump_after(4999));
  handle.write_queue_size--;
  CHECK(!is_closed_for_dump_after(60000));
  stream.plaintext.len--; /* with TLS */
  CHECK(!is_closed_for_dump_after(60000));
  stream.n_reads++;
  CHECK(!is_closed_for_dump_after(60000));
  CHECK(!is_closed_for_dump_after(4999));
  CHECK(is_closed_for_dump_after(1));
  CHECK(is_closed_for_dump_after(1));
}

static void sees_progress_in_the_buffer_of_the_socket(void)
{
  int ends[2];
  char byte = 0;
  begin();
  CHECK_EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
  stream.fd = ends[0];
  CHECK_EQ(write(ends[0], &byte, 1), 1);
  CHECK(!is_closed_for_dump_after(1));
  CHECK_EQ(read(ends[1], &byte, 1), 1);
  CHECK(!is_closed_for_dump_after(60000));
  close(ends[0]);
  close(ends[1]);
}

static void keeps_the_turn_of_a_snapshot(bool asks_again)
{
  begin();
  CHECK(!dqn_admit_snapshot(&node, 0));
  dqn_copy_end(&node, &copy);
  now += ELECTION_MS - 1;
  CHECK(!dqn_admit_dump(&node));
  if (asks_again)
    CHECK(dqn_admit_snapshot(&node, 0));
  else
    now++;
  CHECK(dqn_admit_dump(&node));
}

static void lets_a_slow_copy_delay_a_snapshot_for_20_seconds(void)
{
  begin();
  now += 60000;
  for (int seconds = 0; seconds <= 20; seconds++, now += 1000) {
    CHECK(!stream.is_aborted);
    handle.write_queue_size--;
    CHECK(!dqn_admit_snapshot(&node, 0));
  }
  CHECK(stream.is_aborted);
}

static void leaves_a_slow_copy_alone_if_snapshots_fit_beside_it(void)
{
  begin();
  set_spare(2 * DATA_BYTES);
  CHECK(dqn_admit_snapshot(&node, 0));
  now += 60000;
  CHECK(dqn_admit_snapshot(&node, 0));
  CHECK(!stream.is_aborted);
}

int main(void)
{
  TEST(admits_as_many_as_fit());
  TEST(closes_a_copy_once_it_makes_no_progress());
  TEST(sees_progress_in_the_buffer_of_the_socket());
  TEST(keeps_the_turn_of_a_snapshot(true));
  TEST(keeps_the_turn_of_a_snapshot(false));
  TEST(lets_a_slow_copy_delay_a_snapshot_for_20_seconds());
  TEST(leaves_a_slow_copy_alone_if_snapshots_fit_beside_it());
  return check_done();
}
