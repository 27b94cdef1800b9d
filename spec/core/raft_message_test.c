/* The parser and the encoders of raft's messages. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "core/le.h"
#include "node/raft/message.h"
#include "support/check.h"
#include "support/make.h"
#include "support/text.h"
#include "support/vectors.h"

#define PREAMBLE 16 /* bytes */

/* Parses from memory of the exact size, so that ASan sees any read beyond it. */
static enum dqn_parse_result parse(const uint8_t *bytes, size_t size,
                                   struct dqn_raft_message *message)
{
  uint8_t *copy = memcpy(malloc(size ? size : 1), bytes, size);
  enum dqn_parse_result result =
      dqn_raft_parse(bytes_from(copy, size), message);
  free(copy);
  return result;
}

static enum dqn_parse_result parse_words(const uint64_t *words, size_t count,
                                         struct dqn_raft_message *message)
{
  uint8_t bytes[16 * DQC_WORD];
  for (size_t i = 0; i < count; i++)
    dqc_store64(bytes + i * DQC_WORD, words[i]);
  return parse(bytes, count * DQC_WORD, message);
}

#define PARSE(message, ...)                                                   \
  parse_words((const uint64_t[]){__VA_ARGS__},                                \
              sizeof((const uint64_t[]){__VA_ARGS__}) / DQC_WORD, message)

/* The second word of an entry's header, with arbitrary unused bytes */
#define ENTRY(type, size) ((uint64_t)(size) << 32 | 0xABCDEF00 | (type))

static void test_vector(const struct vector *vector)
{
  struct dqn_raft_message m;
  struct text text;
  text_init(&text);
  CHECK_EQ(parse(vector->bytes, vector->len, &m), DQN_PARSED);
  text_add(&text, "type=%u header=%zu payload=%" PRIu64 " term=%" PRIu64,
           m.type, m.header_size, m.payload_size, m.term);
  text_add(&text, " last=%" PRIu64 "/%" PRIu64, m.last.index, m.last.term);
  text_add(&text, " changes_members=%d is_transfer=%d", m.changes_members,
           m.is_transfer);
  CHECK_TEXT(text.s, vector->values[VECTOR_TEXT]);
  CHECK_EQ(m.header_size + m.payload_size, vector->len);
  text_free(&text);
}

/* A header needs all of its bytes, and none of the payload. */
static void test_prefixes(const struct vector *vector)
{
  struct dqn_raft_message message;
  size_t header_size = PREAMBLE + (size_t)dqc_load64(vector->bytes + DQC_WORD);
  for (size_t size = 0; size <= vector->len; size++) {
    CHECK_EQ(parse(vector->bytes, size, &message),
             size < header_size ? DQN_INCOMPLETE : DQN_PARSED);
    CHECK_EQ(message.header_size, size < PREAMBLE ? 0 : header_size);
  }
}

static void test_several_entries(void)
{
  struct dqn_raft_message m;
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES, 88, 7, 10, 4, 9, 3, 5,
                 ENTRY(1, UINT32_MAX), 6, ENTRY(3, 40), 7, ENTRY(2, 8)),
           DQN_PARSED);
  CHECK_EQ(m.last.index, 13);
  CHECK_EQ(m.last.term, 7);
  CHECK_EQ(m.payload_size, UINT64_C(48) + UINT32_MAX);
  CHECK(m.changes_members);
}

static void test_other_versions(void)
{
  struct dqn_raft_message m;
  /* Without and with features. The second has rejected entry 9. */
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES_RESULT, 24, 7, 0, 12), DQN_PARSED);
  CHECK_EQ(m.stored_index, 12);
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES_RESULT, 32, 7, 9, 12, 1), DQN_PARSED);
  CHECK_EQ(m.stored_index, 8);
  CHECK(!m.is_storing_snapshot);
  /* Without flags. The last word belongs to the next message. */
  CHECK_EQ(PARSE(&m, DQN_REQUEST_VOTE, 32, 7, 2, 10, 4, 1), DQN_PARSED);
  CHECK(m.last.index == 10 && !m.is_transfer);
  CHECK_EQ(PARSE(&m, DQN_REQUEST_VOTE, 40, 7, 2, 10, 4, 3), DQN_PARSED);
  CHECK(m.is_pre_vote && !m.is_transfer); /* though it disrupts the leader */
  CHECK_EQ(PARSE(&m, DQN_REQUEST_VOTE, 48, 7, 2, 10, 4, 0x101, 9), DQN_PARSED);
  CHECK(m.is_transfer);
  CHECK_EQ(PARSE(&m, DQN_REQUEST_VOTE_RESULT, 16, 7, 1), DQN_PARSED);
  CHECK_EQ(PARSE(&m, 0x10000 | DQN_TIMEOUT_NOW, 24, 7, 10, 4), DQN_PARSED);
  CHECK_EQ(m.type, DQN_TIMEOUT_NOW);
  CHECK_EQ(PARSE(&m, 99, 8, 7), DQN_PARSED);
  CHECK(m.type == 99 && m.header_size == 24 && m.payload_size == 0);
}

