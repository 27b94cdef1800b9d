/* Lets databases take turns to commit (turns.h). Runs in the loop thread. */
#include "node/server/turns.h"

#include "node/os/memory_model.h"
#include "node/sql/budget.h"
#include "node/sql/quota.h"

constexpr int64_t COMMIT_COPIES = 4;

/* A statement that runs longer than this no longer keeps others waiting. */
constexpr int64_t SLOW_STATEMENT_MS = 1000;

/* The size of a write is known only once it commits. */
static int64_t bytes_of(const struct dqn_turn *turn, int64_t now)
{
  const struct dqn_client *client = turn->client;
  if (client && dqn_load(&client->request.commit_began_ns))
    return COMMIT_COPIES * DQN_PAGE_BYTES * dqn_load(&client->wal.frames);
  return now < turn->asked_at + SLOW_STATEMENT_MS ? DQN_UNCOUNTED_BYTES : 0;
}

static bool has_room(const struct dqn_turn *turn, const struct dqn_node *node)
{
  if (!turn->older) return true;
  int64_t room = dqn_max_burst(dqn_free_bytes(node));
  for (const struct dqn_turn *each = turn->older; each && room > 0;
       each = each->older)
    room -= bytes_of(each, turn->asked_at);
  return room > 0;
}

bool dqn_take_turn(struct dqn_turn *turn, const struct dqn_client *client)
{
  struct dqn_node *node = client->node;
  if (!turn->link) {
    *turn = (struct dqn_turn){.older = node->turns, .link = &node->turns};
    if (turn->older) turn->older->link = &turn->older;
    node->turns = turn;
  }
  turn->asked_at = dqn_coarse_now();
  turn->client = has_room(turn, node) ? client : nullptr;
  return turn->client != nullptr;
}

void dqn_end_turn(struct dqn_turn *turn)
{
  if (!turn->link) return;
  *turn->link = turn->older;
  if (turn->older) turn->older->link = turn->link;
  *turn = (struct dqn_turn){};
}
