/* Raft's messages (message.h). Pure functions, which any thread may call.
 *
 * Each read_ function returns true if the header has all the fields that it
 * needs. It ignores further bytes: newer versions append fields, and some
 * versions send an uninitialized word after AppendEntries and
 * InstallSnapshot. */
#include "node/raft/message.h"

#include "core/extensions.h"
#include "core/take.h"

#define PREAMBLE_BYTES (2 * DQC_WORD)

/* Enough for four million entries. 1.18.7 accepts 4 MiB, and older versions
 * have no limit. */
#define MAX_HEADER_BYTES ((uint64_t)64 << 20)

enum { FLAG_DISRUPT_LEADER = 1, FLAG_PRE_VOTE = 2 }; /* of RequestVote */
enum { ENTRY_CONFIGURATION = 3 };

/* ---- parsing ---- */

static bool read_u64(struct dqc_bytes *cursor, uint64_t *value)
{
  return dqc_take_u64(cursor, value) == DQC_DONE;
}

static bool read_u32(struct dqc_bytes *cursor, uint32_t *value)
{
  return dqc_take_u32(cursor, value) == DQC_DONE;
}

static bool skip(struct dqc_bytes *cursor, uint64_t size)
{
  if (size > cursor->len) return false;
  cursor->ptr += size;
  cursor->len -= (size_t)size;
  return true;
}

static bool read_position(struct dqc_bytes *cursor,
                          struct dqn_log_position *position)
{
  return read_u64(cursor, &position->index) &&
         read_u64(cursor, &position->term);
}

static void read_ping(uint64_t index, struct dqn_raft_message *message)
{
  if (!(index & DQC_PING)) return;
  message->ping = (int64_t)(index % (UINT64_C(1) << DQC_PING_SHORTER_SHIFT));
  if (index & DQC_PING_FOR_LEASE)
    message->lease_ms =
        DQC_MAX_LEASE_MS - (uint8_t)(index >> DQC_PING_SHORTER_SHIFT);
}

/* The header of an entry: term (8 bytes), type (1), unused (3), data size
 * (4) */
static bool read_entry(struct dqc_bytes *cursor,
                       struct dqn_raft_message *message)
{
  uint32_t type, data_size;
  if (!read_u64(cursor, &message->last.term) || !read_u32(cursor, &type) ||
      !read_u32(cursor, &data_size))
    return false;
  if ((uint8_t)type == ENTRY_CONFIGURATION) message->changes_members = true;
  message->last.index++;
  message->payload_size += data_size;
  return true;
}

/* AppendEntries: term, previous index, previous term, commit index, number of
 * entries, a header for each entry */
static bool read_append_entries(struct dqc_bytes *cursor,
                                struct dqn_raft_message *message)
{
  uint64_t commit_index, count;
  if (!read_u64(cursor, &message->term) ||
      !read_position(cursor, &message->last) ||
      !read_u64(cursor, &commit_index) || !read_u64(cursor, &count))
    return false;
  message->previous_index = message->last.index;
  if (message->header_size == DQN_PING_SIZE)
    read_ping(message->previous_index, message);
  for (; count > 0; count--)
    if (!read_entry(cursor, message)) return false;
  return true;
}

/* AppendEntriesResult: term, rejected index, last index; newer versions:
 * features */
static bool read_append_entries_result(struct dqc_bytes *cursor,
                                       struct dqn_raft_message *message)
{
  uint64_t rejected_index, features;
  if (!read_u64(cursor, &message->term) ||
      !read_u64(cursor, &rejected_index) ||
      !read_u64(cursor, &message->stored_index))
    return false;
  message->is_storing_snapshot =
      read_u64(cursor, &features) && (features & DQC_STORING_SNAPSHOT);
  read_ping(rejected_index, message);
  if (rejected_index > 0 && rejected_index <= message->stored_index)
    message->stored_index = rejected_index - 1;
  return true;
}

/* RequestVote: term, candidate's id, last index, last term; newer versions:
 * flags */
