/* Follows the requests of each client (activity.h). Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/activity.h"

#include <stdio.h>

#include "core/decimal.h"
#include "node/io/stream.h"
#include "node/server/notify.h"
#include "node/sql/catalog.h"
#include "node/sql/commit.h"
#include "node/sql/group.h"
#include "node/sql/normalize.h"
#include "node/sql/totals.h"

const double dqn_commit_bucket_seconds[DQN_COMMIT_BUCKETS] = {
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05,
    0.1,    0.25,  0.5,    1,     2.5,  5};

int64_t dqn_slow_statement_ms;

/* ---- the list ---- */

void dqn_activity_open(struct dqn_activity *activity,
                       const struct dqn_writer *writer)
{
  struct dqn_node *node = writer->client->node;
  const struct dqn_stream *stream = writer->client->stream;
  dqn_peer_address(stream->handoff.tls ? stream->handoff.fd : stream->fd,
                   activity->address);
  activity->client = writer->client;
  activity->writer = writer;
  activity->id = ++node->last_client_id;
  activity->connected_at = activity->changed_at = dqn_coarse_now();
  activity->next = node->activities;
  activity->link = &node->activities;
  if (activity->next) activity->next->link = &activity->next;
  node->activities = activity;
}

/* ---- the log ---- */

void dqn_activity_warn(const struct dqn_activity *activity, const char *name,
                       const char *message)
{
  const struct dqn_database *database = activity->client->database;
  char sql[DQN_SQL_SIZE];
  dqn_log(DQN_WARNING(name, .address = activity->address,
                      .database = database ? database->name : NULL,
                      .sql = dqn_redact(activity->sql, sql, sizeof sql),
                      .certificate = activity->client->certificate),
          "%s", message);
}

/* rights.c logs the requests that never reach SQLite. */
static void log_if_denied(struct dqn_activity *activity)
{
  const struct dqn_request_state *request = &activity->client->request;
  if (request->refusal_code != SQLITE_READONLY &&
      request->refusal_code != SQLITE_PERM)
    return;
  if (activity->state != DQN_RUNNING) activity->sql[0] = '\0'; /* PREPARE */
  dqn_activity_warn(activity, "refused", request->refusal);
}

static void log_if_slow(const struct dqn_activity *activity,
                        const char *outcome)
{
  char message[128];
  dqc_decimal_text seconds;
  if (activity->run_ms < dqn_slow_statement_ms || !dqn_slow_statement_ms)
    return;
  activity->client->node->stats.slow_statements++;
  snprintf(message, sizeof message, "a statement %s %s seconds", outcome,
           dqc_format_decimal(seconds, 3, (double)activity->run_ms / 1000));
  dqn_activity_warn(activity, "slow_statement", message);
}

/* ---- counters ---- */

static uint64_t count_statements(const struct dqn_group *group)
{
  uint64_t n = 0;
  for (const struct dqn_write *write = group->first; write;
       write = write->next)
    n += write->outcome == DQN_ANSWERED;
  return n;
}

static void count_commit(const struct dqn_client *client)
{
  struct dqn_stats *stats = &client->node->stats;
  double seconds =
      (double)(uv_hrtime() - client->request.commit_began_ns) / 1e9;
  for (int i = DQN_COMMIT_BUCKETS - 1;
       i >= 0 && seconds <= dqn_commit_bucket_seconds[i]; i--)
    stats->commit_buckets[i]++;
  stats->commits++;
  stats->commit_seconds += seconds;
  stats->writes += client->group ? dqn_count_applied(client->group) : 1;
}

/* ---- requests ---- */

static void change_state(struct dqn_activity *activity,
                         enum dqn_activity_state state)
{
  int64_t now = dqn_coarse_now();
  if (activity->state == DQN_RUNNING)
    activity->run_ms += now - activity->changed_at;
  activity->state = state;
  activity->changed_at = now;
}

void dqn_activity_wait(struct dqn_activity *activity,
                       const struct dqc_frame *request)
{
  dqn_copy_sql(request, activity->writer->prepared, activity->sql);
  change_state(activity, DQN_IDLE);
}

/* The carrier of a group keeps the text of its own write. */
void dqn_activity_begin(struct dqn_activity *activity,
                        const struct dqc_frame *request)
{
  if (!dqn_runs_statement(request->type)) return;
  if (!activity->client->group)
    dqn_copy_sql(request, activity->writer->prepared, activity->sql);
  activity->run_ms = 0;
  change_state(activity, DQN_RUNNING);
}

void dqn_activity_continue(struct dqn_activity *activity)
{
  change_state(activity, DQN_RUNNING);
}

void dqn_activity_respond(struct dqn_activity *activity, int response_type,
                          bool has_more_rows)
{
  struct dqn_client *client = activity->client;
  if (client->request.refusal) log_if_denied(activity);
  if (has_more_rows) dqn_charge_statement(client, client->request.query);
  if (activity->state != DQN_RUNNING) return;
  change_state(activity, has_more_rows ? DQN_SENDING_ROWS : DQN_IDLE);
  if (has_more_rows || !client->db) return;
  dqn_end_commit(client);
  client->node->stats.statements +=
      client->group ? count_statements(client->group) : 1;
  if ((client->request.commit_began_ns || client->is_write) &&
      dqn_take_written_pages(client) > 0) {
    if (client->request.commit_began_ns &&
        response_type != DQC_RESPONSE_FAILURE)
      count_commit(client);
    dqn_notify_listeners(client);
  }
  if (client->request.exceeded_limit)
    dqn_activity_warn(activity, "limit_exceeded",
                      client->request.exceeded_limit);
  log_if_slow(activity, "took");
}

void dqn_activity_close(struct dqn_activity *activity)
{
  if (activity->state != DQN_IDLE) {
    change_state(activity, DQN_IDLE);
    log_if_slow(activity, "lost its connection after");
  }
  *activity->link = activity->next;
  if (activity->next) activity->next->link = activity->link;
}
