/* Passes options to libdqlite's setters, or stores them in the node's limits
 * (options.h). Runs in the Lua thread. */
#define _GNU_SOURCE

#include "node/lua/options.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "node/storage/snapshot_policy.h"

/* How libdqlite derives its election timeout */
#define LATENCIES_PER_ELECTION 15

const struct dqn_limits dqn_default_limits = {.election_timeout_ms = 3000,
                                              .statement_timeout_ms = -1,
                                              .transaction_bytes = -1,
                                              .wal_bytes = -1,
                                              .memory_bytes = -1};

/* The options that the hooks implement, in milliseconds or bytes */
static const struct {
  const char *name;
  size_t offset;
} own_options[] = {
    {"statement_timeout", offsetof(struct dqn_limits, statement_timeout_ms)},
    {"transaction_size", offsetof(struct dqn_limits, transaction_bytes)},
    {"idle_in_transaction_timeout",
     offsetof(struct dqn_limits, idle_timeout_ms)},
    {"max_wal_size", offsetof(struct dqn_limits, wal_bytes)},
    {"memory_limit", offsetof(struct dqn_limits, memory_bytes)},
};

#define N_OWN_OPTIONS (sizeof own_options / sizeof *own_options)

/* The types of arguments that libdqlite's setters take. */
enum shape { FLAG, SWITCH, COUNT, WORD32, SIZE, WORD64, PAIR, PAIR_MODE };

union setter {
  int (*flag)(struct dqlite_node *);
  int (*toggle)(struct dqlite_node *, bool);
  int (*count)(struct dqlite_node *, int);
  int (*word32)(struct dqlite_node *, unsigned);
  int (*size)(struct dqlite_node *, size_t);
  int (*word64)(struct dqlite_node *, unsigned long long);
  int (*pair)(struct dqlite_node *, unsigned, unsigned);
  int (*pair_mode)(struct dqlite_node *, unsigned, unsigned, int);
};

/* The prototypes are from include/dqlite.h in 1.18.6. */
static const struct setting {
  const char *name, *symbol;
  enum shape shape;
} settings[] = {
    {"latency", "dqlite_node_set_network_latency_ms", WORD32},
    {"failure_domain", "dqlite_node_set_failure_domain", WORD64},
    {"snapshot", "dqlite_node_set_snapshot_params", PAIR},
    {"snapshot_strategy", "dqlite_node_set_snapshot_params_v2", PAIR_MODE},
    {"snapshot_compression", "dqlite_node_set_snapshot_compression", SWITCH},
    {"block_size", "dqlite_node_set_block_size", SIZE},
    {"target_voters", "dqlite_node_set_target_voters", COUNT},
    {"target_standbys", "dqlite_node_set_target_standbys", COUNT},
    {"role_management", "dqlite_node_enable_role_management", FLAG},
    {"auto_recovery", "dqlite_node_set_auto_recovery", SWITCH},
    {"busy_timeout", "dqlite_node_set_busy_timeout", WORD32},
};

#define N_SETTINGS (sizeof settings / sizeof *settings)

uint64_t dqn_check_word(lua_State *L, int arg, uint64_t max)
{
  const char *text = luaL_checkstring(L, arg);
  char *end;
  unsigned long long word;
  errno = 0;
  word = strtoull(text, &end, 10);
  luaL_argcheck(L, *text >= '0' && *text <= '9' && *end == '\0', arg,
                "decimal digits expected");
  luaL_argcheck(L, errno == 0 && word <= max, arg, "out of range");
  return word;
}

static const struct setting *find_setting(const char *name)
{
  size_t i;
  for (i = 0; i < N_SETTINGS; i++) {
    if (strcmp(settings[i].name, name) == 0) return &settings[i];
  }
  return NULL;
}

static unsigned word32(lua_State *L, int arg)
{
  return (unsigned)dqn_check_word(L, arg, UINT_MAX);
}

static int call(lua_State *L, enum shape shape, union setter setter,
                struct dqlite_node *node)
{
  switch (shape) {
  case FLAG: return setter.flag(node);
  case SWITCH: return setter.toggle(node, dqn_check_word(L, 3, 1) != 0);
  case COUNT: return setter.count(node, (int)dqn_check_word(L, 3, INT_MAX));
  case WORD32: return setter.word32(node, word32(L, 3));
  case SIZE: return setter.size(node, (size_t)dqn_check_word(L, 3, SIZE_MAX));
  case WORD64: return setter.word64(node, dqn_check_word(L, 3, UINT64_MAX));
  case PAIR: return setter.pair(node, word32(L, 3), word32(L, 4));
  case PAIR_MODE:
    return setter.pair_mode(node, word32(L, 3), word32(L, 4),
                            (int)dqn_check_word(L, 5, INT_MAX));
  }
  return -1;
}

int dqn_option_apply(lua_State *L, const void *library, struct dqn_node *node)
{
  const char *name = luaL_checkstring(L, 2);
  for (size_t i = 0; i < N_OWN_OPTIONS; i++) {
    if (strcmp(own_options[i].name, name) != 0) continue;
    *(int64_t *)((char *)&node->limits + own_options[i].offset) =
        (int64_t)dqn_check_word(L, 3, INT64_MAX);
    return 0;
  }
  if (strcmp(name, "extensions") == 0) {
    const char *paths = luaL_checkstring(L, 3);
    const char *names = luaL_checkstring(L, 4);
    snprintf(node->extensions, DQN_EXTENSIONS_SIZE, "%s", paths);
    snprintf(node->extension_names, DQN_EXTENSIONS_SIZE, "%s", names);
    return 0;
  }
  if (strcmp(name, "latency") == 0)
    node->limits.election_timeout_ms =
        LATENCIES_PER_ELECTION * (int64_t)word32(L, 3);
  if (strcmp(name, "snapshot") == 0 || strcmp(name, "snapshot_strategy") == 0)
    node->snapshot_policy->fixed_threshold = word32(L, 3);
  const struct setting *setting = find_setting(name);
  void *symbol = setting ? dqn_find_export(library, setting->symbol) : NULL;
  union setter setter;
  luaL_argcheck(L, symbol != NULL, 2, "not in this libdqlite");
  memcpy(&setter, &symbol, sizeof symbol);
  return call(L, setting->shape, setter, node->engine);
}

void dqn_option_features(lua_State *L, const void *library, bool is_guarded)
{
  for (size_t i = 0; i < N_SETTINGS; i++)
    dql_setflag(L, settings[i].name,
                dqn_find_export(library, settings[i].symbol) != NULL);
  for (size_t i = 0; i < N_OWN_OPTIONS; i++)
    dql_setflag(L, own_options[i].name, is_guarded);
}
