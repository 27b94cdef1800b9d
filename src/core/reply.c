/* The receiving half of a session: decodes replies and matches them with their
 * requests. */
#include "core/session.h"

#include "core/extensions.h"
#include "core/le.h"
#include "core/status.h"

static int next_frame(struct dqc_session *session, struct dqc_frame *frame)
{
  size_t need;
  int rc = dqc_frame_next(dqc_buf_view(&session->in), session->max_message,
                          frame, &need);
  switch (rc) {
  case DQC_DONE:
    session->current = need;
    session->extra = frame->extra;
    return DQC_DONE;
  case DQC_WANT_READ: return DQC_WANT_READ;
  case DQC_ETOOBIG:
    return dqc_session_fail(
        session, rc,
        "the server sent a frame larger than max_message_size: raise the "
        "limit, or check that a dqlite node is listening there");
  default:
    return dqc_session_fail(session, rc,
                            "the server sent a frame without a body");
  }
}

/* Checks that all frames of a result have the same columns. */
static int check_columns(struct dqc_session *session,
                         const struct dqc_rows *rows)
{
  if (session->in_result) {
    if (rows->columns != session->columns ||
        !dqc_rows_same_names(dqc_buf_view(&session->names), rows->names,
                             rows->columns)) {
      return dqc_session_fail(
          session, DQC_EPROTO,
          "the server changed the columns within a result");
    }
    return DQC_DONE;
  }
  if (!rows->more) return DQC_DONE;
  dqc_buf_consume(&session->names, dqc_buf_len(&session->names));
  session->columns = rows->columns;
  int rc = dqc_buf_append(&session->names, rows->names.ptr, rows->names.len);
  return rc ? dqc_session_fail(session, rc, "out of memory") : DQC_DONE;
}

static int match_request(struct dqc_session *session, uint8_t type,
                         struct dqc_expected *expected)
{
  struct dqc_bytes queue = dqc_buf_view(&session->queue);
  if (queue.len == 0) return dqc_session_fail_unasked(session, type);
  memcpy(expected, queue.ptr, sizeof *expected);
  if (expected->end > session->encoded) {
    return dqc_session_fail(session, DQC_EPROTO,
                            "the server replied to an incomplete request");
  }
  if (type == expected->response || type == DQC_RESPONSE_FAILURE) {
    return DQC_DONE;
  }
  return dqc_session_fail(
      session, DQC_EPROTO,
      "the server sent a reply that does not match the request");
}

static const char UNREADABLE[] = "the server sent a reply that cannot be read";

#define PAGE_BYTES 4096

/* Returns the error message for a frame that could not be decoded. One cause
 * gets its own message: a server stops adding rows to a ROWS frame at 4096
 * bytes, so if the column names alone reach that size, it sends frames without
 * rows forever. */
static const char *decode_error_text(const struct dqc_frame *frame,
                                     const struct dqc_message *message)
{
  const struct dqc_rows *rows = &message->fields[0].rows;
  if (frame->type != DQC_RESPONSE_ROWS || !rows->more ||
      2 * DQC_WORD + rows->names.len < PAGE_BYTES) {
    return UNREADABLE;
  }
  return "the column names exceed the 4 KB that servers can return: select "
         "fewer columns, or give them shorter names with AS";
}

/* Restores the usual end of a ROWS frame in the input buffer (extensions.h). */
static void take_rowid(struct dqc_session *session, struct dqc_bytes body)
{
  uint8_t *end = (uint8_t *)body.ptr + body.len - DQC_WORD;
  session->rowid = (int64_t)dqc_load64(end);
  dqc_store64(end, DQC_ROWS_DONE);
}

static int decode(struct dqc_session *session, const struct dqc_frame *frame,
                  struct dqc_reply *reply)
{
  if (frame->type == DQC_RESPONSE_ROWS &&
      dqc_session_rowid_flag(session) == DQC_NEW_ROWID)
    take_rowid(session, frame->body);
  int rc = dqc_message_decode(frame, DQC_TO_CLIENT, &reply->message);
  if (rc)
    return dqc_session_fail(session, rc,
                            decode_error_text(frame, &reply->message));
  reply->last = true;
  if (frame->type != DQC_RESPONSE_ROWS) return DQC_DONE;
  const struct dqc_rows *rows = &reply->message.fields[0].rows;
  reply->last = !rows->more;
  return check_columns(session, rows);
}

