/* Ends connections whose certificates have expired (expiry.h). As in a drain,
 * requests first fail with DQN_NOT_LEADER, so that every driver knows that they
 * have not run, and reconnects. Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/expiry.h"

#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "node/os/log.h"
#include "node/server/send.h"

#define POLL_MS 500 /* after the certificate has expired */
#define MAX_WAIT_MS 60000 /* since the clock may be adjusted */
#define WARNING_MS (INT64_C(30) * 24 * 3600 * 1000) /* as in config/tls.lua */

/* Links between nodes are exempt: Raft and the nodes' checks of each other
 * have all rights, and open no database. */
static bool is_client(const struct dqn_connection *connection)
{
  return connection->client->rights || connection->client->database;
}

bool dqn_expiry_applies(const struct dqn_connection *connection)
{
  return connection->has_expired && is_client(connection);
}

static void warn_if_expiring(const struct dqn_connection *connection)
{
  const char *name = connection->client->certificate;
  char date[16], message[DQT_NAME_BYTES + 256];
  time_t expires = (time_t)(connection->expires_ms / 1000);
  struct tm utc;
  if (connection->expires_ms - dqn_wall_clock() > WARNING_MS) return;
  strftime(date, sizeof date, "%Y-%m-%d", gmtime_r(&expires, &utc));
  snprintf(message, sizeof message,
           "the certificate that %s connected with, or its CA, expires on %s: "
           "renew it (see `luadqlite certificates --help`)",
           name, date);
  dqn_log_daily(DQN_WARNING("certificates", .certificate = name,
                            .address = connection->activity.address),
                message);
}

/* No other thread uses the database while libdqlite is reading. */
static bool is_between_transactions(const struct dqn_connection *connection)
{
  sqlite3 *db = connection->client->db;
  return dqn_is_between_requests(connection) &&
         (!db || sqlite3_get_autocommit(db));
}

static void on_timer(uv_timer_t *timer)
{
  struct dqn_connection *connection = timer->data;
  int64_t left_ms = connection->expires_ms - dqn_wall_clock();
  int64_t wait_ms = left_ms > WARNING_MS ? left_ms - WARNING_MS : left_ms;
  if (wait_ms > MAX_WAIT_MS) wait_ms = MAX_WAIT_MS;
  uv_timer_start(timer, on_timer, left_ms > 0 ? (uint64_t)wait_ms : POLL_MS,
                 0);
  connection->has_expired = left_ms <= 0;
  if (left_ms > 0 && is_client(connection)) warn_if_expiring(connection);
  if (!dqn_expiry_applies(connection)) return;
  if (!connection->is_expiry_logged) {
    connection->is_expiry_logged = true;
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
  /* The peer may leave before the timer can tell that it is a client. */
  warn_if_expiring(connection);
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
