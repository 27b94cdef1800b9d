/* Verifies snapshots. libdqlite stores each as one LZ4 frame, whose checksum is the
 * only protection of the data. Uses the liblz4 that libdqlite has loaded. */
#ifndef DQN_COMPRESSION_H
#define DQN_COMPRESSION_H

#pragma GCC visibility push(hidden)

/* Decompresses a file from its current position, and sets `is_intact`. Returns 0,
 * or an errno if that cannot be decided. */
int dqn_verify_frame(int fd, int *is_intact);

#pragma GCC visibility pop

#endif
