/* Polls for the memory of another member, without a thread or a network. */
#define _GNU_SOURCE

#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "core/extensions.h"
#include "node/os/memory.h"
#include "node/raft/member_memory.h"
#include "support/check.h"

#define OWN_BYTES 900000000
#define OTHER_BYTES 200000000
#define SAVED "lua-dqlite.memory"

static struct dqn_member_memory memory;
static struct dqn_node node = {
    .id = 1, .dir = ".", .memory = &memory, .limits.memory_bytes = -1};
static struct dqn_node_status response;
static int64_t measured_bytes;

int64_t dqn_memory_limit(void)
{
  return measured_bytes;
}

int dqn_ticker_start(struct dqn_ticker *ticker, void *(*run)(void *),
                     void *data)
{
  (void)ticker;
  run(data);
  return 0;
}

bool dqn_ticker_wait(struct dqn_ticker *ticker, unsigned ms)
{
  (void)ticker, (void)ms;
  return false;
}

void dqn_ticker_stop(struct dqn_ticker *ticker)
{
  (void)ticker;
}

void dqn_copy_address(const struct dqc_server *member,
                      char address[DQN_ADDRESS_SIZE])
{
  strcpy(address, member->id == node.id ? "own" : "other");
}

bool dqn_query_own_status(const struct dqn_node *any,
                          struct dqn_node_status *status)
{
  *status = (struct dqn_node_status){.id = any->id,
                                     .members = {2, {{.id = 1}, {.id = 2}}}};
  return true;
}

bool dqn_query_status(const struct dqn_node *any, const char *address,
                      struct dqn_node_status *status)
{
  (void)any, (void)address;
  *status = response;
  return true;
}

bool dqn_may_be_member(const struct dqn_node *any, uint64_t id,
                       const struct dqn_node_status *status)
{
  (void)any;
  return !status->id || status->id == id;
}

static void begin(void)
{
  unlink(SAVED);
  measured_bytes = OWN_BYTES;
  response.id = 2;
  response.memory = DQC_MEMORY_REPORTED | OTHER_BYTES;
  dqn_member_memory_load(&node);
}

static void poll_once(void)
{
  CHECK_EQ(dqn_member_memory_start(&node), 0);
}

static void ignores_a_stranger_at_the_address_of_a_member(void)
{
  begin();
  response.id = 3;
  poll_once();
  CHECK_EQ(memory.least, OWN_BYTES);
}

static void keeps_its_own_size_if_it_cannot_measure_it(void)
{
  begin();
  measured_bytes = -1;
  poll_once();
  CHECK_EQ(dqn_memory_report(&node), DQC_MEMORY_REPORTED | OWN_BYTES);
}

static void saves_again_after_an_error_and_despite_a_leftover_file(void)
{
  begin();
  CHECK_EQ(mkdir(SAVED, 0700), 0); /* the new file cannot be renamed */
  poll_once();
  CHECK_EQ(rmdir(SAVED), 0);
  poll_once();
  dqn_member_memory_load(&node);
  CHECK_EQ(memory.least, OTHER_BYTES);
}

static void is_not_binding_before_it_knows_the_members(void)
{
  begin();
  dqn_note_data_size(&node, 0);
  CHECK(!memory.is_binding);
}

static void becomes_binding_despite_an_unguarded_member(void)
{
  begin();
  response.id = response.memory = 0;
  poll_once();
  dqn_note_data_size(&node, 0);
  CHECK(memory.is_binding);
}

int main(void)
{
  char dir[] = "/tmp/dqlite-memory-XXXXXX";
  if (!mkdtemp(dir) || chdir(dir)) check_fatal("no directory");
  TEST(ignores_a_stranger_at_the_address_of_a_member());
  TEST(keeps_its_own_size_if_it_cannot_measure_it());
  TEST(saves_again_after_an_error_and_despite_a_leftover_file());
  TEST(is_not_binding_before_it_knows_the_members());
  TEST(becomes_binding_despite_an_unguarded_member());
  unlink(SAVED);
  CHECK_EQ(rmdir(dir), 0);
  return check_done();
}
