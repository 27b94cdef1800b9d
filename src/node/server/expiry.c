/* Ends connections whose certificates have expired (expiry.h). As in a drain,
 * requests first fail with DQN_NOT_LEADER, so that every driver knows that they
 * have not run, and reconnects. Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/expiry.h"

#include <stdlib.h>

#include "node/server/send.h"

#define POLL_MS 500 /* after the certificate has expired */
#define MAX_WAIT_MS 60000 /* since the clock may be adjusted */

/* Links between nodes are exempt: Raft and the nodes' checks of each other
 * have all rights, and open no database. */
int dqn_expiry_applies(const struct dqn_connection *connection)
{
  const struct dqn_client *client = connection->client;
  return connection->has_expired && (client->rights || client->database);
}

/* No other thread uses the database while libdqlite is reading. */
static int is_between_transactions(const struct dqn_connection *connection)
{
  sqlite3 *db = connection->client->db;
  return dqn_is_between_requests(connection) &&
         (!db || sqlite3_get_autocommit(db));
}

static void on_timer(uv_timer_t *timer)
{
  struct dqn_connection *connection = timer->data;
  int64_t left_ms = connection->expires_ms - dqn_wall_clock();
  int64_t wait_ms = left_ms < MAX_WAIT_MS ? left_ms : MAX_WAIT_MS;
  uv_timer_start(timer, on_timer, left_ms > 0 ? (uint64_t)wait_ms : POLL_MS,
                 0);
  connection->has_expired = left_ms <= 0;
  if (!dqn_expiry_applies(connection)) return;
  if (!connection->is_expiry_logged) {
    connection->is_expiry_logged = 1;
    dqn_activity_warn(
        &connection->activity, "refused",
        DQN_EXPIRED ", so its connection ends after the current transaction");
  } else if (is_between_transactions(connection)) {
    dqn_disconnect(connection, DQN_EXPIRED);
  }
}

void dqn_expiry_start(struct dqn_connection *connection, int64_t expires)
{
  uv_timer_t *timer = connection->expiry_timer = malloc(sizeof *timer);
  if (!timer) {
    dqn_stream_abort(&connection->stream);
    return;
  }
  connection->expires_ms = expires * 1000;
  uv_timer_init(connection->stream.handle->loop, timer);
  timer->data = connection;
  uv_timer_start(timer, on_timer, 0, 0);
}

static void free_timer(uv_handle_t *timer)
{
  free(timer);
}

void dqn_expiry_stop(struct dqn_connection *connection)
{
  if (connection->expiry_timer)
    uv_close((uv_handle_t *)connection->expiry_timer, free_timer);
}
