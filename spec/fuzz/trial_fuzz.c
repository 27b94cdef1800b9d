/* The lists that a node takes from a client's input, with any flags, on a real
 * SQLite. A trial changes nothing, and a statement that brings a response
 * succeeds only with that response. Input: a stream of requests. */
#define _GNU_SOURCE

#include <stdlib.h>

#include "core/le.h"
#include "fuzz.h"
#include "node/io/stream.h"
#include "node/server/group_commit.h"
#include "node/server/response.h"
#include "node/sql/budget.h"
#include "node/sql/columns.h"
#include "node/sql/limits.h"
#include "node/sql/loadable.h"
#include "node/sql/schema.h"
#include "node/sql/statement.h"
#include "node/sql/totals.h"
#include "support/make.h"

#define SCHEMA                                                                \
  "CREATE TABLE t (id INTEGER PRIMARY KEY, n UNIQUE);"                        \
  "INSERT INTO t VALUES (1, 10), (2, 20)"
#define MAX_VALUE_BYTES 100000

/* ---- in place of the rest of the node ---- */

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wunused-parameter"
/* NOLINTBEGIN(misc-unused-parameters, readability-non-const-parameter) */

int dqn_step(sqlite3_stmt *stmt)
{
  return sqlite3_step(stmt);
}

/* A text is sent as a blob, which may contain any bytes. */
struct dqc_value dqn_column_value(sqlite3_stmt *stmt, int i)
{
  if (sqlite3_column_type(stmt, i) == SQLITE_INTEGER)
    return make_integer(sqlite3_column_int64(stmt, i));
  const void *bytes = sqlite3_column_blob(stmt, i);
  return make_blob(bytes, (size_t)sqlite3_column_bytes(stmt, i));
}

/* clang-format off */
int64_t dqn_now(void) { return 0; }
int64_t dqn_cached_bytes(sqlite3 *db) { return 0; }
int dqn_check_column_names(struct dqn_client *client, sqlite3_stmt *stmt) { return 0; }
int dqn_check_interruptions(struct dqn_client *client, sqlite3_stmt *stmt, int rc) { return rc; }
struct dqn_counts dqn_get_counts(const struct dqn_client *client) { return (struct dqn_counts){0}; }
void dqn_set_counts(struct dqn_client *client, struct dqn_counts counts) {}
void dqn_enforce_limits(struct dqn_client *client) {}
void dqn_note_interruption(struct dqn_client *client) {}
void dqn_refresh_schema(sqlite3 *db) {}
void dqn_start_meter(struct dqn_meter *meter, sqlite3_stmt *stmt) {}
void dqn_stop_meter(struct dqn_meter *meter, sqlite3_stmt *stmt) {}
void dqn_charge(const struct dqn_client *client, const char *sql, struct dqn_meter *meter) {}
void dqn_reset_transaction(struct dqn_client *client) {}

/* Only a request outside a list is tested for a commit. */
bool dqn_begins_with(const char *sql, const char *word) { abort(); }

/* Nothing is sent to the client. */
struct dqc_frame dqn_frame_of(uv_buf_t response) { abort(); }
void dqn_force_error(struct dqn_client *client, int code, const char *message) { abort(); }
void dqn_report_rowid(const struct dqn_client *client, uv_buf_t response, bool is_new, int64_t rowid) { abort(); }
void dqn_sign_response(const struct dqn_client *client, uint8_t *header) { abort(); }
void dqn_stream_skip(struct dqn_stream *stream, size_t size) { abort(); }
/* clang-format on */

/* NOLINTEND(misc-unused-parameters, readability-non-const-parameter) */
#pragma GCC diagnostic pop

/* ---- one request, read without the node's code ---- */

/* Returns the last parameter of a statement, which must be a blob. */
static struct dqc_bytes last_parameter(struct dqc_frame request)
{
  struct dqc_message message;
  struct dqc_tuple params;
  struct dqc_value value = {.type = DQC_NULL};
  request.schema = 0;
  HOLDS(!dqc_message_decode(&request, DQC_TO_SERVER, &message));
  HOLDS(!dqc_params_begin(&params, message.fields[2].bytes, 0));
  for (size_t i = 0; i < params.count; i++)
    HOLDS(!dqc_tuple_next(&params, &value));
  HOLDS(value.type == DQC_BLOB);
  return value.as.bytes;
}

static bool is_same_response(const struct dqn_write *write,
                             struct dqc_frame response,
                             struct dqc_bytes expected)
{
  if (response.type == DQC_RESPONSE_ROWS)
    return fuzz_same(response.body, expected);
  struct dqc_bytes count = {response.body.ptr + DQC_WORD, DQC_WORD};
  return fuzz_same(count, expected) ||
         (write->has_new_rowid && fuzz_same(response.body, expected));
}

