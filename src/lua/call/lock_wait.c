/* Derives the time to wait for the write lock from a call's deadline and its
 * busy_timeout. */
#include "lua/call/lock_wait.h"

#include <stdbool.h>

#include "lua/call/statement_cache.h"
#include "lua/clock.h"

/* A call stops waiting for the lock this long before its deadline, because a
 * write that times out has an unknown outcome. The reserve is capped at half
 * of the call's time. */
#define RESERVE_SECONDS 0.25

/* The maximum lock wait for a coroutine that has a transaction open on another
 * connection, and so may be waiting for its own lock. It is short so that
 * dqlite.client.busy_retry soon gets SQLITE_BUSY and can detect the
 * deadlock. */
#define OWN_TRANSACTION_SECONDS 0.1

static lua_Number minimum(lua_Number a, lua_Number b)
{
  return a < b ? a : b;
}

static lua_Number reserve_of(const struct dql_session *s)
{
  return minimum(RESERVE_SECONDS, (s->call.deadline - s->call.started_at) / 2);
}

static lua_Number deadline_of(const struct dql_session *s)
{
  return minimum(s->call.started_at + s->options.busy_timeout,
                 s->call.deadline - reserve_of(s));
}

int dql_lock_deadline(lua_State *L)
{
  const struct dql_session *s = dql_session_of(L);
  lua_pushnumber(L, deadline_of(s));
  lua_pushnumber(L, s->call.deadline - reserve_of(s) / 2);
  return 2;
}

int dql_needs_lock_since(lua_State *L)
{
  const struct dql_session *s = dql_session_of(L);
  if (!s->call.needs_lock) return 0;
  lua_pushnumber(L, s->call.started_at);
  return 1;
}

/* Pushes a weak table that maps each coroutine to the set of sessions on which
 * it has begun a transaction. The table is its own metatable, and that of the
 * sets, so their keys are weak too. */
static void push_transactions(lua_State *L)
{
  static const char name[] = "dqlite.core_transactions";
  lua_getfield(L, LUA_REGISTRYINDEX, name);
  if (lua_istable(L, -1)) return;
  lua_pop(L, 1);
  lua_newtable(L);
  lua_pushliteral(L, "k");
  lua_setfield(L, -2, "__mode");
  lua_pushvalue(L, -1);
  lua_setmetatable(L, -2);
  lua_pushvalue(L, -1);
  lua_setfield(L, LUA_REGISTRYINDEX, name);
}

/* Pushes that table and this coroutine's set, or nil if it has none. */
static void push_sessions(lua_State *L)
{
  luaL_checkstack(L, 6, NULL);
  push_transactions(L);
  lua_pushthread(L);
  lua_rawget(L, -2);
}

/* Records that this coroutine begins a transaction on the session, which is
 * the first argument of the call. */
static void note_transaction(lua_State *L, struct dql_session *s)
{
  push_sessions(L);
  if (lua_isnil(L, -1)) {
    lua_pop(L, 1);
    lua_newtable(L);
    lua_pushvalue(L, -2);
    lua_setmetatable(L, -2);
    lua_pushthread(L);
    lua_pushvalue(L, -2);
    lua_rawset(L, -4);
  }
  lua_pushvalue(L, 1);
  lua_pushboolean(L, 1);
  lua_rawset(L, -3);
  lua_pop(L, 2);
  s->transaction.began_in = L;
}

/* Returns true if this coroutine has begun a transaction on another session
 * that may still be open. Forgets those that have ended. */
static bool has_other_transaction(lua_State *L, const struct dql_session *s)
{
  int top = lua_gettop(L);
  bool found = false;
  push_sessions(L);
  if (lua_istable(L, -1)) {
    for (lua_pushnil(L); !found && lua_next(L, top + 2); lua_pop(L, 1)) {
      const struct dql_session *other = lua_touserdata(L, -2);
      if (other == s) continue;
      found = !other->core.status && other->transaction.state != DQL_TX_NONE &&
              other->transaction.began_in == L;
      if (found) continue;
      lua_pushvalue(L, -2);
      lua_pushnil(L);
      lua_rawset(L, top + 2);
    }
  }
  lua_settop(L, top);
  return found;
}

uint16_t dql_lock_wait(lua_State *L, struct dql_session *s, uint32_t flags)
{
  /* Stock libdqlite 1.18 takes the lock even for the probe for RETURNING. */
  if (flags & DQL_LOCKS || s->call.is_internal) s->call.needs_lock = true;
  if (!(flags & (DQL_WRITES | DQL_BEGINS)) ||
      !dqc_session_is_guarded(&s->core))
    return 0;
  lua_Number seconds = deadline_of(s) - dql_now();
  if (has_other_transaction(L, s))
    seconds = minimum(seconds, OWN_TRANSACTION_SECONDS);
  if (flags & DQL_BEGINS && s->transaction.state != DQL_TX_OPEN)
    note_transaction(L, s);
  return (uint16_t)(seconds > 0 ? minimum(1 + seconds * 1000, UINT16_MAX) : 1);
}