static bool read_request_vote(struct dqc_bytes *cursor,
                              struct dqn_raft_message *message)
{
  uint64_t candidate, flags;
  if (!read_u64(cursor, &message->term) || !read_u64(cursor, &candidate) ||
      !read_position(cursor, &message->last))
    return false;
  if (!read_u64(cursor, &flags)) return true;
  message->is_pre_vote = (flags & FLAG_PRE_VOTE) != 0;
  message->is_transfer =
      (flags & FLAG_DISRUPT_LEADER) && !message->is_pre_vote;
  return true;
}

/* RequestVoteResult: term, whether the vote is granted; newer versions:
 * flags */
static bool read_request_vote_result(struct dqc_bytes *cursor,
                                     struct dqn_raft_message *message)
{
  uint64_t is_granted;
  if (!read_u64(cursor, &message->term) || !read_u64(cursor, &is_granted))
    return false;
  message->is_granted = is_granted != 0;
  return true;
}

/* InstallSnapshot: term, last index, last term, configuration index,
 * configuration size, configuration, data size */
static bool read_install_snapshot(struct dqc_bytes *cursor,
                                  struct dqn_raft_message *message)
{
  uint64_t configuration_index, configuration_size;
  if (!read_u64(cursor, &message->term) ||
      !read_position(cursor, &message->last) ||
      !read_u64(cursor, &configuration_index) ||
      !read_u64(cursor, &configuration_size) ||
      !skip(cursor, configuration_size))
    return false;
  message->payload_size_offset = message->header_size - cursor->len;
  return read_u64(cursor, &message->payload_size);
}

/* TimeoutNow: term, last index, last term */
static bool read_timeout_now(struct dqc_bytes *cursor,
                             struct dqn_raft_message *message)
{
  return read_u64(cursor, &message->term) &&
         read_position(cursor, &message->last);
}

static bool read_header(struct dqc_bytes *cursor,
                        struct dqn_raft_message *message)
{
  switch (message->type) {
  case DQN_APPEND_ENTRIES: return read_append_entries(cursor, message);
  case DQN_APPEND_ENTRIES_RESULT:
    return read_append_entries_result(cursor, message);
  case DQN_REQUEST_VOTE: return read_request_vote(cursor, message);
  case DQN_REQUEST_VOTE_RESULT:
    return read_request_vote_result(cursor, message);
  case DQN_INSTALL_SNAPSHOT: return read_install_snapshot(cursor, message);
  case DQN_TIMEOUT_NOW: return read_timeout_now(cursor, message);
  default: return true;
  }
}

enum dqn_parse_result dqn_raft_parse(struct dqc_bytes input,
                                     struct dqn_raft_message *message)
{
  uint64_t type, size;
  *message = (struct dqn_raft_message){0};
  if (!read_u64(&input, &type) || !read_u64(&input, &size))
    return DQN_INCOMPLETE;
  if (size == 0 || size > MAX_HEADER_BYTES) return DQN_MALFORMED;
  message->type = (uint16_t)type;
  message->header_size = PREAMBLE_BYTES + (size_t)size;
  if (input.len < size) return DQN_INCOMPLETE;
  struct dqc_bytes header = {input.ptr, (size_t)size};
  return read_header(&header, message) ? DQN_PARSED : DQN_MALFORMED;
}

/* ---- encoding ---- */

/* Offsets in an AppendEntries, including its preamble */
enum { SIZE = 8, PREVIOUS_TERM = 32, COMMIT_INDEX = 40, COUNT = 48 };
enum { ENTRIES = 56, ENTRY_HEADER_BYTES = 16 };

uint64_t dqn_raft_term_at(const uint8_t *bytes,
                          const struct dqn_raft_message *message,
                          uint64_t index)
{
  if (index == message->last.index) return message->last.term;
  if (message->type != DQN_APPEND_ENTRIES || index > message->last.index ||
      index < message->previous_index)
    return 0;
  size_t n = (size_t)(index - message->previous_index);
  return dqc_load64(bytes + (n > 0 ? ENTRIES + (n - 1) * ENTRY_HEADER_BYTES
                                   : PREVIOUS_TERM));
}

void dqn_raft_limit_commit(uint8_t *bytes, uint64_t last_index)
{
  if (dqc_load64(bytes + COMMIT_INDEX) > last_index)
    dqc_store64(bytes + COMMIT_INDEX, last_index);
}

