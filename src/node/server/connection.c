/* The hooks for libdqlite's calls to libuv on the sockets that it accepts.
 * They follow each connection from the handshake to its end: requests are
 * validated, queued or injected, and responses are corrected. Runs in the
 * loop thread. */
#define _GNU_SOURCE

#include "node/server/connection.h"

#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "core/le.h"
#include "core/value.h"
#include "node/io/stream.h"
#include "node/raft/lease.h"
#include "node/raft/peer.h"
#include "node/raft/reconnect.h"
#include "node/server/admin.h"
#include "node/server/confirmation.h"
#include "node/server/drain.h"
#include "node/server/group_commit.h"
#include "node/server/notify.h"
#include "node/server/response.h"
#include "node/server/validate.h"
#include "node/server/write_queue.h"
#include "node/sql/authorizer.h"
#include "node/sql/limits.h"
#include "node/storage/disk.h"

#define LARGE_BUFFER_BYTES (1 << 18)
#define POLL_MS 5 /* while a request or a response is held */

/* The requests that the node injects: CLUSTER with roles, and EXEC_SQL with a body of three words */
static const char LIST_MEMBERS[2 * DQC_WORD] = "\1\0\0\0\x10\0\0\0\1";
#define EXEC_SQL "\3\0\0\0\x08\0\0\0\0\0\0\0\0\0\0\0"
static const char ROLLBACK[4 * DQC_WORD] = EXEC_SQL "ROLLBACK";
static const char BEGIN_GROUP[4 * DQC_WORD] = EXEC_SQL "BEGIN IMMEDIATE";

/* What comes next on a connection */
enum part { HANDSHAKE, FIRST_HEADER, HEADER, BODY, RAFT };

struct connection {
  struct dqn_stream stream; /* comes first */
  struct dqn_client *client;
  enum part expects;
  size_t missing; /* bytes of that part, which libdqlite has yet to read */
  struct dqn_peer *peer; /* with RAFT; may be NULL */
  struct dqn_prepared prepared;
  struct dqn_writer writer;
  struct dqn_activity activity;
  struct dqn_confirmation confirmation;
  struct dqn_drain drain;
  uv_timer_t timer; /* for an idle transaction, or for whatever is held */
  int is_idle; /* the node waits for the client to send or to read something */

  struct dqc_frame frame; /* the last request; its body is in request_buffer */
  struct dqn_request request; /* what is still needed of it for the response */
  const char *injected; /* that request, if the client gets no response */
  uv_buf_t response; /* the current frame, as the client gets it */
  int has_more_rows; /* more ROWS frames follow the last response */
  dqn_failure failure;
  struct dqc_buf admin_response;

  /* These are libdqlite's. */
  uv_buf_t request_buffer, response_buffer;
  uv_write_t *write;
  uv_read_cb read;
  uv_write_cb written;
  uv_close_cb closed;
};

/* Returns NULL for outgoing connections, and for all other kinds of
 * handles. */
static struct connection *find(const void *handle)
{
  return (struct connection *)dqn_stream_of(handle);
}

static void start_timer(struct connection *connection, uv_timer_cb callback,
                        int64_t ms)
{
  uv_timer_start(&connection->timer, callback, (uint64_t)ms, 0);
}

/* Returns false if there is no memory. */
static int inject(struct connection *connection, const char *request,
                  size_t size)
{
  connection->injected = request;
  return dqn_stream_prepend(&connection->stream, request, size);
}

/* ---- idle_in_transaction_timeout ---- */

static const char IDLE_TOO_LONG[] =
    "the transaction was rolled back because the client was idle for longer "
    "than the node's idle_in_transaction_timeout";

static int is_in_transaction(const struct dqn_client *client)
{
  return client->db && !sqlite3_get_autocommit(client->db);
}

static void on_idle(uv_timer_t *timer)
{
  struct connection *connection = timer->data;
  if (!connection->is_idle || !is_in_transaction(connection->client)) return;
  connection->is_idle = 0;
  dqn_activity_warn(&connection->activity, "limit_exceeded", IDLE_TOO_LONG);
  /* Nothing can be injected in the middle of a result or a request. */
  if (connection->has_more_rows || connection->expects != HEADER ||
      connection->stream.input.size > 0) {
    shutdown(connection->stream.fd, SHUT_RDWR);
    return;
  }
  inject(connection, ROLLBACK, sizeof ROLLBACK);
  dqn_stream_resume(&connection->stream);
}

