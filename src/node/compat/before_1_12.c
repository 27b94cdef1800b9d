/* Workarounds for libdqlite before 1.12, which Debian 12 has. They run in the
 * node's only thread. Each names its entry in
 * docs/internals/server-hazards.md. */
#include <stdbool.h>

#include "node/state.h"

#define MALFORMED_REQUEST 1005 /* DQLITE_PARSE */
#define WIDE_SCHEMA 1 /* of a request with more than 255 parameters */

/* Hazard: "More than 255 parameters" */
static int refuse_many_parameters(struct dqn_client *client,
                                  const struct dqc_frame *request)
{
  if (request->schema != WIDE_SCHEMA || request->type == DQC_REQUEST_PREPARE)
    return 0;
  return dqn_refuse(
      client, MALFORMED_REQUEST,
      "more than 255 parameters require libdqlite 1.12 or later");
}

/* Hazard: "compiles a statement before it has applied its log"
 *
 * So a new leader misses tables that exist. It tells clients that there is no
 * leader until it has applied the entries that it had at its election, which
 * takes one round trip to a follower. A client that gets through earlier is told
 * "not leader" instead of such an error. */

#define RAFT_LEADER 3
#define MAX_CATCH_UP_MS 1000 /* in case no follower responds */

typedef unsigned long long raft_number; /* an index, or the id of a node */

static int (*raft_state)(void *raft);
static void (*raft_leader)(void *raft, raft_number *id, const char **address);
static raft_number (*raft_last_index)(void *raft);
static raft_number (*raft_last_applied)(void *raft);

static __thread struct {
  int64_t time; /* 0 unless this node leads */
  raft_number last_index;
  void *raft;
} election;

/* libdqlite calls this in each iteration of its loop. */
static int note_state(void *raft)
{
  int state = raft_state(raft);
  if (!dqn_loop_node) return state;
  if (state != RAFT_LEADER) {
    election.time = 0;
  } else if (!election.time) {
    election.time = dqn_now();
    election.raft = raft;
    election.last_index = raft_last_index(raft);
  }
  return state;
}

static bool is_catching_up(void)
{
  return election.time &&
         raft_last_applied(election.raft) < election.last_index;
}

static void hide_stale_error(struct dqn_client *client, uint64_t code,
                             const char *message)
{
  (void)message;
  if (code == SQLITE_ERROR && client->db && is_catching_up())
    dqn_refuse(client, DQN_NOT_LEADER,
               "the new leader has not applied its log yet");
}

static void report_leader(void *raft, raft_number *id, const char **address)
{
  raft_leader(raft, id, address);
  if (!dqn_loop_node || note_state(raft) != RAFT_LEADER) return;
  if (!is_catching_up()) return;
  if (dqn_now() > election.time + MAX_CATCH_UP_MS) return;
  *id = 0;
  *address = NULL;
}

static int install(const void *library)
{
  static const struct dqn_hook hooks[] = {
      DQN_HOOK(raft_state, note_state),
      DQN_HOOK(raft_leader, report_leader),
      {NULL, NULL},
  };
  raft_state = dqn_find_import(library, "raft_state");
  raft_leader = dqn_find_import(library, "raft_leader");
  raft_last_index = dqn_find_import(library, "raft_last_index");
  raft_last_applied = dqn_find_import(library, "raft_last_applied");
  if (!raft_state || !raft_leader || !raft_last_index || !raft_last_applied)
    return 0;
  return dqn_install_hooks(library, hooks);
}

const struct dqn_compat dqn_before_1_12 = {
    .install = install,
    .lacks_ipv6 = true, /* Hazard: "supports only IPv4" */
    .on_request = refuse_many_parameters,
    .on_failure = hide_stale_error,
};
