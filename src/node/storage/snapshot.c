/* The files of a snapshot (snapshot.h). Pure functions, which any thread may
 * call. */
#include "node/storage/snapshot.h"

#include <arpa/inet.h>

#include "core/take.h"
#include "node/storage/format.h"

#define LZ4_MAGIC 0x184D2204
#define LZ4_SIZE_OFFSET 6
#define LZ4_MAX_RATIO 255

/* SQLite's file format, with the only page size that libdqlite allows */
#define PAGE_BYTES 4096
#define FRAMES_COMMAND 2
#define DATABASE_MAGIC "SQLite format 3\0\x10" /* ends with the page size */
#define PAGE_COUNT_OFFSET 28
#define WAL_HEADER_BYTES 32
#define WAL_FRAME_BYTES (24 + PAGE_BYTES)

int dqn_parse_snapshot_meta(struct dqc_bytes file,
                            struct dqc_bytes *configuration)
{
  uint64_t format, configuration_index, configuration_size;
  uint32_t checksum, unused;
  if (dqc_take_u64(&file, &format) || format != DQN_FORMAT ||
      dqc_take_u32(&file, &checksum) || dqc_take_u32(&file, &unused) ||
      checksum != dqn_checksum(file) ||
      dqc_take_u64(&file, &configuration_index) ||
      dqc_take_u64(&file, &configuration_size))
    return 0;
  *configuration = file;
  return file.len > 0;
}

struct dqn_snapshot_header dqn_parse_snapshot_header(struct dqc_bytes start,
                                                     uint64_t file_size)
{
  struct dqn_snapshot_header header = {DQN_SNAPSHOT_DAMAGED, file_size};
  if (start.len >= DQC_WORD && dqn_format_of(start) == DQN_FORMAT)
    header.encoding = DQN_SNAPSHOT_PLAIN;
  if (start.len >= sizeof(uint32_t) && dqc_load32(start.ptr) == LZ4_MAGIC)
    header.encoding = DQN_SNAPSHOT_LZ4;
  if (header.encoding == DQN_SNAPSHOT_LZ4 &&
      start.len >= DQN_SNAPSHOT_HEADER_BYTES) {
    uint64_t declared_size = dqc_load64(start.ptr + LZ4_SIZE_OFFSET);
    if (declared_size <= file_size * LZ4_MAX_RATIO)
      header.data_size = declared_size;
  }
  return header;
}

/* ---- the databases ---- */

struct database {
  struct dqc_bytes name, file, wal;
  uint64_t used_bytes; /* of the file, according to its header */
};

static uint32_t load_big_endian(const uint8_t *bytes)
{
  uint32_t number;
  memcpy(&number, bytes, sizeof number);
  return ntohl(number);
}

/* Returns NULL, or what is wrong. */
static const char *take_database(struct dqc_bytes *input,
                                 struct database *database)
{
  uint64_t file_size, wal_size;
  if (dqc_take_text(input, &database->name) ||
      dqc_take_u64(input, &file_size) || dqc_take_u64(input, &wal_size) ||
      file_size > input->len || wal_size > input->len ||
      dqc_take_padded(input, (size_t)file_size, &database->file) ||
      dqc_take_padded(input, (size_t)wal_size, &database->wal))
    return "it is truncated";
  if (file_size == 0 || file_size % PAGE_BYTES != 0 ||
      (wal_size > 0 && wal_size % WAL_FRAME_BYTES != WAL_HEADER_BYTES) ||
      memcmp(database->file.ptr, DATABASE_MAGIC, sizeof DATABASE_MAGIC) != 0)
    return "it has an invalid header";
  uint32_t pages = load_big_endian(database->file.ptr + PAGE_COUNT_OFFSET);
  /* libdqlite marks a database that it has deleted with a count of 0. */
  database->used_bytes = pages ? (uint64_t)pages * PAGE_BYTES : file_size;
  return database->used_bytes > file_size ? "it is truncated" : NULL;
}

static uint8_t *move(uint8_t *to, const uint8_t *from, size_t size)
{
  if (to != from) memmove(to, from, size);
  return to + size;
}

const char *dqn_trim_snapshot(uint8_t *data, size_t *size,
                              const char **database)
{
  struct dqc_bytes input = {data, *size};
  uint64_t format, count;
  *database = "";
  if (dqc_take_u64(&input, &format) || dqc_take_u64(&input, &count) ||
      format != DQN_FORMAT)
    return "it has an invalid header";
  uint8_t *end = data + 2 * DQC_WORD;
  for (; count > 0; count--) {
    struct database each;
    const char *damage = take_database(&input, &each);
    if (damage && each.name.ptr) *database = (const char *)each.name.ptr;
    if (damage) return damage;
    end = move(end, each.name.ptr, (size_t)(each.file.ptr - each.name.ptr));
    dqc_store64(end - 2 * DQC_WORD, each.used_bytes);
    end = move(end, each.file.ptr, (size_t)each.used_bytes);
    end = move(end, each.wal.ptr, each.wal.len);
  }
  *size = (size_t)(end - data);
  return NULL;
}

/* The last frame of a WAL is a commit, which has the size after its page number. */
void dqn_read_snapshot_sizes(struct dqc_bytes input, dqn_size_cb *report,
                             void *data)
{
  uint64_t format, count;
  struct database each;
  if (dqc_take_u64(&input, &format) || dqc_take_u64(&input, &count)) return;
  while (count-- > 0 && !take_database(&input, &each)) {
    uint32_t pages = (uint32_t)(each.used_bytes / PAGE_BYTES);
    if (each.wal.len > WAL_FRAME_BYTES)
      pages = load_big_endian(each.wal.ptr + each.wal.len - WAL_FRAME_BYTES +
                              sizeof pages);
    report(data, (const char *)each.name.ptr, pages);
  }
}

/* From libdqlite's command.h: format (1), type (1), unused (6), name, transaction
 * id (8), flags (8), number of pages (4), page size (2), unused (2), page numbers
 * (8 each), pages. A commit that changes the size includes page 1. */
void dqn_read_entry_size(struct dqc_bytes entry, dqn_size_cb *report,
                         void *data)
{
  uint64_t header, id, flags;
  uint32_t count, page_size;
  struct dqc_bytes name;
  if (dqc_take_u64(&entry, &header) ||
      (uint8_t)(header >> 8) != FRAMES_COMMAND ||
      dqc_take_text(&entry, &name) || dqc_take_u64(&entry, &id) ||
      dqc_take_u64(&entry, &flags) || dqc_take_u32(&entry, &count) ||
      dqc_take_u32(&entry, &page_size) ||
      count > entry.len / (DQC_WORD + PAGE_BYTES))
    return;
  const uint8_t *pages = entry.ptr + (size_t)count * DQC_WORD;
  for (size_t i = 0; i < count; i++) {
    if (dqc_load64(entry.ptr + i * DQC_WORD) == 1)
      report(data, (const char *)name.ptr,
             load_big_endian(pages + i * PAGE_BYTES + PAGE_COUNT_OFFSET));
  }
}