static void await_client(struct connection *connection)
{
  int64_t timeout_ms = connection->client->node->limits.idle_timeout_ms;
  connection->is_idle = 1;
  if (timeout_ms && is_in_transaction(connection->client))
    start_timer(connection, on_idle, timeout_ms);
}

/* ---- requests ---- */

static void on_hold_timer(uv_timer_t *timer)
{
  struct connection *connection = timer->data;
  dqn_stream_unpause(&connection->stream);
}

static void hold_input(struct connection *connection)
{
  start_timer(connection, on_hold_timer, POLL_MS);
  dqn_stream_pause(&connection->stream);
}

static int admit_transfer(struct connection *connection, uint64_t id)
{
  if (dqn_drain_advance(&connection->drain, connection->client, id)) return 1;
  hold_input(connection);
  return 0;
}

static int needs_members(const struct connection *connection, int request_type)
{
  return dqn_lease_needs_members(connection->client->node) &&
         !connection->injected &&
         (dqn_runs_statement(request_type) ||
          request_type == DQC_REQUEST_PREPARE ||
          request_type == DQC_REQUEST_TRANSFER);
}

static void send_refusal(struct connection *connection)
{
  const struct dqn_client *client = connection->client;
  dqn_activity_warn(&connection->activity, "refused", client->request.refusal);
  dqn_stream_try_write(&connection->stream,
                       dqn_encode_failure(connection->failure,
                                          client->request.refusal_code,
                                          client->request.refusal));
}

/* Returns 0, or the code of a refusal. */
static int begin_request(struct connection *connection, uint8_t *header)
{
  struct dqn_client *client = connection->client;
  dqn_reset_request(client);
  connection->request_buffer.len = 0;
  dqn_drain_check_request(client, header[4]);
  int rc = dqn_validate_header(
      client, header, connection->expects == FIRST_HEADER, &connection->frame);
  client->request.type = connection->frame.type;
  return rc;
}

static void enqueue(struct connection *connection,
                    const struct dqc_frame *request)
{
  enum dqn_writer_state *state = &connection->writer.state;
  dqn_writer_enqueue(&connection->writer, request);
  if (*state == DQN_WRITER_WAITING || *state == DQN_WRITER_GROUPED)
    dqn_activity_wait(&connection->activity, request);
}

/* Returns false if the next request has to wait. The write queue, the drain and the check of rights need all of a small one. */
static int admit(struct connection *connection, struct dqc_bytes input)
{
  struct dqc_frame request;
  size_t size;
  if (connection->writer.state != DQN_WRITER_IDLE)
    return dqn_writer_proceed(&connection->writer);
  int rc = dqc_frame_next(input, DQN_SMALL_REQUEST_BYTES, &request, &size);
  if (input.len < DQC_HEADER ||
      (rc == DQC_DONE && request.schema && dqn_is_partial_list(input)) ||
      (rc == DQC_WANT_READ &&
       (dqn_runs_statement(input.ptr[4]) ||
        input.ptr[4] == DQC_REQUEST_TRANSFER || connection->client->rights))) {
    if (connection->is_idle) await_client(connection); /* restarts the timer */
    return 0;
  }
  connection->is_idle = 0;
  dqn_set_flag(&connection->client->is_write, 0);
  if (needs_members(connection, input.ptr[4]))
    return inject(connection, LIST_MEMBERS, sizeof LIST_MEMBERS);
  if (rc != DQC_DONE) return 1;
  if (request.type == DQC_REQUEST_TRANSFER)
    return admit_transfer(connection, dqc_load64(request.body.ptr));
  if (request.type == DQC_REQUEST_CLIENT)
    return !dqn_hold_until_commit(connection->client,
                                  dqc_load64(request.body.ptr));
  enqueue(connection, &request);
  return dqn_writer_proceed(&connection->writer);
}

