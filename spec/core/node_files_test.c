/* The parsers of src/node/storage, on the files of real nodes and on damaged copies. */
#include <inttypes.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "core/le.h"
#include "node/storage/configuration.h"
#include "node/storage/metadata.h"
#include "node/storage/segment.h"
#include "node/storage/snapshot.h"
#include "support/check.h"
#include "support/make.h"
#include "support/text.h"
#include "support/vectors.h"

/* ---- the text of a file, as in spec/vectors/README.md ---- */

static void dump_members(struct text *text, struct dqc_bytes bytes)
{
  struct dqn_configuration configuration = dqn_parse_configuration(bytes);
  struct dqn_configuration_member member;
  text_add(text, "members=[");
  for (int i = 0; dqn_next_member(&configuration, &member); i++)
    text_add(text, "%s%" PRIu64 " %.*s %s", i ? ", " : "", member.id,
             (int)member.address.len, (const char *)member.address.ptr,
             member.is_voter ? "voter" : "other");
  text_add(text, "]");
}

static bool dump_segment(struct text *text, struct dqc_bytes file)
{
  struct dqn_segment segment = {.size = file.len, .window = file};
  struct dqn_run run;
  if (dqn_format_of(file) != DQN_FORMAT ||
      !dqn_next_run(&segment, DQN_SEGMENT_HEADER_BYTES, true, &run))
    return false;
  text_add(text, "entries=%" PRIu64 " term=%" PRIu64 " begins_log=%d ",
           run.entries, run.last_term, run.begins_log);
  dump_members(text, dqn_read_extent(&segment, run.configuration));
  return true;
}

static bool dump_meta(struct text *text, struct dqc_bytes file)
{
  struct dqc_bytes configuration;
  if (!dqn_parse_snapshot_meta(file, &configuration)) return false;
  dump_members(text, configuration);
  return true;
}

static bool dump_snapshot(struct text *text, struct dqc_bytes file)
{
  struct dqn_snapshot_header header =
      dqn_parse_snapshot_header(file, file.len);
  text_add(text, "%s size=%" PRIu64,
           header.encoding == DQN_SNAPSHOT_LZ4 ? "lz4" : "plain",
           header.data_size);
  return header.encoding != DQN_SNAPSHOT_DAMAGED;
}

static bool dump_metadata(struct text *text, struct dqc_bytes file)
{
  struct dqn_metadata metadata;
  if (dqn_parse_metadata(file, &metadata) != DQN_METADATA_WELL_FORMED)
    return false;
  text_add(text, "version=%" PRIu64 " term=%" PRIu64 " voted_for=%" PRIu64,
           metadata.version, metadata.term, metadata.voted_for);
  return true;
}

static bool dump(struct text *text, const struct vector *vector,
                 struct dqc_bytes file)
{
  if (vector_is_kind(vector, "segment_")) return dump_segment(text, file);
  if (vector_is_kind(vector, "meta_")) return dump_meta(text, file);
  if (vector_is_kind(vector, "snapshot_")) return dump_snapshot(text, file);
  return dump_metadata(text, file);
}

/* True if the first `size` bytes parse to the vector's text. They are copied, so that
 * ASan sees any read beyond them. */
static bool matches(const struct vector *vector, size_t size)
{
  uint8_t *copy = memcpy(malloc(size ? size : 1), vector->bytes, size);
  struct text text;
  text_init(&text);
  bool is_same = dump(&text, vector, bytes_from(copy, size)) &&
                 vector_is(vector, VECTOR_TEXT, text.s);
  text_free(&text);
  free(copy);
  return is_same;
}

/* ---- every vector ---- */

/* The parser reads only the beginning of a snapshot's data; liblz4 checks the rest. */
static size_t parsed_size(const struct vector *vector)
{
  if (vector_is_kind(vector, "snapshot_lz4")) return DQN_SNAPSHOT_HEADER_BYTES;
  return vector_is_kind(vector, "snapshot_") ? DQC_WORD : vector->len;
}

static bool is_unused(const struct vector *vector, size_t offset)
{
  if (vector_is_kind(vector, "snapshot_lz4"))
    return offset == 4 || offset == 5;
  return vector_is_kind(vector, "meta_") && offset >= 12 && offset < 16;
}

