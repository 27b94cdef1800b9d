/* A session whose bytes go through a layer, as with TLS. This one inverts
 * them. */
#include "core/session.h"

#include "core/status.h"
#include "support/check.h"
#include "support/failing.h"
#include "support/make.h"
#include "support/talk.h"
#include "support/vectors.h"

static struct vectors vectors;
static int is_ready; /* does the layer take requests? */
static int closings;

static void invert(uint8_t *to, struct dqc_bytes bytes)
{
  for (size_t i = 0; i < bytes.len; i++) to[i] = (uint8_t)~bytes.ptr[i];
}

static bool encode(struct dqc_layer *layer, struct dqc_bytes bytes)
{
  uint8_t inverted[64];
  if (!is_ready || layer->broken) return false;
  CHECK(bytes.len <= sizeof inverted);
  invert(inverted, bytes);
  return layer->append(&layer->out, inverted, bytes.len) == DQC_DONE;
}

/* Converts a few bytes at a time. */
static size_t decode(struct dqc_layer *layer, uint8_t *room, size_t size)
{
  struct dqc_bytes bytes = dqc_buf_view(&layer->in);
  CHECK(size >= DQC_LAYER_CHUNK_BYTES);
  if (bytes.len > 7) bytes.len = 7;
  invert(room, bytes);
  layer->in.begin += bytes.len;
  return bytes.len;
}

static void close(struct dqc_layer *layer)
{
  (void)layer;
  closings++;
}

static void begin(struct dqc_session *session, struct dqc_layer *layer)
{
  *layer =
      (struct dqc_layer){.encode = encode, .decode = decode, .close = close};
  talk_init(session);
  dqc_session_use_layer(session, layer);
  is_ready = 1;
}

static void test_requests(void)
{
  struct dqc_session session;
  struct dqc_layer layer;
  struct dqc_message leader = make_request("LEADER");
  begin(&session, &layer);
  is_ready = 0;
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_DONE);
  CHECK_EQ(dqc_session_output(&session).len, 0);
  CHECK_EQ(dqc_session_unsent(&session), 24);
  is_ready = 1;
  CHECK_EQ(dqc_session_output(&session).len, 24);
  CHECK_EQ(dqc_session_output(&session).ptr[0], 0xfe);
  CHECK_EQ(dqc_session_pending(&session).len, 0);
  dqc_session_sent(&session, 10);
  CHECK_EQ(dqc_session_unsent(&session), 14);
  CHECK_EQ(dqc_session_filler(&session).len, 0);
  dqc_session_sent(&session, 14);
  CHECK_EQ(dqc_session_unsent(&session), 0);
  CHECK_EQ(dqc_session_filler(&session).len, 0);
  dqc_session_free(&session);
}

/* `feeds`: copies the reply instead of reading it into the session's room. */
static void check_reply(int feeds)
{
  struct dqc_session session;
  struct dqc_layer layer;
  struct text log;
  uint8_t bytes[64];
  struct dqc_message interrupt = make_request("INTERRUPT");
  const struct vector *v = vectors_find(&vectors, "empty_interrupt");
  struct dqc_bytes reply = {bytes, v->len};
  begin(&session, &layer);
  text_init(&log);
  CHECK(v->len <= sizeof bytes);
  invert(bytes, vector_bytes(v));
  CHECK_EQ(dqc_session_send(&session, &interrupt), DQC_DONE);
  dqc_session_sent(&session, dqc_session_output(&session).len);
  if (feeds) {
    CHECK_EQ(dqc_session_feed(&session, reply), DQC_DONE);
  } else {
    CHECK_EQ(talk_read(&session, &reply, 3), DQC_DONE);
    CHECK_EQ(talk_next(&session, &log), DQC_WANT_READ);
    CHECK_EQ(talk_read(&session, &reply, sizeof bytes), DQC_DONE);
  }
  layer.broken = "no more"; /* what came before it is still answered */
  CHECK_EQ(talk_next(&session, &log), DQC_DONE);
  CHECK_EQ(talk_next(&session, &log), DQC_ECLOSED);
  CHECK_TEXT(session.reason, "no more");
  dqc_session_free(&session);
  text_free(&log);
}

/* A request after the end of the layer is not sent, and nothing waits for
 * that. */
static void test_end(void)
{
  struct dqc_session session;
  struct dqc_layer layer;
  struct dqc_message leader = make_request("LEADER");
  begin(&session, &layer);
  layer.broken = "no more";
  CHECK_EQ(dqc_session_send(&session, &leader), DQC_DONE);
  CHECK_EQ(dqc_session_output(&session).len, 0);
  CHECK_EQ(session.status, DQC_ECLOSED);
  CHECK_EQ(dqc_session_unsent(&session), 0);
  CHECK_EQ(dqc_session_pending(&session).len, 24);
  closings = 0;
  dqc_session_free(&session);
  dqc_session_free(&session);
  CHECK_EQ(closings, 1);
}

static int feed(struct dqc_alloc alloc)
{
  struct dqc_session session;
  struct dqc_layer layer;
  begin(&session, &layer);
  dqc_session_free(&session);
  CHECK(!layer.append);
  dqc_session_init(&session, alloc, DQC_FRAME_MAX);
  dqc_session_use_layer(&session, &layer);
  int rc = dqc_session_feed(&session, bytes_of("some bytes"));
  dqc_session_free(&session);
  return rc;
}

int main(void)
{
  vectors_load(&vectors, "spec/vectors/responses.txt");
  TEST(test_requests());
  TEST(check_reply(0));
  TEST(check_reply(1));
  TEST(test_end());
  failing_run("a layer", 2, feed);
  vectors_free(&vectors);
  return check_done();
}