static size_t on_header_bytes(struct connection *connection,
                              struct dqc_bytes input)
{
  struct dqn_stream *stream = &connection->stream;
  if (!admit(connection, input)) return 0;
  if (connection->client->group &&
      !dqn_stream_prepend(stream, BEGIN_GROUP, sizeof BEGIN_GROUP))
    return 0;
  if (begin_request(connection, stream->input.bytes) == 0) return DQC_HEADER;
  send_refusal(connection);
  dqn_stream_fail(stream, UV_EPROTO);
  return 0;
}

/* A body can have 1 GB, so it is passed on as it arrives. A large request
 * enters the write queue with its last byte, so that a slow upload does not
 * keep others waiting. */
static size_t on_body_bytes(struct connection *connection, size_t size)
{
  struct dqc_frame request = connection->frame;
  size_t missing = connection->missing;
  if (size < missing) return size;
  if (request.body.len <= DQN_SMALL_REQUEST_BYTES) return missing;
  if (missing > 1) return missing - 1;
  connection->is_idle = 0;
  request.body.ptr = (uint8_t *)connection->request_buffer.base;
  if (connection->writer.state == DQN_WRITER_IDLE &&
      connection->request_buffer.len == request.body.len - 1)
    enqueue(connection, &request);
  return dqn_writer_proceed(&connection->writer) ? 1 : 0;
}

/* libdqlite closes the connection unless this is a version of its protocol. */
static size_t on_handshake_bytes(struct connection *connection,
                                 const uint8_t *bytes, size_t size)
{
  enum {
    VERSION = 1,
    LEGACY_VERSION = 0xe5,
    TLS_HANDSHAKE = 0x16
  }; /* the first byte of each protocol */
  if (connection->missing == DQC_WORD && *bytes != VERSION &&
      *bytes != LEGACY_VERSION)
    dqn_activity_warn(&connection->activity, "refused",
                      *bytes == TLS_HANDSHAKE
                          ? "a client uses TLS, but this node does not"
                          : "a client does not speak the dqlite protocol");
  return size < connection->missing ? size : connection->missing;
}

static size_t on_frame(struct dqn_stream *stream, uint8_t *bytes, size_t size)
{
  struct connection *connection = (struct connection *)stream;
  switch (connection->expects) {
  case FIRST_HEADER:
  case HEADER:
    return on_header_bytes(connection, (struct dqc_bytes){bytes, size});
  case BODY: return on_body_bytes(connection, size);
  case HANDSHAKE: return on_handshake_bytes(connection, bytes, size);
  case RAFT: break;
  }
  if (!connection->peer) return size;
  size = dqn_peer_feed(connection->peer);
  if (connection->peer && dqn_peer_is_held(connection->peer))
    hold_input(connection);
  return size;
}

/* The body is now in libdqlite's buffer, but libdqlite has not been told yet.
 * Returns 0, or the code of a refusal. */
static int finish_request(struct connection *connection)
{
  struct dqn_client *client = connection->client;
  struct dqc_frame *frame = &connection->frame;
  const uint8_t *body = (uint8_t *)connection->request_buffer.base;
  if (connection->request_buffer.len != frame->body.len)
    return dqn_refuse(
        client, SQLITE_TOOBIG,
        "this libdqlite reads this kind of request in separate pieces, "
        "which the node cannot validate");
  frame->body.ptr = body;
  int rc = dqn_validate_body(client, frame, &connection->prepared);
  if (rc) return rc;
  connection->request = (struct dqn_request){
      .type = frame->type,
      .words = {dqc_load64(body),
                frame->body.len > DQC_WORD ? dqc_load64(body + DQC_WORD) : 0}};
  dqn_activity_begin(&connection->activity, frame);
  /* Statements may have been prepared since the rollback. */
  if (client->transaction.rollback_reason) dqn_set_authorizer(client);
  if (frame->type == DQC_REQUEST_CONNECT) {
    connection->expects = RAFT;
    connection->activity.is_internal = 1;
    connection->peer = dqn_peer_open(client->node, &connection->stream, body);
  }
  return 0;
}

/* Counts bytes that have been copied to libdqlite. Returns 0, or the code of a
 * refusal. */
