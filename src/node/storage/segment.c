#include "node/storage/segment.h"

#include <pthread.h>
#include <string.h>

#include "core/le.h"

/* Offsets in a batch, and in the header of an entry */
enum { HEADERS_CHECKSUM = 0, DATA_CHECKSUM = 4, COUNT = 8, HEADERS = 16 };
enum { TERM = 0, TYPE = 8, MARK = 9, DATA_SIZE = 12, HEADER_SIZE = 16 };

/* Types of entries */
enum { COMMAND = 1, BARRIER, CONFIGURATION };

/* libdqlite leaves arbitrary bytes where the mark goes, so one bit would not do. */
static const uint8_t CONTINUES_WRITE[3] = {0xC7, 0x1D, 0xA9};

/* ---- checksums ---- */

/* tables[k][b] is the checksum of the byte b followed by k zeros, so that eight
 * bytes can be processed at once ("slicing-by-8"). */
static uint32_t tables[8][256];

static void make_tables(void)
{
  for (uint32_t byte = 0; byte < 256; byte++) {
    uint32_t sum = byte << 24;
    for (int bit = 0; bit < 64; bit++) {
      sum = sum << 1 ^ (sum >> 31 ? 0x04C11DB7 : 0);
      tables[bit / 8][byte] = sum;
    }
  }
}

uint32_t dqn_checksum(struct dqc_bytes bytes)
{
  static pthread_once_t once = PTHREAD_ONCE_INIT;
  const uint8_t *b = bytes.ptr;
  size_t left = bytes.len;
  uint32_t sum = 0;
  pthread_once(&once, make_tables);
  for (; left >= 8; left -= 8, b += 8) {
    sum = tables[7][b[0] ^ sum >> 24] ^ tables[6][b[1] ^ (sum >> 16 & 255)] ^
          tables[5][b[2] ^ (sum >> 8 & 255)] ^ tables[4][b[3] ^ (sum & 255)] ^
          tables[3][b[4]] ^ tables[2][b[5]] ^ tables[1][b[6]] ^
          tables[0][b[7]];
  }
  for (; left > 0; left--, b++) sum = sum << 8 ^ tables[0][*b ^ sum >> 24];
  return sum;
}

/* ---- batches ---- */

struct batch {
  const uint8_t *bytes;
  size_t count;
  size_t data; /* the offset of the data */
  uint64_t size; /* according to the headers; the file may end earlier */
};

static uint32_t checksum_headers(const struct batch *batch)
{
  return dqn_checksum(
      (struct dqc_bytes){batch->bytes + COUNT, batch->data - COUNT});
}

/* Returns 0 unless the bytes begin with the intact headers of a batch. */
static int read_headers(const uint8_t *bytes, size_t size, struct batch *batch)
{
  uint64_t count = size < HEADERS ? 0 : dqc_load64(bytes + COUNT);
  if (count == 0 || count > (size - HEADERS) / HEADER_SIZE) return 0;
  size_t data = HEADERS + (size_t)count * HEADER_SIZE;
  *batch = (struct batch){bytes, (size_t)count, data, data};
  for (size_t at = HEADERS; at < data; at += HEADER_SIZE) {
    uint8_t type = bytes[at + TYPE];
    uint32_t data_size = dqc_load32(bytes + at + DATA_SIZE);
    if (type < COMMAND || type > CONFIGURATION || data_size % DQC_WORD)
      return 0;
    batch->size += data_size;
  }
  return dqc_load32(bytes + HEADERS_CHECKSUM) == checksum_headers(batch);
}

static int has_intact_data(const struct batch *batch)
{
  struct dqc_bytes data = {batch->bytes + batch->data,
                           (size_t)batch->size - batch->data};
  return dqc_load32(batch->bytes + DATA_CHECKSUM) == dqn_checksum(data);
}

static void add_batch(struct dqn_run *run, const struct batch *batch)
{
  const uint8_t *header = batch->bytes + HEADERS;
  const uint8_t *data = batch->bytes + batch->data;
  if (memcmp(header + MARK, CONTINUES_WRITE, sizeof CONTINUES_WRITE) != 0)
    run->begins_write = 1;
  for (size_t i = 0; i < batch->count; i++, header += HEADER_SIZE) {
    size_t size = dqc_load32(header + DATA_SIZE);
    if (header[TYPE] == CONFIGURATION)
      run->configuration = (struct dqc_bytes){data, size};
    run->last_term = dqc_load64(header + TERM);
    data += size;
  }
  run->entries += batch->count;
  run->end += (size_t)batch->size;
}

/* The data of a batch with intact headers are never searched for other batches: a
 * database may contain anything, even a segment. */
int dqn_next_run(struct dqc_bytes segment, size_t offset, int verifies_data,
                 struct dqn_run *run)
{
  struct batch batch;
  *run = (struct dqn_run){.start = offset, .end = offset};
  while (run->end < segment.len) {
    size_t left = segment.len - run->end;
    int has_headers = read_headers(segment.ptr + run->end, left, &batch);
    if (has_headers && batch.size > left) break;
    if (has_headers && (!verifies_data || has_intact_data(&batch))) {
      add_batch(run, &batch);
    } else if (run->entries > 0) {
      break;
    } else {
      run->end += has_headers ? (size_t)batch.size : DQC_WORD;
      run->start = run->end;
    }
  }
  return run->entries > 0;
}

int dqn_is_zero(struct dqc_bytes bytes)
{
  return bytes.len == 0 || (bytes.ptr[0] == 0 &&
                            !memcmp(bytes.ptr, bytes.ptr + 1, bytes.len - 1));
}

size_t dqn_mark_write(uint8_t *batches, size_t size)
{
  struct batch batch;
  size_t at = 0;
  while (read_headers(batches + at, size - at, &batch) &&
         batch.size <= size - at) {
    uint8_t *mark = batches + at + HEADERS + MARK;
    if (at == 0)
      memset(mark, 0, sizeof CONTINUES_WRITE);
    else
      memcpy(mark, CONTINUES_WRITE, sizeof CONTINUES_WRITE);
    dqc_store32(batches + at + HEADERS_CHECKSUM, checksum_headers(&batch));
    at += (size_t)batch.size;
  }
  return at;
}
