/* The sending half of a session, and its input buffer. reply.c decodes the
 * replies. */
#include "core/session.h"

#include "core/extensions.h"
#include "core/le.h"
#include "core/refusal.h"
#include "core/status.h"

/* A complete LEADER request, used as filler: dqc_session_filler sends it one
 * byte at a time, only so that each byte carries a TCP acknowledgement. LEADER
 * suits this because it is harmless, has a fixed size, and its body is ignored
 * (docs/internals/protocol.md 1.6). The next real request cannot be used
 * instead, because it starts with its size, which is not known yet. */
static const uint8_t LEADER[16] = {1, 0, 0, 0, DQC_REQUEST_LEADER};

/* Bounds on the space reserved for one read. The upper bound makes memory grow
 * with the bytes received, not with the size that a frame announces. */
#define MIN_READ_BYTES ((size_t)16 * 1024)
#define MAX_READ_BYTES ((size_t)256 * 1024)

/* If a read fills the input buffer, more data is probably waiting, so the
 * buffer grows to this size for the next read. */
#define BULK_READ_BYTES ((size_t)64 * 1024)

void dqc_session_init(struct dqc_session *session, struct dqc_alloc alloc,
                      size_t max_message)
{
  memset(session, 0, sizeof *session);
  dqc_buf_init(&session->in, alloc);
  dqc_buf_init(&session->out, alloc);
  dqc_buf_init(&session->queue, alloc);
  dqc_buf_init(&session->names, alloc);
  session->max_message = max_message;
}

void dqc_session_free(struct dqc_session *session)
{
  dqc_buf_free(&session->in);
  dqc_buf_free(&session->out);
  dqc_buf_free(&session->queue);
  dqc_buf_free(&session->names);
  if (session->layer) {
    if (session->layer->close) session->layer->close(session->layer);
    dqc_buf_free(&session->layer->in);
    dqc_buf_free(&session->layer->out);
    session->layer->append = NULL;
    session->layer = NULL;
  }
  session->owed = 0;
  session->filler_bytes = 0;
}

void dqc_session_use_layer(struct dqc_session *session,
                           struct dqc_layer *layer)
{
  dqc_buf_init(&layer->in, session->in.alloc);
  dqc_buf_init(&layer->out, session->in.alloc);
  layer->append = dqc_buf_append;
  session->layer = layer;
}

int dqc_session_fail(struct dqc_session *session, int status,
                     const char *reason)
{
  if (session->status) return session->status;
  session->reason = reason;
  return session->status = status;
}

size_t dqc_session_owed(const struct dqc_session *session)
{
  return session->owed;
}

size_t dqc_session_outstanding(const struct dqc_session *session)
{
  size_t all = dqc_buf_len(&session->queue) / sizeof(struct dqc_expected);
  return all - session->owed;
}

/* Copies the first entry of `queue` to *entry and advances the view past it,
 * leaving the buffer unchanged. Returns false if the view is empty. */
static bool take_entry(struct dqc_bytes *queue, struct dqc_expected *entry)
{
  if (!queue->len) return false;
  memcpy(entry, queue->ptr, sizeof *entry);
  queue->ptr += sizeof *entry;
  queue->len -= sizeof *entry;
  return true;
}

static bool is_sent(const struct dqc_session *session,
                    const struct dqc_expected *expected)
{
  return expected->end + dqc_buf_len(&session->out) <= session->encoded;
}

bool dqc_session_awaits(const struct dqc_session *session, uint64_t *tag)
{
  struct dqc_expected expected;
  struct dqc_bytes queue = dqc_buf_view(&session->queue);
  *tag = 0;
  while (take_entry(&queue, &expected)) {
    if (expected.dropped) continue;
    *tag = expected.tag;
    return is_sent(session, &expected);
  }
  return false;
}

bool dqc_session_awaits_rows(const struct dqc_session *session)
{
  struct dqc_expected expected;
  struct dqc_bytes queue = dqc_buf_view(&session->queue);
  while (take_entry(&queue, &expected)) {
    if (!is_sent(session, &expected)) return false;
    if (expected.response == DQC_RESPONSE_ROWS) return true;
  }
  return false;
}

int dqc_session_fail_unasked(struct dqc_session *session, int type)
{
  if (type == DQC_RESPONSE_FAILURE && dqc_session_is_guarded(session))
    return dqc_session_fail(session, DQC_ECLOSED,
                            "the server closed the connection");
  return dqc_session_fail(
      session, DQC_EPROTO,
      "the server sent a reply that belongs to no request");
}

