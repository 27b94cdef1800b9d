/* Decides which reads ask the node to confirm its leadership.
 *
 * A leader's lease ends by its own clock, which stops while a virtual machine
 * is paused. The client's clock does not stop with it. So a connection relies
 * on the lease only for a short time after it has sent a read that was
 * confirmed: no other leader can have been elected that soon. */
#ifndef DQL_CONFIRMATION_H
#define DQL_CONFIRMATION_H

#include "lua/call/statement_cache.h"

/* Takes the flags of a statement that is about to be sent. Returns 0 if it
 * needs no confirmation, and otherwise the flags to add to its tag. */
[[nodiscard]] uint32_t dql_ask_confirmation(struct dql_session *session,
                                            uint32_t flags);

/* Call this for the response to a statement with DQL_RENEWS_TRUST. */
void dql_note_confirmation(struct dql_session *session, bool has_succeeded);

#endif
