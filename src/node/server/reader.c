/* Ends the snapshots of stalled readers (reader.h). Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/reader.h"

#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>

#include "core/decimal.h"
#include "core/size.h"
#include "node/io/stream.h"
#include "node/sql/authorizer.h"
#include "node/sql/catalog.h"
#include "node/sql/limits.h"
#include "node/sql/pause.h"
#include "node/sql/quota.h"
#include "node/storage/snapshot_policy.h"

/* Idle time is counted in ticks, so that a reader is not blamed for the time
 * that a long statement has blocked the loop. */
#define TICK_MS 100

/* How long a reader may be idle while the WAL is above the limit. The second
 * applies if the WAL has grown by the whole limit in the meantime. */
#define MAX_IDLE_MS 5000
#define FAST_GROWTH_IDLE_MS 500

/* For overlaps_stalled_reader */
#define OVERLAP_IDLE_MS 300
#define OVERLAP_WINDOW_MS 1000

#define LARGE_WAL_BYTES (32 << 20) /* for dqn_postpone_snapshots */

/* libdqlite attempts no checkpoint of a smaller WAL. */
#define CHECKPOINT_BYTES (32 + 1000 * (DQN_PAGE_BYTES + 24))

#define REASON                                                                \
  "because the client was idle while its read snapshot kept the WAL above "   \
  "the node's max_wal_size"

static const char TRANSACTION_ABORTED[] =
    "the transaction was aborted " REASON ": end it with ROLLBACK";
static const char QUERY_ABORTED[] =
    "the query was aborted " REASON ": read results without long pauses";

/* A client that holds a snapshot but not the write lock */
struct dqn_reader {
  uv_timer_t timer; /* comes first */
  struct dqn_activity *activity;
  int64_t began_at; /* of dqn_coarse_now */
  int64_t idle_ms; /* since its last progress */
  int64_t first_wal_bytes, last_wal_bytes; /* at its first and last progress */
  size_t unsent_bytes; /* at the last tick */
  bool is_reading_rows; /* the latest frame was not the last of its result */
  bool holds_large_wal;
};

/* ---- the client's state ---- */

static bool has_snapshot(const struct dqn_client *client)
{
  return client->db &&
         sqlite3_txn_state(client->db, "main") == SQLITE_TXN_READ;
}

/* The WALs that could not be checkpointed share half of the free memory. */
static bool are_wals_full(const struct dqn_node *node)
{
  int64_t room = dqn_free_bytes(node) / 2;
  for (const struct dqn_database *each = NULL;
       (each = dqn_next_database(node, each));) {
    if (each->wal_bytes >= CHECKPOINT_BYTES) room -= each->wal_bytes;
  }
  return room < 0;
}

static void measure_wal(const struct dqn_client *client)
{
  sqlite3_file *wal = NULL;
  sqlite3_int64 bytes;
  sqlite3_file_control(client->db, NULL, SQLITE_FCNTL_JOURNAL_POINTER, &wal);
  if (!wal || !wal->pMethods || wal->pMethods->xFileSize(wal, &bytes) ||
      bytes == client->database->wal_bytes)
    return;
  client->database->wal_bytes = bytes;
  client->database->is_wal_full =
      bytes >= CHECKPOINT_BYTES && are_wals_full(client->node);
}

/* True if libdqlite waits for the client to send or to read something. No other
 * thread is then using the client's database. */
static bool is_awaited(const struct dqn_activity *activity)
{
  const struct dqn_stream *stream = activity->client->stream;
  return activity->state != DQN_RUNNING &&
         (stream->is_reading || stream->is_paused ||
          stream->handle->write_queue_size > 0);
}

static void note_progress(struct dqn_reader *reader)
{
  reader->idle_ms = 0;
  reader->last_wal_bytes = reader->activity->client->database->wal_bytes;
}

/* True if SQLite has read a page for the client since the previous call. */
static bool has_read_pages(const struct dqn_client *client)
{
  int hits = 0, misses = 0, unused;
  sqlite3_db_status(client->db, SQLITE_DBSTATUS_CACHE_HIT, &hits, &unused, 1);
  sqlite3_db_status(client->db, SQLITE_DBSTATUS_CACHE_MISS, &misses, &unused,
                    1);
  return hits || misses;
}

/* A keepalive such as SELECT 1 does not count as progress. */
static void note_frame(struct dqn_reader *reader)
{
  if (has_read_pages(reader->activity->client) || reader->is_reading_rows)
    note_progress(reader);
  reader->is_reading_rows = reader->activity->state == DQN_SENDING_ROWS;
}

