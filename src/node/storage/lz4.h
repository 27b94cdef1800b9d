/* The part of liblz4's ABI that compression.c uses, so that the node builds
 * without that library. spec/core/abi_test.c compares this file with
 * lz4frame.h. The functions run in any thread. */
#ifndef DQN_LZ4_H
#define DQN_LZ4_H

#include <stddef.h>

#define DQN_LZ4_VERSION 100
#define DQN_LZ4_GENERIC_ERROR ((size_t)-1)
/* Part of the name of the error for a failed allocation */
#define DQN_LZ4_NO_MEMORY "allocation"

#ifndef LZ4F_VERSION
typedef struct LZ4F_dctx_s LZ4F_dctx;
typedef struct dqn_lz4_options LZ4F_decompressOptions_t;
#endif

struct dqn_lz4 {
  size_t (*create)(LZ4F_dctx **context, unsigned version);
  size_t (*free)(LZ4F_dctx *context);
  size_t (*decompress)(LZ4F_dctx *context, void *output, size_t *output_size,
                       const void *input, size_t *input_size,
                       const LZ4F_decompressOptions_t *options);
  unsigned (*is_error)(size_t code);
  const char *(*error_name)(size_t code);
};

#endif