/* No truncation and no flipped bit goes unnoticed. */
static void test_vector(struct vector *vector)
{
  CHECK(matches(vector, vector->len));
  for (size_t at = 0; at < parsed_size(vector); at++) {
    CHECK(!matches(vector, at));
    vector->bytes[at] ^= (uint8_t)(1 << at % 8);
    CHECK_EQ(matches(vector, vector->len), is_unused(vector, at));
    vector->bytes[at] ^= (uint8_t)(1 << at % 8);
  }
}

/* ---- special cases ---- */

static int count_members(const uint8_t *bytes, size_t size)
{
  uint8_t *copy = memcpy(malloc(size ? size : 1), bytes, size);
  struct dqn_configuration configuration =
      dqn_parse_configuration(bytes_from(copy, size));
  struct dqn_configuration_member member;
  int count = 0;
  while (dqn_next_member(&configuration, &member)) count++;
  free(copy);
  return count;
}

static void test_configuration(void)
{
  /* The version and the count take 9 bytes, and each member takes 11. */
  uint8_t bytes[31] = {1, 2, [9] = 7, [17] = 'a', 0, 1, 8, [28] = 'b', 0, 2};
  for (size_t size = 0; size <= sizeof bytes; size++)
    CHECK_EQ(count_members(bytes, size), size < 9 ? 0 : (size - 9) / 11);
  dqc_store64(bytes + 1, UINT64_MAX);
  CHECK_EQ(count_members(bytes, sizeof bytes), 2);
  dqc_store64(bytes + 1, 1);
  CHECK_EQ(count_members(bytes, sizeof bytes), 1);
}

static void test_declared_size(void)
{
  uint8_t bytes[DQN_SNAPSHOT_HEADER_BYTES] = {0x04, 0x22, 0x4D, 0x18};
  struct dqc_bytes start = {bytes, sizeof bytes};
  dqc_store64(bytes + 6, 25500);
  CHECK_EQ(dqn_parse_snapshot_header(start, 100).data_size, 25500);
  CHECK_EQ(dqn_parse_snapshot_header(start, 99).data_size, 99);
}

static void test_metadata(const struct vector *vector)
{
  uint8_t bytes[DQN_METADATA_BYTES + 1] = {0};
  struct dqc_bytes file = {bytes, DQN_METADATA_BYTES};
  struct dqn_metadata metadata;
  CHECK_EQ(dqn_parse_metadata(file, &metadata), DQN_METADATA_UNWRITTEN);
  dqn_encode_metadata(bytes, &(struct dqn_metadata){.version = 0, .term = 3});
  CHECK_EQ(dqn_parse_metadata(file, &metadata), DQN_METADATA_DAMAGED);
  CHECK_EQ(metadata.term, 3);
  dqn_encode_metadata(bytes, &(struct dqn_metadata){4, 3, 2});
  CHECK_BYTES(file, vector_bytes(vector));
  CHECK_EQ(dqn_parse_metadata(bytes_from(bytes, file.len - 1), &metadata),
           DQN_METADATA_UNWRITTEN);
  CHECK_EQ(dqn_parse_metadata(bytes_from(bytes, file.len + 1), &metadata),
           DQN_METADATA_DAMAGED);
}

static void test_segment_header(const struct vector *vector)
{
  uint8_t header[DQN_SEGMENT_HEADER_BYTES];
  dqn_encode_segment_header(header);
  CHECK_BYTES(bytes_from(header, sizeof header),
              bytes_from(vector->bytes, sizeof header));
}

int main(void)
{
  struct vectors vectors;
  vectors_load(&vectors, "spec/vectors/node_files.txt");
  for (size_t i = 0; i < vectors.count; i++) {
    check_about(vectors.list[i].values[VECTOR_NAME]);
    TEST(test_vector(&vectors.list[i]));
  }
  check_about(NULL);
  TEST(test_configuration());
  TEST(test_declared_size());
  TEST(test_metadata(vectors_find(&vectors, "metadata2_1_18_7")));
  TEST(test_segment_header(vectors_find(&vectors, "segment_first_1_18_7")));
  vectors_free(&vectors);
  return check_done();
}