static int advance(struct connection *connection, char *bytes, size_t size)
{
  uv_buf_t *body = &connection->request_buffer;
  enum part part = connection->expects;
  if (part == BODY && body->len == 0) body->base = bytes;
  if (part == BODY && body->base + body->len == bytes) body->len += size;
  DQN_ASSERT(size <= connection->missing);
  connection->missing -= size;
  if (connection->missing > 0) return 0;
  connection->expects = part == HANDSHAKE ? FIRST_HEADER
                        : part == BODY    ? HEADER
                                          : BODY;
  connection->missing =
      connection->expects == BODY ? connection->frame.body.len : DQC_HEADER;
  return part == BODY ? finish_request(connection) : 0;
}

static void on_read(uv_stream_t *handle, ssize_t n, const uv_buf_t *buf)
{
  struct connection *connection = find(handle);
  struct dqn_disk *disk = connection->client->node->disk;
  connection->is_idle = 0;
  if (n > 0 && connection->expects == RAFT) {
    if (disk && !dqn_disk_admit(disk, (size_t)n)) n = UV_ENOBUFS;
  } else if (n > 0 && advance(connection, buf->base, (size_t)n) != 0) {
    send_refusal(connection);
    n = UV_EPROTO;
  } else if (n > 0 && connection->expects == BODY) {
    await_client(connection); /* for the rest of the request */
  }
  dqn_current_client = connection->client;
  connection->read(handle, n, buf);
  dqn_current_client = NULL;
}

static int read_start(uv_stream_t *handle, uv_alloc_cb alloc, uv_read_cb read)
{
  struct connection *connection = find(handle);
  if (!connection) return uv_read_start(handle, alloc, read);
  connection->read = read;
  return dqn_stream_read_start(&connection->stream, alloc, on_read);
}

static int read_stop(uv_stream_t *handle)
{
  struct connection *connection = find(handle);
  if (!connection) return uv_read_stop(handle);
  dqn_stream_read_stop(&connection->stream);
  return 0;
}

/* ---- responses ---- */

/* libdqlite pays no attention to the client between two frames of rows, and
 * may even continue a query whose database it has closed. Returns the status
 * for libdqlite. */
static int before_more_rows(struct dqn_client *client, int status)
{
  if (!client->db) return UV_ECANCELED;
  client->request.needs_no_more_rows =
      status != 0 || dqn_poll_client(client) == DQN_CLIENT_INTERRUPTS;
  client->request.started_ms = 0;
  DQN_FOR_EACH_COMPAT (compat, on_rows_written)
    status = compat->on_rows_written(status);
  return status;
}

static void note_unused(uv_buf_t buffer)
{
  if (buffer.len < LARGE_BUFFER_BYTES) return;
  DQN_FOR_EACH_COMPAT (compat, on_buffer_unused)
    compat->on_buffer_unused(buffer.base, buffer.len);
}

static void on_written(uv_write_t *request, int status)
{
  struct connection *connection = find(request->handle);
  connection->is_idle = 0;
  if (status == 0) note_unused(connection->response_buffer);
  if (connection->has_more_rows) {
    dqn_activity_continue(&connection->activity);
    status = before_more_rows(connection->client, status);
  } else if (status == 0) {
    note_unused(connection->request_buffer);
    await_client(connection);
  }
  connection->written(request, status);
  dqn_stream_resume(&connection->stream);
}

static void note_response(struct connection *connection, uv_buf_t response)
{
  struct dqc_frame frame = dqn_frame_of(response);
  if (dqn_note_prepared(&connection->prepared, &connection->frame, &frame))
    shutdown(connection->stream.fd, SHUT_RDWR);
  if (frame.type == DQC_RESPONSE_DB) dqn_writer_leave(&connection->writer);
  dqn_note_cluster_state(connection->client->node, &connection->request,
                         &frame);
  connection->has_more_rows =
      frame.type == DQC_RESPONSE_ROWS &&
      dqc_load64(response.base + response.len - DQC_WORD) == DQC_ROWS_PART;
  dqn_drain_end(&connection->drain, connection->client->node);
}

static uv_buf_t response_for_client(struct connection *connection,
                                    uv_buf_t original)
{
  struct dqn_client *client = connection->client;
  struct dqc_buf *admin = &connection->admin_response;
  if (!client->db && client->request.type == DQC_REQUEST_QUERY_SQL &&
      dqn_run_admin_command(&connection->activity, admin))
    return uv_buf_init((char *)admin->data, (unsigned)dqc_buf_len(admin));
  uv_buf_t response = dqn_correct_response(client, &connection->request,
                                           original, connection->failure);
  note_response(connection, response);
  return response;
}

