/* Decides which reads ask for a confirmation (confirmation.h). */
#include "lua/call/confirmation.h"

#include "core/extensions.h"
#include "lua/clock.h"

/* The pings of a confirmation grant a lease, during which no voter helps to
 * elect another leader. A long election timeout allows for more. */
static lua_Number trust_seconds(const struct dql_session *s)
{
  constexpr lua_Number MS_PER_SECOND = 1000;
  return (s->server.elects_slowly ? DQC_SLOW_ELECTION_MS / 3.0
                                  : DQC_MIN_LEASE_MS) /
         MS_PER_SECOND;
}

/* Of the reads that are in flight together, only the first is timed. */
uint32_t dql_ask_confirmation(struct dql_session *s, uint32_t flags)
{
  if (!dql_is_read(flags) || !s->server.confirms_leadership ||
      s->call.is_internal)
    return 0;
  lua_Number now = dql_now();
  if (now < s->trust.until && !s->options.is_linearizable) return 0;
  if (s->trust.is_renewing && dqc_session_outstanding(&s->core))
    return DQL_CONFIRMED;
  s->trust.is_renewing = true;
  s->trust.asked_at = now;
  return DQL_CONFIRMED | DQL_RENEWS_TRUST;
}

/* The node sends some errors without a confirmation. */
void dql_note_confirmation(struct dql_session *s, bool has_succeeded)
{
  if (has_succeeded) s->trust.until = s->trust.asked_at + trust_seconds(s);
  s->trust.is_renewing = false;
}
