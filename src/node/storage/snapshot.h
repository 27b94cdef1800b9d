/* Parses the two files of a snapshot. These are pure functions, which any
 * thread may call. compression.h verifies the data.
 *
 * The sources of the formats are raft's uv_snapshot.c, libdqlite's fsm.c and
 * the LZ4 frame format.
 *
 *   .meta file  format (8 bytes), checksum of all that follows it (4), unused (4),
 *               configuration index (8), configuration size (8), configuration
 *   data file   format (8), number of databases (8), databases; or all of that
 *               as one LZ4 frame
 *   database    name (padded to 8), file size (8), WAL size (8), file, WAL
 *   LZ4 frame   magic number (4), flags (2), uncompressed size (8), ... */
#ifndef DQN_SNAPSHOT_H
#define DQN_SNAPSHOT_H

#include "core/buf.h"

#pragma GCC visibility push(hidden)

#define DQN_SNAPSHOT_META_MAX_BYTES (1 << 20)
#define DQN_SNAPSHOT_HEADER_BYTES 14

/* Finds the configuration in a .meta file. Returns 0 if the file is
 * damaged. */
int dqn_parse_snapshot_meta(struct dqc_bytes file,
                            struct dqc_bytes *configuration);

struct dqn_snapshot_header {
  enum { DQN_SNAPSHOT_DAMAGED, DQN_SNAPSHOT_PLAIN, DQN_SNAPSHOT_LZ4 } encoding;
  /* Uncompressed; the file's size if the header is implausible */
  uint64_t data_size;
};

/* Parses the first DQN_SNAPSHOT_HEADER_BYTES of a data file, or all of a
 * shorter one. */
struct dqn_snapshot_header dqn_parse_snapshot_header(struct dqc_bytes start,
                                                     uint64_t file_size);

/* Checks the layout of uncompressed data, and removes in place the pages beyond
 * the end of each database. Returns NULL, or what is wrong with `*database`,
 * which points into the data. */
const char *dqn_trim_snapshot(uint8_t *data, size_t *size,
                              const char **database);

/* These report the size of each database in uncompressed data, and the size
 * that an entry of the log gives to its database, if that may have changed. */
typedef void dqn_size_cb(void *data, const char *database, uint32_t pages);
void dqn_read_snapshot_sizes(struct dqc_bytes input, dqn_size_cb *report,
                             void *data);
void dqn_read_entry_size(struct dqc_bytes entry, dqn_size_cb *report,
                         void *data);

#pragma GCC visibility pop

#endif
