/* Details of a session: its greeting, unexpected bytes, how long a reply is
 * valid, and memory. */
#include "core/session.h"

#include <string.h>

#include "core/extensions.h"
#include "core/le.h"
#include "core/status.h"
#include "support/check.h"
#include "support/failing.h"
#include "support/make.h"
#include "support/talk.h"
#include "support/vectors.h"

static struct vectors vectors;

/* The version word precedes the first request, and no other. */
static void test_greeting(void)
{
  struct dqc_session session;
  struct dqc_message leader = make_request("LEADER");
  talk_init(&session);
  CHECK_EQ(dqc_session_pending(&session).len, 0);
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_DONE);
  CHECK_EQ(dqc_session_pending(&session).len, 24);
  CHECK_EQ(dqc_load64(dqc_session_pending(&session).ptr), DQC_VERSION);
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_DONE);
  CHECK_EQ(dqc_session_pending(&session).len, 40);
  dqc_session_sent(&session, 10);
  CHECK_EQ(dqc_session_pending(&session).len, 30);
  dqc_session_sent(&session, 30);
  CHECK_EQ(dqc_session_pending(&session).len, 0);
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_DONE);
  CHECK_EQ(dqc_session_pending(&session).len, 16);
  dqc_session_free(&session);
}

/* Unexpected bytes, even a single one, end the session at the next send:
 * they would be taken for its reply. */
static void check_unasked(size_t n)
{
  struct dqc_session session;
  struct text log;
  struct dqc_message interrupt = make_request("INTERRUPT");
  const struct vector *v = vectors_find(&vectors, "empty_interrupt");
  talk_init(&session);
  text_init(&log);
  CHECK_EQ(talk_send(&session, &interrupt), DQC_DONE);
  CHECK_EQ(dqc_session_feed(&session, vector_bytes(v)), DQC_DONE);
  CHECK_EQ(dqc_session_feed(&session, bytes_from(v->bytes, n)), DQC_DONE);
  CHECK_EQ(talk_next(&session, &log), DQC_DONE);
  int expected = n ? DQC_EPROTO : DQC_DONE;
  CHECK_EQ(dqc_session_send(&session, &interrupt), expected);
  CHECK_EQ(dqc_session_pending(&session).len, n ? 0 : 16);
  CHECK_EQ(session.status, expected);
  CHECK_EQ(talk_next(&session, &log), n ? DQC_EPROTO : DQC_WANT_READ);
  dqc_session_free(&session);
  text_free(&log);
}

static void test_unasked_before_first(void)
{
  struct dqc_session session;
  struct dqc_message leader = make_request("LEADER");
  talk_init(&session);
  CHECK_EQ(dqc_session_feed(&session, bytes_of("x")), DQC_DONE);
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_EPROTO);
  CHECK_EQ(dqc_session_pending(&session).len, 0);
  dqc_session_free(&session);
}

/* Bytes of a reply that is still arriving do not prevent the next request. */
static void test_send_in_reply(void)
{
  struct dqc_session session;
  struct text log;
  struct dqc_message interrupt = make_request("INTERRUPT");
  const struct vector *v = vectors_find(&vectors, "empty_interrupt");
  talk_init(&session);
  text_init(&log);
  CHECK_EQ(talk_send(&session, &interrupt), DQC_DONE);
  CHECK_EQ(dqc_session_feed(&session, bytes_from(v->bytes, 9)), DQC_DONE);
  CHECK_EQ(talk_next(&session, &log), DQC_WANT_READ);
  CHECK_EQ(talk_send(&session, &interrupt), DQC_DONE);
  CHECK_EQ(dqc_session_feed(&session, bytes_from(v->bytes + 9, v->len - 9)),
           DQC_DONE);
  CHECK_EQ(talk_next(&session, &log), DQC_DONE);
  CHECK_EQ(talk_next(&session, &log), DQC_WANT_READ);
  CHECK_EQ(dqc_session_outstanding(&session), 1);
  dqc_session_free(&session);
  text_free(&log);
}

/* Is an answer expected? Checks that the tag is that of the oldest
 * unanswered request, or 0. */
