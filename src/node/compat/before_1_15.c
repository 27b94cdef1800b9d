/* Workarounds for libdqlite before 1.15, which Debian 12 has. They run in the
 * node's only thread. Each names its entry in
 * docs/internals/server-hazards.md. */
#define _GNU_SOURCE /* strnlen */

#include <string.h>

#include "node/state.h"

/* Hazard: "Text after the first `;`" */
static int check_rest(struct dqn_client *client, const char *rest)
{
  sqlite3_stmt *stmt = NULL;
  if (!*rest || (client->request.type != DQC_REQUEST_PREPARE &&
                 client->request.type != DQC_REQUEST_QUERY_SQL))
    return SQLITE_OK;
  int rc = sqlite3_prepare_v2(client->db, rest, -1, &stmt, NULL);
  sqlite3_finalize(stmt);
  if (!rc && !stmt) return SQLITE_OK;
  return dqn_refuse(
      client, SQLITE_AUTH,
      "the SQL contains several statements: send them one at a time");
}

/* Hazard: "Database names are compared by prefix" */
static int compare_whole_name(const char *a, const char *b, size_t n)
{
  int result = strncmp(a, b, n);
  return result == 0 ? a[strnlen(a, n)] != '\0' : result;
}

static const struct dqn_hook hooks[] = {
    DQN_HOOK(strncmp, compare_whole_name),
    {NULL, NULL},
};

const struct dqn_compat dqn_before_1_15 = {.hooks = hooks,
                                           .on_prepare = check_rest};
