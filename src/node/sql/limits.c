/* statement_timeout, transaction_size, and the end of abandoned statements
 * (limits.h). Runs in the thread of the statement. */
#define _GNU_SOURCE /* POLLRDHUP */

#include "node/sql/limits.h"

#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "core/le.h"
#include "core/size.h"
#include "node/io/inline_work.h"
#include "node/io/stream.h"
#include "node/sql/budget.h"
#include "node/sql/loadable.h"
#include "node/sql/pause.h"
#include "node/sql/quota.h"
#include "node/sql/schema.h"

#define ABANDONED_WRITE_MS 60000 /* for a write whose client has left */
#define LOW_PRIORITY_AFTER_MS 200 /* for a SELECT */
#define POLL_INTERVAL_MS 10 /* for the client's socket */

/* The default sizes of a transaction. With three nodes on two cores, 270 MB
 * have cost a leader its place. A sole voter has no such limit, but keeps
 * several copies in memory. */
#define MAX_REPLICATED_BYTES 200000000
#define MAX_SOLE_VOTER_BYTES 2000000000

/* ---- abandoned statements ---- */

/* An INTERRUPT is for the current result, unless another query comes before
 * it. */
enum dqn_client_state dqn_poll_client(const struct dqn_client *client)
{
  struct dqn_stream *stream = client->stream;
  if (!stream) return DQN_CLIENT_HAS_LEFT;
  struct pollfd socket = {stream->fd, POLLRDHUP, 0};
  struct dqc_bytes ahead;
  if (poll(&socket, 1, 0) > 0 || !dqn_stream_read_ahead(stream, &ahead))
    return DQN_CLIENT_HAS_LEFT;
  for (uint64_t at = 0; at + DQC_HEADER <= ahead.len;) {
    const uint8_t *header = ahead.ptr + at;
    if (dqn_is_query(header[4])) break;
    if (header[4] == DQC_REQUEST_INTERRUPT) return DQN_CLIENT_INTERRUPTS;
    at += DQC_HEADER + (uint64_t)dqc_load32(header) * DQC_WORD;
  }
  return DQN_CLIENT_WAITS;
}

void dqn_kill_client(struct dqn_client *client)
{
  dqn_set_flag(&client->is_killed, true);
  dqn_stream_shut_down(client->stream);
}

int dqn_check_killed(struct dqn_client *client)
{
  if (!dqn_is_set(&client->is_killed)) return SQLITE_OK;
  return dqn_refuse(client, SQLITE_ABORT,
                    "the node terminated the connection");
}

/* A single write takes effect even if its client has left, unless it takes
 * very long. */
static int check_client(struct dqn_client *client, int64_t elapsed_ms)
{
  enum dqn_client_state state = dqn_poll_client(client);
  bool has_effect =
      state == DQN_CLIENT_INTERRUPTS ||
      (sqlite3_get_autocommit(client->db) && elapsed_ms < ABANDONED_WRITE_MS);
  if (state == DQN_CLIENT_WAITS || (client->request.writer && has_effect))
    return SQLITE_OK;
  return dqn_refuse(client, SQLITE_ABORT,
                    "the client interrupted or abandoned the statement");
}

/* ---- the size of a transaction ---- */

/* A DROP rewrites the pages that it frees if the client has turned
 * secure_delete on, or if it has to delete the rows for a foreign key. */
static const char *advice_on_size(const struct dqn_client *client)
{
  const char *sql =
      client->request.writer ? sqlite3_sql(client->request.writer) : "";
  if (dqn_begins_with(sql, "DROP"))
    return ": first delete the rows in batches";
  if (!dqn_is_delete(sql)) return "";
  if (client->secure_delete == DQN_DELETE_CHOSEN) return ": delete in batches";
  return ": delete in batches. PRAGMA secure_delete = FAST can make "
         "the changes smaller, but leaves deleted data in free pages";
}

static int refuse_size(struct dqn_client *client, bool is_for_memory)
{
  const char *advice = advice_on_size(client);
  char reason[96] = "";
  dqc_size_text size;
  if (is_for_memory)
    snprintf(reason, sizeof reason, ", which the free memory limits to %s",
             dqc_format_size(size, (double)dqn_rewrite_limit(client->node)));
  if (is_for_memory && !*advice)
    advice = ": use smaller transactions, or give the nodes more memory";
  snprintf(client->refusal_text, sizeof client->refusal_text,
           "the transaction was rolled back because its changes exceed the "
           "node's transaction_size%s%s",
           reason, advice);
  return dqn_refuse_for_limit(client, SQLITE_TOOBIG, client->refusal_text);
}

