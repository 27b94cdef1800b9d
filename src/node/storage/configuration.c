/* Raft configurations (configuration.h). Pure functions, which any thread may
 * call. */
#include "node/storage/configuration.h"

#include "core/take.h"

enum {
  ROLE_STANDBY,
  ROLE_VOTER,
  ROLE_SPARE
}; /* not the numbers of dqlite.h */

static bool read_byte(struct dqc_bytes *cursor, uint8_t *byte)
{
  if (cursor->len == 0) return false;
  *byte = *cursor->ptr++;
  cursor->len--;
  return true;
}

/* Unlike a text of the wire protocol, an address has no padding. */
static bool read_address(struct dqc_bytes *cursor, struct dqc_bytes *address)
{
  uint8_t byte;
  *address = (struct dqc_bytes){cursor->ptr, 0};
  for (; read_byte(cursor, &byte); address->len++)
    if (byte == '\0') return true;
  return false;
}

struct dqn_configuration dqn_parse_configuration(struct dqc_bytes input)
{
  uint8_t version;
  uint64_t count;
  if (!read_byte(&input, &version) || dqc_take_u64(&input, &count) != DQC_DONE)
    count = 0;
  return (struct dqn_configuration){count, input};
}

bool dqn_next_member(struct dqn_configuration *configuration,
                     struct dqn_configuration_member *member)
{
  struct dqc_bytes cursor = configuration->rest;
  uint8_t role;
  if (configuration->count == 0 ||
      dqc_take_u64(&cursor, &member->id) != DQC_DONE ||
      !read_address(&cursor, &member->address) || !read_byte(&cursor, &role))
    return false;
  member->role = role;
  member->is_voter = role == ROLE_VOTER;
  configuration->count--;
  configuration->rest = cursor;
  return true;
}