static int next_whole_frame(struct dqc_session *session,
                            struct dqc_reply *reply,
                            struct dqc_expected *expected)
{
  struct dqc_frame frame;
  int rc = next_frame(session, &frame);
  if (!rc) rc = match_request(session, frame.type, expected);
  return rc ? rc : decode(session, &frame, reply);
}

/* ---- streaming a FILES reply in parts ---- */

/* True if the next input belongs to a FILES reply that is streamed in
 * parts. */
static bool is_split(const struct dqc_session *session)
{
  if (!session->splits_files) return false;
  struct dqc_bytes input = dqc_buf_view(&session->in);
  return session->body ||
         (input.len >= DQC_HEADER && input.ptr[4] == DQC_RESPONSE_FILES);
}

/* Starts streaming a FILES reply: consumes the frame header and the file
 * count, and sets session->body to the number of bytes that remain. */
static int begin_files(struct dqc_session *session)
{
  struct dqc_bytes input = dqc_buf_view(&session->in);
  uint64_t words = dqc_load32(input.ptr);
  if (words == 0) return dqc_session_fail(session, DQC_EPROTO, UNREADABLE);
  if (input.len < DQC_HEADER + DQC_WORD) return DQC_WANT_READ;
  session->body = (words - 1) * DQC_WORD;
  dqc_buf_consume(&session->in, DQC_HEADER + DQC_WORD);
  return DQC_DONE;
}

/* Reads the name and the size of the next file. */
static int begin_file(struct dqc_session *session, struct dqc_bytes *input,
                      struct dqc_bytes *name)
{
  struct dqc_bytes rest = *input;
  if (rest.len > session->body) rest.len = (size_t)session->body;
  size_t len = rest.len;
  int rc = dqc_take_text(&rest, name);
  if (!rc) rc = dqc_take_u64(&rest, &session->file);
  if (rc && len < PAGE_BYTES && len < session->body) return DQC_WANT_READ;
  len -= rest.len;
  session->body -= len;
  if (rc || session->file > session->body) {
    return dqc_session_fail(session, DQC_EPROTO, UNREADABLE);
  }
  input->ptr += len;
  input->len -= len;
  return DQC_DONE;
}

static int next_part(struct dqc_session *session, struct dqc_reply *reply)
{
  struct dqc_part *part = &reply->part;
  int rc = session->body ? DQC_DONE : begin_files(session);
  if (rc) return rc;
  struct dqc_bytes input = dqc_buf_view(&session->in);
  size_t len = input.len;
  memset(reply, 0, sizeof *reply);
  if (session->file == 0 && session->body) {
    rc = begin_file(session, &input, &part->name);
  } else if (len == 0 && session->body) {
    rc = DQC_WANT_READ;
  }
  if (rc) return rc;
  part->content = input;
  if (input.len > session->file) part->content.len = (size_t)session->file;
  session->file -= part->content.len;
  session->body -= part->content.len;
  session->current = len - input.len + part->content.len;
  reply->message.layout = dqc_layout_of(DQC_TO_CLIENT, DQC_RESPONSE_FILES, 0);
  reply->last = session->body == 0;
  return DQC_DONE;
}

/* ---- reading the next reply, whole or streamed ---- */

static int next_reply(struct dqc_session *session, struct dqc_reply *reply,
                      struct dqc_expected *expected)
{
  int rc;
  dqc_buf_consume(&session->in, session->current);
  session->current = 0;
  if (is_split(session)) {
    rc = match_request(session, DQC_RESPONSE_FILES, expected);
    if (!rc) rc = next_part(session, reply);
  } else {
    rc = next_whole_frame(session, reply, expected);
  }
  if (rc) return rc;
  session->in_result = !reply->last;
  if (reply->last) dqc_buf_consume(&session->queue, sizeof *expected);
  return DQC_DONE;
}

int dqc_session_next(struct dqc_session *session, struct dqc_reply *reply)
{
  struct dqc_expected expected;
  if (session->status) return session->status;
  for (;;) {
    int rc = next_reply(session, reply, &expected);
    if (rc == DQC_WANT_READ && session->layer && session->layer->broken) {
      return dqc_session_fail(session, DQC_ECLOSED, session->layer->broken);
    }
    if (rc) return rc;
    if (!expected.dropped) break;
    session->owed--;
  }
  reply->tag = expected.tag;
  reply->request = expected.request;
  reply->roles = expected.roles;
  return DQC_DONE;
}