/* A full socket accepts the next frame only after the client has read a third
 * of its buffer, which can be megabytes. The queue shows progress sooner. */
static void poll_progress(struct dqn_reader *reader)
{
  const struct dqn_stream *stream = reader->activity->client->stream;
  int queued = 0;
  ioctl(stream->fd, TIOCOUTQ, &queued);
  size_t unsent = stream->handle->write_queue_size + (size_t)queued;
  reader->idle_ms += TICK_MS;
  if (unsent && reader->unsent_bytes && unsent != reader->unsent_bytes)
    note_progress(reader);
  reader->unsent_bytes = unsent;
}

static void set_large_wal(struct dqn_reader *reader, bool is_large)
{
  dqn_postpone_snapshots(reader->activity->client->node,
                         is_large - reader->holds_large_wal);
  reader->holds_large_wal = is_large;
}

/* ---- ending a snapshot ---- */

static bool is_stalled(const struct dqn_reader *reader,
                       const struct dqn_client *client)
{
  int64_t growth = client->database->wal_bytes - reader->last_wal_bytes;
  bool is_fast = growth > dqn_wal_limit(client->node);
  return reader->idle_ms >= (is_fast ? FAST_GROWTH_IDLE_MS : MAX_IDLE_MS);
}

/* If forgotten readers were ended one by one, a younger one might always
 * prevent the checkpoint. So those that have done nothing since the first
 * commit after their snapshot are ended together with a stalled one. */
static bool overlaps_stalled_reader(const struct dqn_reader *reader,
                                    const struct dqn_database *database)
{
  return dqn_coarse_now() < database->reader_stalled_at + OVERLAP_WINDOW_MS &&
         reader->last_wal_bytes == reader->first_wal_bytes &&
         reader->idle_ms >= OVERLAP_IDLE_MS;
}

static void log_abort(const struct dqn_activity *activity, bool is_idle)
{
  char message[256];
  dqc_size_text size;
  dqc_decimal_text seconds;
  snprintf(
      message, sizeof message,
      "ended the read snapshot of %sclient %" PRIu64 " after %s "
      "seconds because the WAL has grown to %s, %s",
      is_idle ? "idle " : "", activity->id,
      dqc_format_decimal(seconds, 1, (double)dqn_reader_ms(activity) / 1000),
      dqc_format_size(size, (double)activity->client->database->wal_bytes),
      is_idle ? "above max_wal_size" : "and memory is short");
  dqn_activity_warn(activity, "limit_exceeded", message);
}

/* The connection stays open, so that the client can be told the reason. */
static void end_snapshot(struct dqn_activity *activity, bool is_idle)
{
  struct dqn_client *client = activity->client;
  bool is_in_transaction = !sqlite3_get_autocommit(client->db);
  const char *reason = is_in_transaction ? TRANSACTION_ABORTED : QUERY_ABORTED;
  if (!is_idle)
    reason = is_in_transaction ? "the transaction was aborted " DQN_FULL_WAL
                               : "the query was aborted " DQN_FULL_WAL;
  log_abort(activity, is_idle);
  if (activity->state == DQN_SENDING_ROWS) {
    sqlite3_reset(client->request.query);
    client->request.abort_reason = reason;
  }
  if (is_in_transaction && dqn_abort_transaction(client, reason))
    dqn_kill_client(client);
  dqn_reader_close(activity);
}

/* A reader does no harm if nothing was written since its last progress. */
static void enforce_limit(const struct dqn_reader *reader)
{
  const struct dqn_client *client = reader->activity->client;
  struct dqn_database *database = client->database;
  int64_t limit = dqn_wal_limit(client->node), bytes = database->wal_bytes;
  if (!limit || bytes <= limit || bytes <= reader->last_wal_bytes) return;
  if (is_stalled(reader, client))
    database->reader_stalled_at = dqn_coarse_now();
  else if (!overlaps_stalled_reader(reader, database))
    return;
  end_snapshot(reader->activity, true);
}

/* The WAL of a former leader grows without statements, so it is measured. */
static void on_tick(uv_timer_t *timer)
{
  struct dqn_reader *reader = (struct dqn_reader *)timer;
  const struct dqn_client *client = reader->activity->client;
  if (!is_awaited(reader->activity)) return;
  if (!has_snapshot(client)) {
    dqn_reader_close(reader->activity);
    return;
  }
  measure_wal(client);
  set_large_wal(reader, client->database->wal_bytes > LARGE_WAL_BYTES);
  poll_progress(reader);
  if (dqn_aborts_readers(client->database))
    end_snapshot(reader->activity, false);
  else
    enforce_limit(reader);
}

