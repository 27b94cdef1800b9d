/* Pushes "wants": the status codes, with their details, by which C tells the
 * Lua code how to continue a call (want.h). */
#include "lua/call/want.h"

#include <errno.h>
#include <stdbool.h>

#include "core/cause.h"
#include "core/status.h"
#include "lua/call/can_yield.h"
#include "lua/call/exchange.h"

int dql_want(lua_State *L, enum dql_want what)
{
  lua_pushinteger(L, what);
  return 1;
}

int dql_want_with(lua_State *L, enum dql_want what, const char *kind,
                  const char *text)
{
  lua_pushinteger(L, what);
  lua_pushstring(L, kind);
  lua_pushstring(L, text);
  return 3;
}

int dql_want_wait(lua_State *L, struct dql_session *s, int refs,
                  enum dql_want what)
{
  lua_rawseti(L, refs, DQL_RESULT);
  lua_rawgeti(L, refs, DQL_WAITING);
  lua_pushthread(L);
  lua_rawseti(L, -2, 1);
  s->call.has_waited = true;
  lua_pushinteger(L, what);
  lua_pushnumber(L, s->call.deadline);
  /* With no socket here, Lua does the I/O and detects late responses itself,
   * so the third value, overdue_at, is omitted. */
  if (!s->transport.sock) return 2;
  bool is_overdue = what == DQL_WANT_READ && s->transport.is_blocking &&
                    dql_has_no_background_tasks(L);
  lua_Number overdue_at = s->transport.last_activity + DQL_OVERDUE_SECONDS;
  if (overdue_at > s->call.deadline) overdue_at = s->call.deadline;
  s->transport.has_read = true;
  lua_pushnumber(L, is_overdue ? 0 : overdue_at);
  return 3;
}

int dql_want_lost(lua_State *L, struct dql_session *s, int rc)
{
  struct dqc_cause room;
  int cause = errno;
  const char *kind = "closed", *text = "the server closed the connection";
  if (rc == DQC_ENOMEM) return luaL_error(L, "not enough memory");
  if (rc == DQC_EPROTO) kind = "protocol";
  if (rc == DQC_ETOOBIG) kind = "oversized";
  if (s->core.status) {
    text = s->core.reason;
  } else if (rc == DQC_ETIMEOUT) {
    kind = "timeout";
    text = "the deadline has passed";
  } else if (rc == DQC_EOS) {
    text = dqc_cause_text(&room, cause);
  }
  return dql_want_with(L, DQL_WANT_LOST, kind, text);
}

int dql_refuse_unsent(lua_State *L, struct dql_session *s, int rc)
{
  const char *text = "the statement cannot be sent";
  if (s->core.status || rc == DQC_ENOMEM) return dql_want_lost(L, s, rc);
  if (rc == DQC_ETOOBIG) text = "the request is larger than max_message_size";
  return dql_want_with(L, DQL_WANT_REFUSAL, "value", text);
}

int dql_refuse_result(lua_State *L, const struct dql_session *s, int refs)
{
  if (s->result.rejection == DQL_EQUAL_NAMES) {
    lua_rawgeti(L, refs, DQL_NAMES_REFUSAL);
    return dql_want_with(L, DQL_WANT_REFUSAL, "names", lua_tostring(L, -1));
  }
  if (s->result.rejection == DQL_PARAM_COUNT_MISMATCH) {
    const char *text =
        lua_pushfstring(L,
                        "the server counts %d parameters in the statement, "
                        "but the client counts a different number",
                        (int)s->result.code);
    return dql_want_with(L, DQL_WANT_REFUSAL, "unsupported", text);
  }
  return dql_want_with(L, DQL_WANT_REFUSAL, "policy",
                       s->result.rejection == DQL_TOO_MANY_ROWS
                           ? "the result exceeds max_rows"
                           : "the result exceeds max_result_bytes");
}

void dql_register_wants(lua_State *L)
{
  static const char *const wants[] = {
      "READ",      "WRITE",    "BEGIN",   "TEXT",    "OPTIONS", "PREFLIGHT",
      "INSERT_ID", "NO_ROWID", "FAILURE", "REFUSAL", "LOST"};
  lua_newtable(L);
  for (int i = 0; i < (int)(sizeof wants / sizeof *wants); i++) {
    lua_pushinteger(L, i + 1);
    lua_setfield(L, -2, wants[i]);
  }
  lua_setfield(L, -2, "wants");
}