/* ---- requests ---- */

/* Fails the session if it has unread input although no reply is expected,
 * since those bytes would be mistaken for the next reply. `incomplete` bytes
 * of session->queue are disregarded: they stand for a partly sent request,
 * which cannot have a reply yet. */
static int check_no_stray_input(struct dqc_session *session, size_t incomplete)
{
  if (dqc_buf_len(&session->queue) > incomplete) return DQC_DONE;
  struct dqc_bytes in = dqc_buf_view(&session->in);
  if (in.len == session->current) return DQC_DONE;
  bool has_header = in.len - session->current >= DQC_HEADER;
  return dqc_session_fail_unasked(
      session, has_header ? in.ptr[session->current + 4] : -1);
}

/* Completes the LEADER request that dqc_session_filler has partly sent, by
 * appending its remaining bytes to the output. A real request can then
 * follow. */
static int finish_filler(struct dqc_session *session)
{
  int rc = check_no_stray_input(session, sizeof(struct dqc_expected));
  if (rc) return rc;
  return dqc_buf_append(&session->out, LEADER + session->filler_bytes,
                        sizeof LEADER - session->filler_bytes);
}

static int put_request(struct dqc_session *session,
                       const struct dqc_message *message)
{
  int rc = DQC_DONE;
  if (!session->version_sent) rc = dqc_put_u64(&session->out, DQC_VERSION);
  if (session->filler_bytes) rc = finish_filler(session);
  if (rc) return rc;
  return dqc_message_encode(&session->out, message, session->max_message);
}

int dqc_session_send(struct dqc_session *session,
                     const struct dqc_message *message)
{
  const struct dqc_layout *l = message->layout;
  struct dqc_expected expected = {
      .tag = session->tag, .request = l->number, .response = l->response};
  size_t before = dqc_buf_len(&session->out);
  uint8_t *room;
  if (session->status) return session->status;
  if (dqc_session_refusal(message)) return DQC_EVALUE;
  int rc = check_no_stray_input(session, 0);
  if (rc) return rc;
  rc = dqc_buf_reserve(&session->queue, sizeof expected, &room);
  if (rc) return rc;
  rc = put_request(session, message);
  if (rc) {
    dqc_buf_truncate(&session->out, before);
    return rc;
  }
  session->version_sent = true;
  session->filler_bytes = 0;
  session->encoded += dqc_buf_len(&session->out) - before;
  expected.end = session->encoded;
  if (l->number == DQC_REQUEST_CLUSTER) {
    expected.roles = message->fields[0].word != 0;
  }
  memcpy(room, &expected, sizeof expected);
  dqc_buf_commit(&session->queue, sizeof expected);
  return DQC_DONE;
}

struct dqc_mark dqc_session_mark(const struct dqc_session *session)
{
  struct dqc_mark mark = {dqc_buf_len(&session->out),
                          dqc_buf_len(&session->queue), session->encoded,
                          session->version_sent, session->filler_bytes};
  return mark;
}

void dqc_session_undo(struct dqc_session *session, const struct dqc_mark *mark)
{
  dqc_buf_truncate(&session->out, mark->out);
  dqc_buf_truncate(&session->queue, mark->queue);
  session->encoded = mark->encoded;
  session->version_sent = mark->version_sent;
  session->filler_bytes = mark->filler_bytes;
}

struct dqc_bytes dqc_session_pending(const struct dqc_session *session)
{
  return dqc_buf_view(&session->out);
}

size_t dqc_session_unsent(const struct dqc_session *session)
{
  size_t pending = dqc_buf_len(&session->out);
  if (!session->layer) return pending;
  return session->status ? 0 : pending + dqc_buf_len(&session->layer->out);
}

struct dqc_bytes dqc_session_output(struct dqc_session *session)
{
  struct dqc_layer *layer = session->layer;
  struct dqc_bytes pending = dqc_session_pending(session);
  if (!layer) return pending;
  if (pending.len && layer->encode(layer, pending)) {
    dqc_buf_consume(&session->out, pending.len);
  }
  if (dqc_buf_len(&layer->out) == 0 && layer->broken) {
    dqc_session_fail(session, DQC_ECLOSED, layer->broken);
  }
  return dqc_buf_view(&layer->out);
}

void dqc_session_sent(struct dqc_session *session, size_t n)
{
  dqc_buf_consume(session->layer ? &session->layer->out : &session->out, n);
}