/* Returns true if the statement has succeeded. */
static bool check_write(const struct dqn_write *write,
                        struct dqc_frame request)
{
  struct dqc_frame response;
  size_t size;
  bool is_checked = request.schema & DQC_LIST_CHECKED;
  HOLDS(!is_checked || fuzz_same(write->expected, last_parameter(request)));
  if (write->outcome != DQN_ANSWERED) return false;
  HOLDS(!dqc_frame_next(dqc_buf_view(&write->response), DQC_FRAME_MAX,
                        &response, &size));
  if (response.type == DQC_RESPONSE_FAILURE) {
    HOLDS(is_checked ||
          dqc_load64(response.body.ptr) != DQC_CONSTRAINT_CHANGED);
    return false;
  }
  HOLDS(!is_checked || is_same_response(write, response, write->expected));
  return true;
}

/* Returns true if the group may have changed the database. A single write may
 * do so although it fails. */
static bool check_group(const struct dqn_group *group, struct dqc_bytes input)
{
  bool may_change = false, is_in_list = false;
  for (struct dqn_write *write = group->first; write; write = write->next) {
    struct dqc_frame request;
    size_t size;
    HOLDS(!dqc_frame_next(input, DQC_FRAME_MAX, &request, &size));
    HOLDS(size == write->request_bytes);
    input = (struct dqc_bytes){input.ptr + size, input.len - size};
    HOLDS((request.schema & DQN_READING_TRIALS) == group->kind);
    HOLDS(!!(request.schema & DQC_LIST_CONTINUES) == is_in_list);
    is_in_list = request.schema & DQC_LIST_HAS_MORE;
    bool has_succeeded = check_write(write, request);
    if (!(request.schema & DQC_LIST_TRIAL) && !is_in_list)
      may_change |= has_succeeded || !request.schema;
  }
  HOLDS(!is_in_list);
  return may_change;
}

/* ---- the database ---- */

static void on_update(void *data, int action, const char *database,
                      const char *table, sqlite3_int64 id)
{
  (void)database, (void)table, (void)id;
  struct dqn_client *client = data;
  HOLDS(!dqn_has_read_group(client));
  client->request.has_new_rowid |= action == SQLITE_INSERT;
}

static void open_database(struct dqn_client *client)
{
  HOLDS(!sqlite3_open(":memory:", &client->db));
  HOLDS(!sqlite3_exec(client->db, SCHEMA, NULL, NULL, NULL));
  sqlite3_extended_result_codes(client->db, 1);
  sqlite3_limit(client->db, SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES);
  sqlite3_update_hook(client->db, on_update, client);
}

static bool has_initial_rows(sqlite3 *db)
{
  sqlite3_stmt *stmt;
  HOLDS(!sqlite3_prepare_v2(
      db,
      "SELECT count(*) = 2 AND total(id < 3 AND id > 0 AND n = 10 * id) = 2 "
      "FROM t",
      -1, &stmt, NULL));
  bool is_initial =
      sqlite3_step(stmt) == SQLITE_ROW && sqlite3_column_int(stmt, 0);
  sqlite3_finalize(stmt);
  return is_initial;
}

static void run_group(struct dqn_client *client, struct dqc_bytes input)
{
  sqlite3_stmt *begin;
  HOLDS(!sqlite3_prepare_v2(client->db, "BEGIN", -1, &begin, NULL));
  dqn_run_group(client, begin);
  sqlite3_finalize(begin);
  HOLDS(sqlite3_get_autocommit(client->db));
  HOLDS(check_group(client->group, input) || has_initial_rows(client->db));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
  static const enum dqn_group_kind KINDS[] = {DQN_WRITES, DQN_TRIALS,
                                              DQN_READING_TRIALS};
  static struct dqn_node node;
  struct dqc_bytes input = {data, size};
  struct dqn_stream stream = {
      .input = {.bytes = (uint8_t *)data, .size = size}};
  struct dqn_client client = {.node = &node, .stream = &stream};
  struct dqn_prepared prepared = {0};
  open_database(&client);
  for (size_t i = 0; i < sizeof KINDS / sizeof *KINDS; i++) {
    HOLDS(dqn_group_begin(&client, KINDS[i]));
    if (dqn_group_add(&client, &client, &prepared)) {
      HOLDS(!dqn_is_partial_list(input));
      run_group(&client, input);
    }
    dqn_group_end(&client);
  }
  HOLDS(!sqlite3_close(client.db));
  return 0;
}
