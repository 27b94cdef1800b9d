/* Raft's messages: the result depends on the header alone, and on all of it. Input: a
 * stream of messages. */
#include <stdbool.h>
#include <string.h>

#include "fuzz.h"
#include "node/raft/message.h"

static enum dqn_parse_result parse_prefix(struct dqc_bytes input, size_t size,
                                          struct dqn_raft_message *message)
{
  struct dqc_bytes copy = fuzz_copy((struct dqc_bytes){input.ptr, size});
  enum dqn_parse_result result = dqn_raft_parse(copy, message);
  fuzz_drop(copy);
  return result;
}

static bool is_same(const struct dqn_raft_message *a,
                    const struct dqn_raft_message *b)
{
  return a->type == b->type && a->header_size == b->header_size &&
         a->payload_size == b->payload_size && a->term == b->term &&
         a->last.index == b->last.index && a->last.term == b->last.term &&
         a->changes_members == b->changes_members &&
         a->is_storing_snapshot == b->is_storing_snapshot &&
         a->is_transfer == b->is_transfer;
}

static void check_message(struct dqc_bytes input,
                          const struct dqn_raft_message *m)
{
  struct dqn_raft_message other;
  HOLDS(m->header_size > 16 && m->header_size <= input.len);
  HOLDS(parse_prefix(input, m->header_size, &other) == DQN_PARSED);
  HOLDS(is_same(m, &other));
  HOLDS(parse_prefix(input, m->header_size - 1, &other) == DQN_INCOMPLETE);
  HOLDS(other.header_size == m->header_size);
  HOLDS(!m->payload_size || m->type == DQN_APPEND_ENTRIES ||
        m->type == DQN_INSTALL_SNAPSHOT);
  HOLDS(!m->changes_members || m->type == DQN_APPEND_ENTRIES);
  HOLDS(!m->is_storing_snapshot || m->type == DQN_APPEND_ENTRIES_RESULT);
  HOLDS(!m->is_transfer || m->type == DQN_REQUEST_VOTE);
}

static void check_replacement(struct dqc_bytes input,
                              const struct dqn_raft_message *whole)
{
  uint64_t count = (whole->last.index - whole->previous_index + 1) / 2;
  if (whole->type != DQN_APPEND_ENTRIES ||
      whole->last.index <= whole->previous_index)
    return;
  struct dqc_bytes copy =
      fuzz_copy((struct dqc_bytes){input.ptr, whole->header_size});
  struct dqn_log_position base = {whole->previous_index + count, 1};
  struct dqn_raft_message heartbeat = *whole;
  dqn_raft_replace_with_heartbeat((uint8_t *)copy.ptr, &heartbeat, base);
  HOLDS(heartbeat.header_size < whole->header_size);
  HOLDS(heartbeat.term == whole->term && heartbeat.payload_size == 0);
  HOLDS(heartbeat.previous_index == base.index);
  HOLDS(heartbeat.last.index == base.index);
  enum { PREVIOUS_TERM = 32, ENTRIES = 56 };
  HOLDS(!memcmp(copy.ptr + PREVIOUS_TERM,
                input.ptr + ENTRIES + 16 * (count - 1), 8));
  fuzz_drop(copy);
}

static void check_timeout_now(const struct dqn_raft_message *message)
{
  uint8_t bytes[DQN_TIMEOUT_NOW_SIZE];
  struct dqn_raft_message parsed, expected = {.type = DQN_TIMEOUT_NOW,
                                              .header_size = sizeof bytes,
                                              .term = message->term,
                                              .last = message->last};
  dqn_raft_encode_timeout_now(bytes, message->term, message->last);
  HOLDS(dqn_raft_parse((struct dqc_bytes){bytes, sizeof bytes}, &parsed) ==
        DQN_PARSED);
  HOLDS(is_same(&parsed, &expected));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
  struct dqc_bytes input = {data, size};
  struct dqn_raft_message message;
  while (dqn_raft_parse(input, &message) == DQN_PARSED) {
    check_message(input, &message);
    check_replacement(input, &message);
    check_timeout_now(&message);
    if (message.payload_size > input.len - message.header_size) break;
    input.ptr += message.header_size + message.payload_size;
    input.len -= message.header_size + (size_t)message.payload_size;
  }
  return 0;
}