static void check_awaits(const struct dqc_session *session, int awaits,
                         uint64_t tag)
{
  uint64_t found = 99;
  CHECK_EQ(dqc_session_awaits(session, &found), awaits);
  CHECK_EQ(found, tag);
}

static int send_tagged(struct dqc_session *session, const char *name,
                       uint64_t tag)
{
  struct dqc_message message = make_request(name);
  session->tag = tag;
  return dqc_session_send(session, &message);
}

/* An answer is expected to requests that were sent completely, not to
 * pending ones. */
static void test_awaits(void)
{
  struct dqc_session session;
  struct text log;
  const struct vector *v = vectors_find(&vectors, "empty_interrupt");
  talk_init(&session);
  text_init(&log);
  check_awaits(&session, 0, 0);
  CHECK_EQ(send_tagged(&session, "INTERRUPT", 7), DQC_DONE);
  CHECK_EQ(send_tagged(&session, "INTERRUPT", 8), DQC_DONE);
  check_awaits(&session, 0, 7);
  size_t pending = dqc_session_pending(&session).len;
  size_t one = (pending - 8) / 2; /* after the version word */
  dqc_session_sent(&session, 8 + one - 1);
  check_awaits(&session, 0, 7);
  dqc_session_sent(&session, 1);
  check_awaits(&session, 1, 7);
  CHECK_EQ(dqc_session_feed(&session, vector_bytes(v)), DQC_DONE);
  CHECK_EQ(talk_next(&session, &log), DQC_DONE);
  CHECK_EQ(dqc_session_outstanding(&session), 1);
  check_awaits(&session, 0, 8);
  dqc_session_sent(&session, one);
  check_awaits(&session, 1, 8);
  dqc_session_free(&session);
  check_awaits(&session, 0, 0);
  text_free(&log);
}

/* Rows are expected if any request that was sent is answered by rows. */
static void test_awaits_rows(void)
{
  struct dqc_session session;
  struct text log;
  talk_init(&session);
  text_init(&log);
  CHECK(!dqc_session_awaits_rows(&session));
  CHECK_EQ(send_tagged(&session, "INTERRUPT", 0), DQC_DONE);
  dqc_session_sent(&session, dqc_session_pending(&session).len);
  CHECK(!dqc_session_awaits_rows(&session));
  CHECK_EQ(send_tagged(&session, "QUERY_SQL", 0), DQC_DONE);
  dqc_session_sent(&session, dqc_session_pending(&session).len - 1);
  CHECK(!dqc_session_awaits_rows(&session));
  dqc_session_sent(&session, 1);
  CHECK(dqc_session_awaits_rows(&session));
  static const char *const answers[] = {"empty_interrupt", "rows_small_part",
                                        "rows_small_last"};
  for (int i = 0; i < 3; i++) {
    CHECK(dqc_session_awaits_rows(&session));
    struct dqc_bytes answer = vector_bytes(vectors_find(&vectors, answers[i]));
    CHECK_EQ(dqc_session_feed(&session, answer), DQC_DONE);
    CHECK_EQ(talk_next(&session, &log), DQC_DONE);
  }
  CHECK(!dqc_session_awaits_rows(&session));
  dqc_session_free(&session);
  text_free(&log);
}

/* Each reply has the tag of its request, as has each frame of a result. */
static void test_tags(void)
{
  struct dqc_session session;
  struct dqc_reply reply;
  static const struct {
    const char *answer;
    uint64_t tag;
  } replies[] = {{"rows_small_part", UINT64_MAX},
                 {"rows_small_last", UINT64_MAX},
                 {"empty_interrupt", 0},
                 {"failure_unique", 5}};
  talk_init(&session);
  CHECK_EQ(send_tagged(&session, "QUERY_SQL", UINT64_MAX), DQC_DONE);
  CHECK_EQ(send_tagged(&session, "INTERRUPT", 0), DQC_DONE);
  CHECK_EQ(send_tagged(&session, "EXEC_SQL", 5), DQC_DONE);
  session.tag = 6;
  dqc_session_sent(&session, dqc_session_pending(&session).len);
  for (int i = 0; i < 4; i++) {
    const struct vector *v = vectors_find(&vectors, replies[i].answer);
    CHECK_EQ(dqc_session_feed(&session, vector_bytes(v)), DQC_DONE);
    CHECK_EQ(dqc_session_next(&session, &reply), DQC_DONE);
    CHECK_EQ(reply.tag, replies[i].tag);
  }
  dqc_session_free(&session);
}

