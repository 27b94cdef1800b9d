#include "budget.h"

#include <lauxlib.h>
#include <stdbool.h>
#include <stdlib.h>

#define STEP 1000 /* instructions between hook calls */
#define SMALL 1024 /* bytes */

/* ---- instructions ---- */

/* The hook. A new coroutine inherits it, but has its own instruction
 * counter. */
static void count(lua_State *L, lua_Debug *ar)
{
  void *data;
  (void)ar;
  lua_getallocf(L, &data);
  struct budget *budget = data;
  if (budget->end == GOING_ON) {
    budget->instructions -= STEP;
    if (budget->instructions > 0) return;
    budget_end(budget, INSTRUCTIONS_USED);
  }
  lua_sethook(L, count, LUA_MASKCOUNT, 1);
  luaL_error(L, "the host has stopped this script");
}

/* Other coroutines stop within STEP instructions. The main one runs the loop,
 * which would block again, so it must stop at its next instruction. */
void budget_end(struct budget *budget, enum budget_end end)
{
  budget->end = end;
  lua_sethook(budget->main, count, LUA_MASKCOUNT, 1);
}

/* ---- memory ---- */

/* Stops the script. Small allocations still succeed, because C libraries such
 * as luv may not handle a failure. */
static bool grants_beyond(struct budget *budget, size_t more)
{
  size_t most = budget->memory + budget->memory / 4;
  if (budget->end == GOING_ON) budget_end(budget, MEMORY_USED);
  return more <= SMALL && budget->bytes + more <= most;
}

/* Refuses an allocation that does not fit, so that Lua collects garbage and
 * retries. If that frees too little, the script is stopped, because Lua would
 * otherwise collect garbage over and over. */
static bool grants(struct budget *budget, size_t more)
{
  size_t room = budget->memory - budget->bytes;
  bool fits = budget->bytes <= budget->memory && more <= room;
  if (fits && !budget->refused) return true;
  if (budget->end != GOING_ON) return grants_beyond(budget, more);
  budget->refused = !budget->refused;
  if (budget->refused) return false;
  if (fits && room - more > budget->memory / 16) return true;
  return grants_beyond(budget, more);
}

static void *resize(void *data, void *block, size_t old, size_t size)
{
  struct budget *budget = data;
  if (!block) old = 0; /* here Lua passes the type of the new object */
  if (size > old && !grants(budget, size - old)) return NULL;
  void *moved = size ? realloc(block, size) : NULL;
  if (size && !moved) return NULL;
  if (!size) free(block);
  budget->bytes += size - old;
  budget->blocks += (size_t)(moved != NULL) - (size_t)(block != NULL);
  return moved;
}

lua_State *budget_open(struct budget *budget, size_t memory,
                       long long instructions)
{
  *budget = (struct budget){.memory = memory, .instructions = instructions};
#if LUA_VERSION_NUM >= 505
  budget->main = lua_newstate(resize, budget, luaL_makeseed(NULL));
#else
  budget->main = lua_newstate(resize, budget);
#endif
  if (budget->main) lua_sethook(budget->main, count, LUA_MASKCOUNT, STEP);
  return budget->main;
}
