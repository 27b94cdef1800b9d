/* Detects damage in compressed snapshots (compression.h). Runs in the thread
 * that reads the snapshot. */
#include "node/storage/compression.h"

#include <errno.h>
#include <limits.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "node/storage/lz4.h"

#define CHUNK_BYTES ((size_t)1 << 16)

static struct dqn_lz4 lz4;

/* This module depends on liblz4 through libdqlite. */
static void find_lz4(void)
{
  static const char module[1];
  lz4.create = dqn_resolve(module, "LZ4F_createDecompressionContext");
  lz4.free = dqn_resolve(module, "LZ4F_freeDecompressionContext");
  lz4.decompress = dqn_resolve(module, "LZ4F_decompress");
  lz4.is_error = dqn_resolve(module, "LZ4F_isError");
  lz4.error_name = dqn_resolve(module, "LZ4F_getErrorName");
}

static bool load_lz4(void)
{
  static pthread_once_t once = PTHREAD_ONCE_INIT;
  pthread_once(&once, find_lz4);
  return lz4.decompress != NULL;
}

/* ---- reading a whole file ---- */

struct reader {
  LZ4F_dctx *context;
  size_t rc; /* of LZ4F_decompress: 0 at the end of the frame */
  dqn_data_cb *on_data;
  void *data;
  char input[CHUNK_BYTES], output[CHUNK_BYTES];
};

static bool has_ended(const struct reader *reader)
{
  return reader->rc == 0 || lz4.is_error(reader->rc);
}

/* Returns 0 or an errno. */
static int feed(struct reader *reader, size_t size)
{
  for (size_t at = 0; at < size && !has_ended(reader);) {
    size_t used = size - at, n = CHUNK_BYTES;
    reader->rc = lz4.decompress(reader->context, reader->output, &n,
                                reader->input + at, &used, NULL);
    at += used;
    if (reader->on_data && !lz4.is_error(reader->rc) &&
        !reader->on_data(reader->data, reader->output, n))
      return ECANCELED;
  }
  return 0;
}

static int read_all(struct reader *reader, int fd)
{
  while (!has_ended(reader)) {
    ssize_t n = read(fd, reader->input, CHUNK_BYTES);
    int error = n < 0 ? errno : feed(reader, (size_t)n);
    if (error || n == 0) return error;
  }
  return strstr(lz4.error_name(reader->rc), DQN_LZ4_NO_MEMORY) ? ENOMEM : 0;
}

int dqn_read_frame(int fd, dqn_data_cb *on_data, void *data, bool *is_intact)
{
  if (!load_lz4()) return ENOTSUP;
  struct reader *reader = malloc(sizeof *reader);
  if (!reader) return ENOMEM;
  reader->context = NULL;
  reader->rc = 1;
  reader->on_data = on_data;
  reader->data = data;
  int error = lz4.is_error(lz4.create(&reader->context, DQN_LZ4_VERSION))
                  ? ENOMEM
                  : read_all(reader, fd);
  *is_intact = reader->rc == 0;
  lz4.free(reader->context);
  free(reader);
  return error;
}

/* ---- when libdqlite reads a snapshot ---- */

/* libdqlite trusts the size in the frame's header. If damage makes the data
 * longer, 1.18.7 stops at that size and never reaches the checksum, while
 * older versions loop forever, as they also do if the file is too short. */
static size_t decompress(LZ4F_dctx *context, void *output, size_t *output_size,
                         const void *input, size_t *input_size,
                         const LZ4F_decompressOptions_t *options)
{
  size_t capacity = *output_size, available = *input_size;
  load_lz4();
  size_t rc =
      lz4.decompress(context, output, output_size, input, input_size, options);
  if (rc == 0 || lz4.is_error(rc)) return rc;
  /* INT_MAX is not the end of the buffer, but the most that one call gets. */
  bool is_too_long = *output_size == capacity && capacity != INT_MAX &&
                     *input_size < available;
  bool is_too_short = available == 0 && *output_size == 0;
  return is_too_long || is_too_short ? DQN_LZ4_GENERIC_ERROR : rc;
}

/* Only for DQN_HOOK: the node is not linked to liblz4. */
extern __typeof__(*lz4.decompress) LZ4F_decompress;

const struct dqn_hook dqn_compression_hooks[] = {
    DQN_HOOK(LZ4F_decompress, decompress),
    {NULL, NULL},
};