/* ---- taking requests back ---- */

/* Adds two requests and takes them back: nothing of them is left. Before
 * the first request (`sent` is 0), the greeting is taken back, too. */
static void check_undo(int sent)
{
  struct dqc_session session;
  talk_init(&session);
  for (int i = 0; i < sent; i++) {
    CHECK_EQ(send_tagged(&session, "LEADER", 1), DQC_DONE);
  }
  size_t pending = dqc_session_pending(&session).len;
  struct dqc_mark mark = dqc_session_mark(&session);
  CHECK_EQ(send_tagged(&session, "QUERY_SQL", 2), DQC_DONE);
  CHECK_EQ(send_tagged(&session, "INTERRUPT", 3), DQC_DONE);
  dqc_session_undo(&session, &mark);
  CHECK_EQ(dqc_session_pending(&session).len, pending);
  CHECK_EQ(dqc_session_outstanding(&session), sent);
  CHECK_EQ(send_tagged(&session, "LEADER", 1), DQC_DONE);
  CHECK_EQ(dqc_session_pending(&session).len, 8 + 16 * (sent + 1));
  CHECK_EQ(dqc_load64(dqc_session_pending(&session).ptr), DQC_VERSION);
  dqc_session_sent(&session, 8 + 16 * (size_t)sent);
  check_awaits(&session, sent > 0, 1);
  dqc_session_sent(&session, 16);
  check_awaits(&session, 1, 1);
  dqc_session_free(&session);
}

/* Taking a request back does not change what dqc_session_filler has begun:
 * the next request completes it. */
static void test_undo_filler(void)
{
  struct dqc_session session;
  talk_init(&session);
  CHECK_EQ(send_tagged(&session, "LEADER", 1), DQC_DONE);
  dqc_session_sent(&session, dqc_session_pending(&session).len);
  CHECK_EQ(dqc_session_filler(&session).len, 1);
  dqc_session_filler_sent(&session);
  struct dqc_mark mark = dqc_session_mark(&session);
  for (int i = 0; i < 2; i++) {
    CHECK_EQ(send_tagged(&session, "LEADER", 2), DQC_DONE);
    CHECK_EQ(dqc_session_pending(&session).len, 15 + 16);
    CHECK_EQ(dqc_session_outstanding(&session), 2);
    CHECK_EQ(dqc_session_owed(&session), 1);
    dqc_session_undo(&session, &mark);
    CHECK_EQ(dqc_session_pending(&session).len, 0);
    CHECK_EQ(dqc_session_outstanding(&session), 1);
    CHECK_EQ(dqc_session_owed(&session), 1);
  }
  dqc_session_free(&session);
}

/* A reply stays valid while requests are sent. Only feeding bytes or asking
 * for the next reply ends it. */
static void test_reply_stays(void)
{
  struct dqc_session session;
  struct dqc_reply reply;
  struct dqc_message query = make_request("QUERY_SQL");
  const struct vector *v = vectors_find(&vectors, "rows_small_last");
  talk_init(&session);
  CHECK_EQ(talk_send(&session, &query), DQC_DONE);
  CHECK_EQ(dqc_session_feed(&session, vector_bytes(v)), DQC_DONE);
  CHECK_EQ(dqc_session_next(&session, &reply), DQC_DONE);
  for (int i = 0; i < 100; i++) {
    if (dqc_session_send(&session, &query)) check_fatal("not sent");
  }
  CHECK_EQ(reply.message.fields[0].rows.rows.len, 24);
  CHECK(memcmp(reply.message.fields[0].rows.rows.ptr, v->bytes + 32, 24) == 0);
  dqc_session_free(&session);
}