size_t dqn_raft_shorten(uint8_t *bytes, const struct dqn_raft_message *message,
                        uint64_t count)
{
  uint64_t last_index = message->previous_index + count;
  size_t size =
      message->header_size -
      (size_t)(message->last.index - last_index) * ENTRY_HEADER_BYTES;
  dqc_store64(bytes + SIZE, size - PREAMBLE_BYTES);
  dqc_store64(bytes + COUNT, count);
  dqn_raft_limit_commit(bytes, last_index);
  return size;
}

void dqn_raft_disregard_leader(uint8_t *bytes,
                               const struct dqn_raft_message *request)
{
  enum { FLAGS = PREAMBLE_BYTES + 4 * DQC_WORD };
  if (request->header_size > FLAGS) bytes[FLAGS] |= FLAG_DISRUPT_LEADER;
}

void dqn_raft_report_snapshot(uint8_t *bytes,
                              const struct dqn_raft_message *message)
{
  enum { FEATURES = PREAMBLE_BYTES + 3 * DQC_WORD };
  if (message->type != DQN_APPEND_ENTRIES_RESULT ||
      message->header_size < FEATURES + DQC_WORD)
    return;
  uint64_t features = dqc_load64(bytes + FEATURES);
  dqc_store64(bytes + FEATURES, features | DQC_STORING_SNAPSHOT);
}

/* Encodes a message of `size` bytes whose header consists of words. */
static void encode(uint8_t *bytes, size_t size, enum dqn_raft_type type,
                   const uint64_t *header)
{
  dqc_store64(bytes, type);
  dqc_store64(bytes + DQC_WORD, size - PREAMBLE_BYTES);
  for (size_t at = PREAMBLE_BYTES; at < size; at += DQC_WORD)
    dqc_store64(bytes + at, *header++);
}

void dqn_raft_encode_timeout_now(uint8_t bytes[DQN_TIMEOUT_NOW_SIZE],
                                 uint64_t term, struct dqn_log_position last)
{
  const uint64_t header[] = {term, last.index, last.term};
  encode(bytes, DQN_TIMEOUT_NOW_SIZE, DQN_TIMEOUT_NOW, header);
}

void dqn_raft_encode_pre_vote(uint8_t bytes[DQN_PRE_VOTE_SIZE])
{
  const uint64_t term = 0, candidate = 0, last_index = 0, last_term = 0;
  const uint64_t header[] = {term, candidate, last_index, last_term,
                             FLAG_PRE_VOTE};
  encode(bytes, DQN_PRE_VOTE_SIZE, DQN_REQUEST_VOTE, header);
}

/* The heartbeat has the term that the leader's log has at `base`, as far as the
 * message shows it. If that is not the follower's, raft shuts down. */
void dqn_raft_replace_with_heartbeat(uint8_t *bytes,
                                     struct dqn_raft_message *message,
                                     struct dqn_log_position base)
{
  const uint64_t commit_index = 0, count = 0;
  struct dqn_log_position last = message->last;
  if (last.index >= base.index) {
    base.term = dqn_raft_term_at(bytes, message, base.index);
    last = base;
  } else if (last.term > base.term) {
    base.term = last.term;
  }
  const uint64_t header[] = {message->term, base.index, base.term,
                             commit_index, count};
  encode(bytes, ENTRIES, DQN_APPEND_ENTRIES, header);
  dqn_raft_parse((struct dqc_bytes){bytes, ENTRIES}, message);
  message->last = last;
}

void dqn_raft_encode_ping(uint8_t bytes[DQN_PING_SIZE], int64_t id,
                          int lease_ms)
{
  const uint64_t term = 0, previous_term = 0, commit_index = 0, count = 0;
  uint64_t index = DQC_PING | (uint64_t)id;
  uint64_t shorter_ms = (uint64_t)(DQC_MAX_LEASE_MS - lease_ms);
  if (lease_ms)
    index |= DQC_PING_FOR_LEASE | shorter_ms << DQC_PING_SHORTER_SHIFT;
  const uint64_t header[] = {term, index, previous_term, commit_index, count};
  encode(bytes, DQN_PING_SIZE, DQN_APPEND_ENTRIES, header);
}