static void finish_injected(struct connection *connection)
{
  struct dqn_client *client = connection->client;
  if (connection->injected == ROLLBACK && client->db &&
      !is_in_transaction(client))
    dqn_note_rollback(client, IDLE_TOO_LONG);
  connection->injected = NULL;
  connection->response.len = 0;
}

static int send_response(struct connection *connection)
{
  uv_buf_t response = connection->response;
  if (connection->has_more_rows)
    await_client(connection);
  else
    response = dqn_writer_finish(&connection->writer, response);
  return dqn_stream_write(&connection->stream, connection->write, response,
                          on_written);
}

static uv_buf_t signed_failure(struct connection *connection, int code,
                               const char *message)
{
  uv_buf_t failure = dqn_encode_failure(connection->failure, code, message);
  dqn_sign_response(connection->failure);
  return failure;
}

/* libdqlite would follow the error with more rows, so that connection ends. */
static void replace_held_response(struct connection *connection)
{
  connection->response =
      signed_failure(connection, connection->confirmation.failure_code,
                     "the node is no longer the leader");
  if (!connection->has_more_rows) return;
  dqn_stream_try_write(&connection->stream, connection->response);
  dqn_stream_abort(&connection->stream);
}

static void release_response(struct connection *connection,
                             enum dqn_confirmation_state state)
{
  dqn_lease_stop_waiting(&connection->confirmation.waiter);
  if (state != DQN_CONFIRMED) replace_held_response(connection);
  connection->write->handle = connection->stream.handle;
  int rc = send_response(connection);
  if (rc) on_written(connection->write, rc);
}

static void on_confirmation_timer(uv_timer_t *timer);

static void await_confirmation(struct connection *connection)
{
  start_timer(connection, on_confirmation_timer, POLL_MS);
  dqn_lease_wait(connection->client->node, &connection->confirmation.waiter);
}

static void on_confirmation_timer(uv_timer_t *timer)
{
  struct connection *connection = timer->data;
  enum dqn_confirmation_state state =
      dqn_confirmation_state(&connection->confirmation, connection->client);
  if (state == DQN_UNCONFIRMED)
    await_confirmation(connection);
  else
    release_response(connection, state);
}

static void on_confirmed(void *connection)
{
  start_timer(connection, on_confirmation_timer, 0);
}

/* Returns true if the frame must wait for a confirmation. */
static int prepare_response(struct connection *connection, uv_buf_t original)
{
  int position = connection->has_more_rows ? 0 : DQN_FIRST_FRAME;
  connection->response = response_for_client(connection, original);
  if (!connection->has_more_rows) position |= DQN_LAST_FRAME;
  if (connection->injected) {
    finish_injected(connection);
    return 0;
  }
  struct dqc_frame frame = dqn_frame_of(connection->response);
  return dqn_confirmation_begin(&connection->confirmation, connection->client,
                                &connection->frame, &frame, position);
}

/* libdqlite writes each frame with one call. It survives an error only if the
 * callback reports it. */
static int write_response(uv_write_t *request, uv_stream_t *handle,
                          const uv_buf_t bufs[], unsigned n,
                          uv_write_cb written)
{
  struct connection *connection = find(handle);
  if (!connection) return dqn_raft_write(request, handle, bufs, n, written);
  DQN_ASSERT(n == 1 && connection->expects == HEADER);
  connection->write = request;
  connection->written = written;
  connection->response_buffer = *bufs;
  int is_held = prepare_response(connection, *bufs);
  dqn_activity_respond(&connection->activity, bufs->base[4],
                       connection->has_more_rows);
  if (!is_held) return send_response(connection);
  if (!connection->has_more_rows) dqn_writer_update_lock(&connection->writer);
  await_confirmation(connection);
  return 0;
}

/* ---- accepting and closing ---- */