/* A huge reply that is announced takes no memory before it arrives. */
static void test_memory(void)
{
  struct failing failing;
  struct dqc_session session;
  struct dqc_reply reply;
  static const uint8_t header[] = {0, 0, 0, 8, DQC_RESPONSE_ROWS, 0, 0, 0};
  static uint8_t body[4096];
  struct dqc_message query = make_request("QUERY_SQL");
  failing_init(&failing, 0);
  dqc_session_init(&session, failing.alloc, DQC_FRAME_MAX);
  CHECK_EQ(talk_send(&session, &query), DQC_DONE);
  struct dqc_bytes from = bytes_from(header, sizeof header);
  int rc = talk_read(&session, &from, 8);
  CHECK_EQ(rc, DQC_DONE);
  for (int i = 0; i < 100; i++) {
    rc = dqc_session_next(&session, &reply);
    from = bytes_from(body, sizeof body);
    if (talk_read(&session, &from, sizeof body)) check_fatal("no memory");
  }
  CHECK_EQ(rc, DQC_WANT_READ);
  CHECK(failing.held < 100 * sizeof body + 1024 * 1024);
  dqc_session_free(&session);
  CHECK_EQ(failing.held, 0);
}

/* Part of a result: one column, one row. */
static const uint8_t part[48] = {5,    0,    0,    0,    DQC_RESPONSE_ROWS,
                                 0,    0,    0, /* the header */
                                 1,    0,    0,    0,    0,
                                 0,    0,    0, /* columns */
                                 'a',  0,    0,    0,    0,
                                 0,    0,    0, /* its name */
                                 1,    0,    0,    0,    0,
                                 0,    0,    0, /* INTEGER */
                                 7,    0,    0,    0,    0,
                                 0,    0,    0, /* 7 */
                                 0xee, 0xee, 0xee, 0xee, 0xee,
                                 0xee, 0xee, 0xee};

/* Reads as many bytes as there is room for, and takes the replies. Returns
 * the room. */
static size_t read_room(struct dqc_session *session, struct dqc_bytes *from,
                        size_t most)
{
  struct dqc_reply reply;
  size_t before = from->len;
  if (talk_read(session, from, most)) check_fatal("no memory");
  int rc;
  do {
    rc = dqc_session_next(session, &reply);
  } while (rc == DQC_DONE);
  CHECK_EQ(rc, DQC_WANT_READ);
  return before - from->len;
}

/* While a result arrives faster than it is read, each read gets larger: 64
 * KiB, including the rest of the previous one. */
static void test_room(void)
{
  static uint8_t stream[48 * 8192];
  struct dqc_session session;
  struct dqc_bytes from = bytes_from(stream, sizeof stream);
  struct dqc_message query = make_request("QUERY_SQL");
  for (size_t i = 0; i < sizeof stream; i++) stream[i] = part[i % 48];
  talk_init(&session);
  CHECK_EQ(talk_send(&session, &query), DQC_DONE);
  size_t all = read_room(&session, &from, sizeof stream);
  CHECK_EQ(all, 16 * 1024);
  for (int i = 0; i < 4; i++) {
    size_t left = all % sizeof part;
    size_t room = read_room(&session, &from, sizeof stream);
    CHECK_EQ(room + left, 64 * 1024);
    all += room;
  }
  read_room(&session, &from, 10);
  CHECK_EQ(session.in.size, 64 * 1024);
  dqc_session_free(&session);
}

/* Reads FILES in parts, of which `most` bytes arrive at once. Adds the names,
 * in brackets, and the contents to the log. */
static int read_parts(struct dqc_bytes frame, size_t most, struct text *log)
{
  struct dqc_session session;
  struct dqc_reply reply = {0};
  struct dqc_message dump = make_request("DUMP");
  int rc = DQC_WANT_READ;
  dqc_session_init(&session, dqc_alloc_default, 16);
  session.splits_files = true;
  CHECK_EQ(talk_send(&session, &dump), DQC_DONE);
  while (!reply.last &&
         (rc == DQC_DONE || (rc == DQC_WANT_READ && frame.len))) {
    if (rc) CHECK_EQ(talk_read(&session, &frame, most), DQC_DONE);
    rc = dqc_session_next(&session, &reply);
    if (rc) continue;
    if (reply.part.name.ptr) {
      text_add(log, "[");
      text_add_bytes(log, reply.part.name);
      text_add(log, "]");
    }
    text_add_bytes(log, reply.part.content);
  }
  CHECK_EQ(dqc_session_outstanding(&session), !reply.last);
  if (reply.last) CHECK_EQ(talk_next(&session, log), DQC_WANT_READ);
  dqc_session_free(&session);
  return rc;
}