/* ---- pauses ---- */

static bool has_readers(const struct dqn_client *client)
{
  const struct dqn_activity *each = client->node->activities;
  while (each && (each->client->database != client->database ||
                  dqn_reader_ms(each) < 0))
    each = each->next;
  return each != NULL;
}

/* A large request is not known yet, but is most likely a write. */
static bool is_write(const struct dqn_activity *activity,
                     const struct dqc_frame *request)
{
  return !request || (!(dqn_list_flags(request) & DQC_LIST_READS) &&
                      activity->client->access != DQN_READ_ACCESS &&
                      dqn_examine(request, activity->writer->prepared).need !=
                          DQN_NO_LOCK);
}

bool dqn_hold_for_pause(struct dqn_activity *activity,
                        const struct dqc_frame *request)
{
  struct dqn_client *client = activity->client;
  struct dqn_database *database = client->database;
  if (!client->db || !database || !database->is_wal_full) return false;
  int state = sqlite3_txn_state(client->db, "main");
  if (state == SQLITE_TXN_READ) {
    if (dqn_aborts_readers(database) && is_awaited(activity))
      end_snapshot(activity, false);
    return false;
  }
  if (state == SQLITE_TXN_WRITE) {
    if (!request || !dqn_is_commit(request, activity->writer->prepared))
      return false;
  } else if (!is_write(activity, request)) {
    return dqn_paused_ms(database) < DQN_HOLD_READS_MS;
  }
  if (!dqn_hold_commit(client)) return false;
  database->may_have_readers = has_readers(client);
  return database->may_have_readers;
}

/* ---- tracking ---- */

/* Returns NULL if there is no memory. */
static struct dqn_reader *new_reader(struct dqn_activity *activity)
{
  struct dqn_reader *reader = calloc(1, sizeof *reader);
  if (!reader) return NULL;
  reader->activity = activity;
  reader->began_at = activity->changed_at - activity->run_ms;
  reader->first_wal_bytes = activity->client->database->wal_bytes;
  note_progress(reader);
  uv_timer_init(activity->client->stream->handle->loop, &reader->timer);
  uv_timer_start(&reader->timer, on_tick, TICK_MS, TICK_MS);
  return reader;
}

void dqn_reader_update(struct dqn_activity *activity)
{
  struct dqn_client *client = activity->client;
  if (!client->database || client->stream->state != DQN_STREAM_OPEN) return;
  if (client->db) measure_wal(client);
  if (!has_snapshot(client))
    dqn_reader_close(activity);
  else if (activity->reader || (activity->reader = new_reader(activity)))
    note_frame(activity->reader);
  else
    dqn_kill_client(client); /* there is no memory */
  if (client->database->paused_at && client->database->may_have_readers)
    client->database->may_have_readers = has_readers(client);
}

void dqn_reader_close(struct dqn_activity *activity)
{
  if (!activity->reader) return;
  set_large_wal(activity->reader, false);
  uv_close((uv_handle_t *)&activity->reader->timer, (uv_close_cb)free);
  activity->reader = NULL;
}

/* A query also holds a snapshot while it computes its first rows. */
int64_t dqn_reader_ms(const struct dqn_activity *activity)
{
  if (activity->reader) return dqn_coarse_now() - activity->reader->began_at;
  bool is_reading = activity->state == DQN_RUNNING && activity->client->db &&
                    !dqn_is_set(&activity->client->is_write) &&
                    dqn_lock_ms(activity->writer) < 0;
  return is_reading ? dqn_coarse_now() - activity->changed_at : -1;
}

void dqn_mark_oldest_readers(const struct dqn_node *node)
{
  for (const struct dqn_activity *each = node->activities; each;
       each = each->next) {
    struct dqn_database *database = each->client->database;
    if (!database) continue;
    const struct dqn_activity *oldest = database->oldest_reader;
    if (dqn_reader_ms(each) >= (oldest ? dqn_reader_ms(oldest) : 0))
      database->oldest_reader = each;
  }
}

void dqn_unmark_oldest_readers(const struct dqn_node *node)
{
  for (const struct dqn_activity *each = node->activities; each;
       each = each->next) {
    if (each->client->database) each->client->database->oldest_reader = NULL;
  }
}