static int accept_stream(uv_stream_t *listener, uv_stream_t *handle)
{
  if (!dqn_loop_node) return uv_accept(listener, handle);
  struct connection *connection = calloc(1, sizeof *connection);
  struct dqn_client *client = calloc(1, sizeof *client);
  uv_os_fd_t fd;
  int rc = connection && client ? uv_accept(listener, handle) : UV_ENOMEM;
  if (!rc) rc = uv_fileno((uv_handle_t *)handle, &fd);
  if (!rc && dqn_check_descriptor(fd)) rc = UV_EMFILE;
  if (rc) {
    free(connection);
    free(client);
    return rc;
  }
  client->node = dqn_loop_node;
  client->stream = &connection->stream;
  connection->client = client;
  dqn_writer_init(&connection->writer, client, &connection->prepared);
  dqc_buf_init(&connection->admin_response, dqc_alloc_default);
  uv_timer_init(handle->loop, &connection->timer);
  connection->timer.data = connection;
  connection->confirmation.waiter =
      (struct dqn_waiter){.wake = on_confirmed, .data = connection};
  connection->expects = HANDSHAKE;
  connection->missing = DQC_WORD;
  dqn_stream_open(&connection->stream, handle, on_frame);
  dqn_activity_open(&connection->activity, &connection->writer);
  const struct dqn_handoff *handoff = &connection->stream.handoff;
  if (handoff->tls)
    client->rights =
        handoff->endpoint->rights(handoff->tls, &client->is_killed);
  return 0;
}

/* A node that waits for a client to read its rows could never stop, so such a
 * connection is ended as well. */
void dqn_interrupt_client(const sqlite3 *db)
{
  const struct dqn_node *node = dqn_loop_node;
  for (size_t i = 0; node && i < DQN_STREAM_BUCKETS; i++) {
    for (struct dqn_stream *stream = node->streams[i]; stream;
         stream = stream->next) {
      const struct connection *connection = (struct connection *)stream;
      if (connection->client->db != db) continue;
      dqn_set_flag(&connection->client->is_interrupted, 1);
      if (dqn_is_set(&node->is_stopping) && connection->has_more_rows)
        shutdown(stream->fd, SHUT_RDWR);
    }
  }
}

static void free_connection(uv_handle_t *timer)
{
  free(timer->data);
}

static void on_closed(uv_handle_t *handle)
{
  struct connection *connection = find(handle);
  uv_close_cb closed = connection->closed;
  connection->client->stream = NULL;
  if (!connection->client->db) free(connection->client);
  dqn_forget_statements(&connection->prepared);
  dqn_writer_destroy(&connection->writer);
  dqn_stream_destroy(&connection->stream);
  dqc_buf_free(&connection->admin_response);
  uv_close((uv_handle_t *)&connection->timer, free_connection);
  if (closed) closed(handle);
}

/* A client whose request crosses the shutdown takes this for the response, and
 * so knows that the request has not run. */
static void announce_shutdown(struct connection *connection)
{
  const struct dqn_client *client = connection->client;
  const char *reason = dqn_drain_reason(client->node);
  if (reason && dqn_is_set(&client->node->is_stopping) && client->database &&
      connection->stream.is_reading &&
      connection->writer.state == DQN_WRITER_IDLE)
    dqn_stream_try_write(&connection->stream,
                         signed_failure(connection, DQN_NOT_LEADER, reason));
}

static void close_handle(uv_handle_t *handle, uv_close_cb closed)
{
  struct connection *connection = find(handle);
  if (connection) {
    connection->closed = closed;
    announce_shutdown(connection);
    if (connection->confirmation.waiter.link)
      release_response(connection, DQN_DEPOSED);
    uv_timer_stop(&connection->timer);
    dqn_drain_end(&connection->drain, connection->client->node);
    dqn_activity_close(&connection->activity);
    dqn_stop_listening(connection->client);
    if (connection->client->rights) connection->client->rights = "";
    dqn_writer_leave(&connection->writer);
    dqn_peer_close(connection->peer);
    connection->peer = NULL;
    dqn_stream_close(&connection->stream);
  } else {
    dqn_lease_on_close(dqn_loop_node, handle);
    dqn_outgoing_close(handle);
  }
  uv_close(handle, connection ? on_closed : closed);
}

const struct dqn_hook dqn_connection_hooks[] = {
    {"uv_accept", accept_stream}, {"uv_read_start", read_start},
    {"uv_read_stop", read_stop},  {"uv_write", write_response},
    {"uv_close", close_handle},   {NULL, NULL},
};