static void check_parts(struct dqc_bytes frame, int status, const char *wanted)
{
  for (size_t most = 1; most <= frame.len; most++) {
    struct text log;
    text_init(&log);
    CHECK_EQ(read_parts(frame, most, &log), status);
    CHECK_TEXT(log.s ? log.s : "", wanted);
    text_free(&log);
  }
}

/* The number of the files is not read, only that they fill the frame. */
static void test_parts(void)
{
  uint8_t frame[] = "\7\0\0\0\11\0\0\0" /* 7 words */
                    "\2\0\0\0\0\0\0\0"
                    "a\0\0\0\0\0\0\0\20\0\0\0\0\0\0\0" /* 16 bytes */
                    "0123456789abcdef"
                    "a-wal\0\0\0\0\0\0\0\0\0\0"; /* none */
  struct dqc_bytes all = bytes_from(frame, sizeof frame);
  CHECK_EQ(all.len, 64);
  check_parts(all, DQC_DONE, "[a]0123456789abcdef[a-wal]");
  check_parts(bytes_from(frame, 63), DQC_WANT_READ, "[a]0123456789abcdef");
  frame[56] = 1; /* more bytes than the frame has */
  check_parts(all, DQC_EPROTO, "[a]0123456789abcdef");
  memset(frame + 48, 'x', 16); /* a name without an end */
  check_parts(all, DQC_EPROTO, "[a]0123456789abcdef");
  frame[0] = 1;
  check_parts(bytes_from(frame, 16), DQC_DONE, "");
  frame[0] = 0;
  check_parts(bytes_from(frame, 16), DQC_EPROTO, "");
}

static void test_fail(void)
{
  struct dqc_session session;
  struct dqc_message leader = make_request("LEADER");
  talk_init(&session);
  dqc_session_fail(&session, DQC_ETIMEOUT, "too late");
  dqc_session_fail(&session, DQC_ECLOSED, "closed");
  CHECK_EQ(session.status, DQC_ETIMEOUT);
  CHECK_TEXT(session.reason, "too late");
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_ETIMEOUT);
  CHECK_EQ(dqc_session_feed(&session, bytes_of("x")), DQC_ETIMEOUT);
  dqc_session_free(&session);
  dqc_session_free(&session);
}

/* A guarded node that stops sends its idle clients a FAILURE. */
static void test_unasked_failure(uint16_t extra, int expected)
{
  struct dqc_session session;
  dqc_session_init(&session, dqc_alloc_default, DQC_FRAME_MAX);
  session.extra = extra;
  CHECK_EQ(dqc_session_fail_unasked(&session, DQC_RESPONSE_FAILURE), expected);
  dqc_session_free(&session);
}

int main(void)
{
  vectors_load(&vectors, "spec/vectors/responses.txt");
  TEST(test_greeting());
  TEST(check_unasked(0));
  TEST(check_unasked(1));
  TEST(check_unasked(16));
  TEST(test_unasked_before_first());
  TEST(test_send_in_reply());
  TEST(test_awaits());
  TEST(test_awaits_rows());
  TEST(test_tags());
  TEST(check_undo(0));
  TEST(check_undo(2));
  TEST(test_undo_filler());
  TEST(test_reply_stays());
  TEST(test_memory());
  TEST(test_room());
  TEST(test_parts());
  TEST(test_fail());
  vectors_free(&vectors);
  TEST(test_unasked_failure(DQC_GUARDED, DQC_ECLOSED));
  TEST(test_unasked_failure(0, DQC_EPROTO));
  return check_done();
}
