/* Detects damage in compressed snapshots (compression.h). Runs in the thread
 * that reads the snapshot. */
#include "node/storage/compression.h"

#include <errno.h>
#include <limits.h>
#include <lz4frame.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define CHUNK_BYTES ((size_t)1 << 16)
#define GENERIC_ERROR ((size_t)-1) /* LZ4F_ERROR_GENERIC, as a result */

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
  return reader->rc == 0 || LZ4F_isError(reader->rc);
}

/* Returns 0 or an errno. */
static int feed(struct reader *reader, size_t size)
{
  for (size_t at = 0; at < size && !has_ended(reader);) {
    size_t used = size - at, n = CHUNK_BYTES;
    reader->rc = LZ4F_decompress(reader->context, reader->output, &n,
                                 reader->input + at, &used, NULL);
    at += used;
    if (reader->on_data && !LZ4F_isError(reader->rc) &&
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
  return strstr(LZ4F_getErrorName(reader->rc), "allocation") ? ENOMEM : 0;
}

int dqn_read_frame(int fd, dqn_data_cb *on_data, void *data, bool *is_intact)
{
  struct reader *reader = malloc(sizeof *reader);
  if (!reader) return ENOMEM;
  reader->context = NULL;
  reader->rc = 1;
  reader->on_data = on_data;
  reader->data = data;
  int error = LZ4F_isError(LZ4F_createDecompressionContext(&reader->context,
                                                           LZ4F_VERSION))
                  ? ENOMEM
                  : read_all(reader, fd);
  *is_intact = reader->rc == 0;
  LZ4F_freeDecompressionContext(reader->context);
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
  size_t rc = LZ4F_decompress(context, output, output_size, input, input_size,
                              options);
  if (rc == 0 || LZ4F_isError(rc)) return rc;
  /* INT_MAX is not the end of the buffer, but the most that one call gets. */
  bool is_too_long = *output_size == capacity && capacity != INT_MAX &&
                     *input_size < available;
  bool is_too_short = available == 0 && *output_size == 0;
  return is_too_long || is_too_short ? GENERIC_ERROR : rc;
}

const struct dqn_hook dqn_compression_hooks[] = {
    DQN_HOOK(LZ4F_decompress, decompress),
    {NULL, NULL},
};
