/* Message framing. A frame is an 8-byte header (body length in words, message
 * type, schema version, two extra bytes) followed by a body of 8-byte words
 * (docs/internals/protocol.md 1.2). */
#ifndef DQC_FRAME_H
#define DQC_FRAME_H

#include "core/buf.h"

#pragma GCC visibility push(hidden)

#define DQC_HEADER ((size_t)8)

/* DQC_EXTRA is the offset of the last two header bytes, which the protocol
 * leaves unused. In responses, libdqlite sets them to 0 and other clients
 * ignore them. A guarded node (one with the hooks of node/install.h) uses them
 * to identify itself:
 *
 *   bits 8-15  the marker DQC_GUARDED
 *   bits 4-7   DQC_PROTECTIONS, which clients of 2.1.0 expect, plus
 *              DQC_GROUP_COMMIT if the node has that
 *   bits 0-3   libdqlite version: 0 before 1.15, 1 before 1.17, 2 before
 *              1.18.2, 3 otherwise
 *
 * In requests, libdqlite ignores them. A guarded node reads them as how long
 * the statement may wait for the write lock, in milliseconds plus 1; 0 means
 * not specified. For reads, see DQC_CONFIRM_READ. */
#define DQC_EXTRA 6
#define DQC_GUARDED 0xD900
#define DQC_FEATURES_SHIFT 4
#define DQC_PROTECTIONS 7u
#define DQC_GROUP_COMMIT 8u

/* A guarded node that can confirm its leadership with a majority of the voters
 * puts DQC_CONFIRMS in the unused half of its DB response, which other clients
 * ignore. It means nothing without DQC_GUARDED, because libdqlite leaves those
 * bytes uninitialized.
 *
 * Such a node confirms its leadership before it answers a write that changed
 * nothing, or a QUERY or QUERY_SQL that does not write and has a nonzero value
 * at DQC_EXTRA. Clients send DQC_CONFIRM_READ. */
#define DQC_CONFIRMS 0x464E4F43 /* "CONF" */
#define DQC_CONFIRM_READ 1

/* libdqlite repeats the last rowid after a statement that has inserted none. A
 * client that sends DQC_REPORT_ROWIDS at DQC_EXTRA of its OPEN request gets one
 * of two flags with the last frame of each result. They take the upper two bits
 * of the version, which other clients compare as a whole. With DQC_NEW_ROWID, a
 * ROWS frame ends with that rowid instead of DQC_ROWS_DONE. */
#define DQC_REPORT_ROWIDS 1
#define DQC_NEW_ROWID 4
#define DQC_NO_NEW_ROWID 8

/* Flags in the schema byte of a statement that belongs to an atomic list
 * (docs/internals/group-commit.md). A guarded node runs the whole list in a
 * group, or refuses each of its statements. Other servers may ignore the schema
 * byte, and must never get these flags. */
#define DQC_LIST_MEMBER 0x10
#define DQC_LIST_REQUIRED 0x20 /* it must change or return a row */
#define DQC_LIST_CONTINUES 0x40 /* it is not the first */
#define DQC_LIST_HAS_MORE 0x80 /* it is not the last */
#define DQC_LIST_FLAGS 0xF0

/* Error codes for such statements */
#define DQC_LIST_REFUSED 1100 /* the list needs BEGIN and COMMIT */
/* So do all lists on this connection. Nodes that are older than lists send the
 * same code, DQLITE_PARSE. */
#define DQC_ALL_LISTS_REFUSED 1005
#define DQC_CONSTRAINT_REQUIRED (19 | 128 << 8) /* extends SQLITE_CONSTRAINT */

/* The largest frame body in bytes, in either direction and whatever limit is
 * configured. Requests above 2 GiB crash a server or make it loop forever
 * (docs/internals/protocol.md 2.1). */
#define DQC_FRAME_MAX ((size_t)1 << 30)

struct dqc_frame {
  uint8_t type;
  uint8_t schema;
  uint16_t extra;
  struct dqc_bytes body; /* points into the input */
};

/* Looks for one frame at the start of the input.
 *   DQC_DONE       *frame is set; *need is the length of header and body
 *   DQC_WANT_READ  call again with at least *need bytes of input
 *   DQC_EPROTO     the body is empty
 *   DQC_ETOOBIG    the body is larger than max or DQC_FRAME_MAX bytes */
int dqc_frame_next(struct dqc_bytes input, size_t max, struct dqc_frame *frame,
                   size_t *need);

/* Appends a header whose length is still 0. Sets *mark to its offset, for
 * dqc_frame_end. */
int dqc_frame_begin(struct dqc_buf *out, uint8_t type, uint8_t schema,
                    size_t *mark);

/* Completes the frame begun at offset `mark` by writing the body's length into
 * its header. If the body is empty, not a whole number of words, or too large,
 * removes the frame and returns an error. */
int dqc_frame_end(struct dqc_buf *out, size_t mark, size_t max);

#pragma GCC visibility pop

#endif