/* The pages that a transaction changes stay in the cache until it ends. The
 * others are evicted before the cache is measured. */
static bool has_changed_more(const struct dqn_client *client, int64_t bytes)
{
  if (bytes <= 0 || dqn_cached_bytes(client->db) <= bytes) return false;
  sqlite3_db_release_memory(client->db);
  return dqn_cached_bytes(client->db) > bytes;
}

int dqn_check_transaction_size(struct dqn_client *client)
{
  const struct dqn_node *node = client->node;
  int64_t limit = node->limits.transaction_bytes, for_memory = INT64_MAX;
  int64_t bytes = dqn_cached_bytes(client->db);
  if (limit < 0 && bytes > DQN_MIN_REWRITE_BYTES) {
    if (bytes > client->peak_bytes) client->peak_bytes = bytes;
    limit = dqn_is_set(&node->has_other_voters) ? MAX_REPLICATED_BYTES
                                                : MAX_SOLE_VOTER_BYTES;
    for_memory = dqn_change_limit(node);
  }
  if (has_changed_more(client, for_memory < limit ? for_memory : limit))
    return refuse_size(client, for_memory < limit);
  if (bytes + client->heap.journal <= DQN_UNCOUNTED_BYTES ||
      dqn_reserve_changes(client))
    return SQLITE_OK;
  return dqn_refuse_for_memory(client, true);
}

int dqn_check_commit_size(struct dqn_client *client, int64_t pages,
                          int64_t new_pages)
{
  int64_t bytes = pages * DQN_PAGE_BYTES, growth = new_pages * DQN_PAGE_BYTES;
  if (bytes <= DQN_UNCOUNTED_BYTES) return SQLITE_OK;
  int64_t others = dqn_count_commit(client, bytes);
  if (client->node->limits.transaction_bytes >= 0 ||
      dqn_commit_fits(client->node, bytes, growth, others))
    return SQLITE_OK;
  return dqn_commit_fits(client->node, bytes, growth, 0)
             ? dqn_refuse_for_memory(client, true)
             : refuse_size(client, true);
}

/* ---- time ---- */

static bool is_overdue(const struct dqn_client *client, int64_t elapsed_ms)
{
  int64_t timeout_ms = client->node->limits.statement_timeout_ms;
  if (timeout_ms < 0 && !client->request.writer) {
    DQN_FOR_EACH_COMPAT (compat, default_read_timeout_ms)
      timeout_ms = compat->default_read_timeout_ms(client->node);
  }
  return timeout_ms > 0 && elapsed_ms > timeout_ms;
}

static int check_limits(struct dqn_client *client)
{
  int64_t now = dqn_coarse_now();
  if (!client->request.started_ms)
    client->request.started_ms = client->request.polled_ms = now;
  int64_t elapsed_ms = now - client->request.started_ms;
  if (elapsed_ms > LOW_PRIORITY_AFTER_MS && !client->request.writer &&
      sqlite3_get_autocommit(client->db))
    dqn_lower_priority();
  if (dqn_is_set(&client->is_interrupted) ||
      dqn_is_set(&client->node->is_stopping))
    return SQLITE_INTERRUPT;
  if (dqn_check_killed(client)) return SQLITE_ABORT;
  if (is_overdue(client, elapsed_ms))
    return dqn_refuse_for_limit(client, SQLITE_ABORT,
                                "the statement took longer than the node's "
                                "statement_timeout: add an index or a LIMIT");
  if (dqn_aborts_readers(client->database) &&
      sqlite3_txn_state(client->db, "main") == SQLITE_TXN_READ)
    return dqn_refuse_for_limit(client, SQLITE_ABORT_ROLLBACK,
                                "the query was aborted " DQN_FULL_WAL);
  bool may_write = client->request.writer || client->step.may_write;
  int rc = may_write ? dqn_check_transaction_size(client) : SQLITE_OK;
  if (rc || now - client->request.polled_ms < POLL_INTERVAL_MS) return rc;
  client->request.polled_ms = now;
  return check_client(client, elapsed_ms);
}

int dqn_check_limits(struct dqn_client *client)
{
  int rc = check_limits(client);
  if (rc) dqn_note_interruption(client);
  return rc;
}

static int on_progress(void *client)
{
  return dqn_check_limits(client) != SQLITE_OK;
}

void dqn_enforce_limits(struct dqn_client *client)
{
  sqlite3_progress_handler(client->db, DQN_CHECK_INTERVAL_STEPS, on_progress,
                           client);
}
