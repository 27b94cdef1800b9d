/* Holds requests until the next commit (notify.h). Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/notify.h"

#include <stdlib.h>

#include "core/extensions.h"
#include "node/io/stream.h"
#include "node/raft/lease.h"
#include "node/sql/catalog.h"

/* A request that is being held */
struct dqn_listener {
  uv_timer_t timer; /* comes first */
  struct dqn_listener *next, **link; /* in the list of its database */
  struct dqn_client *client;
};

static bool can_answer(const struct dqn_client *client, uint64_t id)
{
  return id >> DQC_AWAIT_TAG_SHIFT == DQC_AWAIT_COMMIT && client->db &&
         client->database && !dqn_lease_has_stepped_down(client->node);
}

uint64_t dqn_answer_await(const struct dqn_client *client, uint64_t id)
{
  if (!can_answer(client, id)) return 0;
  return DQC_AWAIT_COMMIT << DQC_AWAIT_TAG_SHIFT |
         (client->database->commits & DQC_AWAIT_COUNT_MASK);
}

void dqn_stop_listening(struct dqn_client *client)
{
  struct dqn_listener *listener = client->listener;
  if (!listener) return;
  *listener->link = listener->next;
  if (listener->next) listener->next->link = listener->link;
  client->listener = NULL;
  uv_close((uv_handle_t *)&listener->timer, (uv_close_cb)free);
}

static void on_timer(uv_timer_t *timer)
{
  struct dqn_client *client = ((struct dqn_listener *)timer)->client;
  dqn_stop_listening(client);
  dqn_stream_unpause(client->stream);
}

bool dqn_hold_until_commit(struct dqn_client *client, uint64_t id)
{
  struct dqn_stream *stream = client->stream;
  uint64_t now = uv_now(stream->handle->loop);
  uint64_t end =
      stream->input.since_ms + (id >> DQC_AWAIT_MS_SHIFT & DQC_AWAIT_MS_MASK);
  dqn_stop_listening(client);
  if (!can_answer(client, id) || now >= end ||
      ((client->database->commits ^ id) & DQC_AWAIT_COUNT_MASK) != 0)
    return false;
  struct dqn_listener **list = &client->database->listeners;
  struct dqn_listener *listener = malloc(sizeof *listener);
  if (!listener) return false;
  *listener =
      (struct dqn_listener){.next = *list, .link = list, .client = client};
  if (*list) (*list)->link = &listener->next;
  *list = client->listener = listener;
  uv_timer_init(stream->handle->loop, &listener->timer);
  uv_timer_start(&listener->timer, on_timer, end - now, 0);
  dqn_stream_pause(stream);
  return true;
}

/* The requests resume in their own callbacks, outside libdqlite's. */
void dqn_notify_listeners(const struct dqn_client *client)
{
  if (!client->database) return;
  client->database->commits++;
  for (struct dqn_listener *listener = client->database->listeners; listener;
       listener = listener->next)
    uv_timer_start(&listener->timer, on_timer, 0, 0);
}
