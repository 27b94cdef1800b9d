/* Session methods that enqueue requests other than statements: any single
 * request from a Lua table, and the one that opens a database. */
#include "core/extensions.h"
#include "core/refusal.h"
#include "core/status.h"
#include "lua/message/encode.h"
#include "lua/message/session.h"
#include "lua/module.h"
#include "lua/value/bytes.h"

static const char *unsent_reason(int rc, const struct dqc_message *message)
{
  const char *refusal = dqc_session_refusal(message);
  if (refusal) return refusal;
  if (rc == DQC_ETOOBIG) return "the request is larger than max_message_size";
  return "a string contains a NUL, or the schema allows fewer parameters";
}

/* Pushes the number of unsent bytes, or nil, kind and reason if `rc` is an
 * error. `message` is the request that was encoded last. */
static int push_pending(lua_State *L, const struct dql_session *s, int rc,
                        const struct dqc_message *message)
{
  if (rc == DQC_DONE) {
    lua_pushinteger(L, (lua_Integer)dqc_session_unsent(&s->core));
    return 1;
  }
  if (s->core.status) return dql_push_session_error(L, s);
  if (rc == DQC_ENOMEM) return luaL_error(L, "not enough memory");
  lua_pushnil(L);
  lua_pushliteral(L, "value");
  lua_pushstring(L, unsent_reason(rc, message));
  return 3;
}

/* send(name, fields) -> number of unsent bytes | nil, kind, reason. Encodes
 * the request `name` into the output buffer; does no I/O. On failure the
 * session is unchanged. Raises an error for invalid fields. */
static int session_send(lua_State *L)
{
  struct dql_session *s = dql_idle_session(L);
  struct dqc_message message;
  const char *name = luaL_checkstring(L, 2);
  luaL_checktype(L, 3, LUA_TTABLE);
  lua_settop(L, 3);
  dql_message_of(L, name, 3, &message);
  s->core.tag = 0;
  int rc = dqc_session_send(&s->core, &message);
  return push_pending(L, s, rc, &message);
}

/* open(database) -> number of unsent bytes | nil, kind, reason. Like `send`
 * for OPEN, but also asks a guarded node to report new rowids. */
static int session_open(lua_State *L)
{
  struct dql_session *s = dql_idle_session(L);
  struct dqc_message message = {
      .layout = dqc_layout_of(DQC_TO_SERVER, DQC_REQUEST_OPEN, 0),
      .extra = DQC_REPORT_ROWIDS};
  message.fields[0].bytes = dql_check_bytes(L, 2);
  s->core.tag = 0;
  return push_pending(L, s, dqc_session_send(&s->core, &message), &message);
}

const luaL_Reg dql_request_methods[] = {
    {"send", session_send}, {"open", session_open}, {NULL, NULL}};