static void test_malformed(void)
{
  struct dqn_raft_message m;
  CHECK_EQ(PARSE(&m, 99, 0), DQN_MALFORMED);
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES, UINT64_C(1) << 32), DQN_MALFORMED);
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES, UINT64_MAX), DQN_MALFORMED);
  for (unsigned type = DQN_APPEND_ENTRIES; type <= DQN_TIMEOUT_NOW; type++)
    CHECK_EQ(PARSE(&m, type, 8, 0, 0, 0, 0, 0, 0), DQN_MALFORMED);
  /* More entries, or a larger configuration, than the header has room for */
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES, 48, 7, 10, 4, 9, 1, 7, ENTRY(1, 8)),
           DQN_MALFORMED);
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES, 40, 7, 10, 4, 9, UINT64_MAX),
           DQN_MALFORMED);
  CHECK_EQ(PARSE(&m, DQN_INSTALL_SNAPSHOT, 48, 7, 10, 4, 1, 1, 16),
           DQN_MALFORMED);
  CHECK_EQ(PARSE(&m, DQN_INSTALL_SNAPSHOT, 48, 7, 10, 4, 1, UINT64_MAX, 16),
           DQN_MALFORMED);
}

static void test_encoders(const struct vectors *vectors)
{
  uint8_t timeout_now[DQN_TIMEOUT_NOW_SIZE], pre_vote[DQN_PRE_VOTE_SIZE];
  uint8_t expected[DQN_PRE_VOTE_SIZE];
  dqn_raft_encode_timeout_now(timeout_now, 2,
                              (struct dqn_log_position){11, 2});
  CHECK_BYTES(bytes_from(timeout_now, sizeof timeout_now),
              vector_bytes(vectors_find(vectors, "timeout_now_1_18_7")));
  /* A real pre-vote without its term, candidate and last entry */
  memcpy(expected,
         vectors_find(vectors, "request_vote_pre_vote_1_18_7")->bytes,
         sizeof expected);
  memset(expected + PREAMBLE, 0, 4 * DQC_WORD);
  dqn_raft_encode_pre_vote(pre_vote);
  CHECK_BYTES(bytes_from(pre_vote, sizeof pre_vote),
              bytes_from(expected, sizeof expected));
}

static void test_pings(void)
{
  uint8_t ping[DQN_PING_SIZE];
  struct dqn_raft_message m;
  const int64_t id = (INT64_C(1) << 53) - 1;
  for (int lease_ms = 0; lease_ms <= 250; lease_ms++) {
    dqn_raft_encode_ping(ping, id, lease_ms);
    CHECK_EQ(dqn_raft_parse(bytes_from(ping, sizeof ping), &m), DQN_PARSED);
    CHECK(m.term == 0 && m.ping == id && m.lease_ms == lease_ms);
    uint64_t echo = m.previous_index;
    CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES_RESULT, 24, 7, echo, 9), DQN_PARSED);
    CHECK(m.term == 7 && m.ping == id && m.lease_ms == lease_ms);
  }
  const uint64_t from_3_6_1 = UINT64_C(3) << 61 | 77;
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES, 40, 0, from_3_6_1, 0, 0, 0),
           DQN_PARSED);
  CHECK(m.ping == 77 && m.lease_ms == 250);
  CHECK_EQ(PARSE(&m, DQN_APPEND_ENTRIES_RESULT, 24, 7, 77, 9), DQN_PARSED);
  CHECK_EQ(m.ping, 0);
}

/* Only the highest bit of a result's features may change. */
static void test_snapshot_report(const struct vector *vector)
{
  enum { RESULT_BYTES = PREAMBLE + 4 * DQC_WORD };
  struct dqn_raft_message m;
  uint8_t *bytes = memcpy(malloc(vector->len), vector->bytes, vector->len);
  CHECK_EQ(parse(bytes, vector->len, &m), DQN_PARSED);
  CHECK(!m.is_storing_snapshot);
  bool has_features =
      m.type == DQN_APPEND_ENTRIES_RESULT && vector->len == RESULT_BYTES;
  if (has_features) bytes[RESULT_BYTES - 1] ^= 0x01; /* another feature */
  dqn_raft_report_snapshot(bytes, &m);
  CHECK_EQ(parse(bytes, vector->len, &m), DQN_PARSED);
  CHECK_EQ(m.is_storing_snapshot, has_features);
  if (has_features) bytes[RESULT_BYTES - 1] ^= 0x81;
  CHECK_BYTES(bytes_from(bytes, vector->len), vector_bytes(vector));
  free(bytes);
}

int main(void)
{
  struct vectors vectors;
  vectors_load(&vectors, "spec/vectors/raft_messages.txt");
  for (size_t i = 0; i < vectors.count; i++) {
    check_about(vectors.list[i].values[VECTOR_NAME]);
    TEST((test_vector(&vectors.list[i]), test_prefixes(&vectors.list[i])));
    TEST(test_snapshot_report(&vectors.list[i]));
  }
  check_about(NULL);
  TEST(test_several_entries());
  TEST(test_other_versions());
  TEST(test_malformed());
  TEST(test_pings());
  TEST(test_encoders(&vectors));
  vectors_free(&vectors);
  return check_done();
}