bool dqc_session_is_guarded(const struct dqc_session *session)
{
  return (session->extra & 0xFF00) == DQC_GUARDED;
}

/* ---- filler: single bytes sent only to carry a TCP acknowledgement ---- */

struct dqc_bytes dqc_session_filler(struct dqc_session *session)
{
  struct dqc_bytes none = {NULL, 0},
                   byte = {LEADER + session->filler_bytes, 1};
  uint8_t *room;
  if (session->status || session->layer) return none;
  /* A guarded node (one with our hooks) sets TCP_NODELAY, so it never waits
   * for our acknowledgement and needs no filler byte. */
  if (dqc_session_is_guarded(session)) return none;
  if (dqc_buf_len(&session->out)) return none;
  if (dqc_session_outstanding(session) == 0) return none;
  if (session->filler_bytes) return byte;
  int rc =
      dqc_buf_reserve(&session->queue, sizeof(struct dqc_expected), &room);
  return rc ? none : byte;
}

void dqc_session_filler_sent(struct dqc_session *session)
{
  struct dqc_expected expected = {session->encoded + sizeof LEADER,
                                  0,
                                  DQC_REQUEST_LEADER,
                                  DQC_RESPONSE_SERVER,
                                  false,
                                  true};
  if (session->filler_bytes == 0) {
    /* cannot fail: dqc_session_filler has reserved the memory */
    dqc_buf_append(&session->queue, &expected, sizeof expected);
    session->owed++;
  }
  session->filler_bytes = (session->filler_bytes + 1) % sizeof LEADER;
  session->encoded++;
}

/* ---- input ---- */

/* Returns how many bytes to reserve for the next read. `input` is the part of
 * the next frame that has already arrived. */
static size_t read_size(const struct dqc_session *session,
                        struct dqc_bytes input)
{
  struct dqc_frame frame;
  size_t need, want = MIN_READ_BYTES;
  if (session->body) return BULK_READ_BYTES;
  bool filled = session->in.size > 0 && dqc_buf_room(&session->in) == 0;
  if (filled && dqc_buf_len(&session->in) + want < BULK_READ_BYTES) {
    want = BULK_READ_BYTES - dqc_buf_len(&session->in);
  }
  if (dqc_frame_next(input, session->max_message, &frame, &need) ==
          DQC_WANT_READ &&
      need - input.len > want) {
    want =
        need - input.len < MAX_READ_BYTES ? need - input.len : MAX_READ_BYTES;
  }
  return want;
}

int dqc_session_room(struct dqc_session *session, uint8_t **room, size_t *size)
{
  struct dqc_bytes input = dqc_buf_view(&session->in);
  struct dqc_buf *to = session->layer ? &session->layer->in : &session->in;
  *size = 0;
  if (session->current) input.ptr += session->current;
  input.len -= session->current;
  int rc = dqc_buf_reserve(to, read_size(session, input), room);
  if (!rc) *size = dqc_buf_room(to);
  return rc;
}

/* Decodes the layer's input into the session's input buffer. */
static int decode_layer_input(struct dqc_session *session)
{
  struct dqc_layer *layer = session->layer;
  size_t n = 1;
  while (n && dqc_buf_len(&layer->in)) {
    uint8_t *room;
    int rc = dqc_buf_reserve(&session->in, DQC_LAYER_CHUNK_BYTES, &room);
    if (rc) return dqc_session_fail(session, rc, "out of memory");
    n = layer->decode(layer, room, dqc_buf_room(&session->in));
    dqc_buf_commit(&session->in, n);
    /* The layer advances layer->in itself. Consuming 0 bytes rewinds the
     * buffer, or frees a large one, if it is now empty. */
    dqc_buf_consume(&layer->in, 0);
  }
  return DQC_DONE;
}

void dqc_session_received(struct dqc_session *session, size_t n)
{
  dqc_buf_commit(session->layer ? &session->layer->in : &session->in, n);
  if (session->layer) (void)decode_layer_input(session);
}

int dqc_session_feed(struct dqc_session *session, struct dqc_bytes bytes)
{
  if (session->status) return session->status;
  if (!session->layer) {
    return dqc_buf_append(&session->in, bytes.ptr, bytes.len);
  }
  int rc = dqc_buf_append(&session->layer->in, bytes.ptr, bytes.len);
  return rc ? rc : decode_layer_input(session);
}
