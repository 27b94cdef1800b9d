/* The names of a node's databases (catalog.h). Runs in any thread. */
#include "node/sql/catalog.h"

#include <stdlib.h>
#include <string.h>

/* Protects the lists of all nodes, which only grow. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

struct dqn_database *dqn_note_database(struct dqn_node *node, const char *name)
{
  pthread_mutex_lock(&lock);
  struct dqn_database **link = &node->databases;
  while (*link && strcmp((*link)->name, name) != 0) link = &(*link)->next;
  if (!*link && (*link = calloc(1, sizeof **link + strlen(name) + 1))) {
    strcpy((*link)->name, name);
    dqn_store(&node->usage.databases, node->usage.databases + 1);
  }
  struct dqn_database *database = *link;
  pthread_mutex_unlock(&lock);
  return database;
}

const struct dqn_database *
dqn_next_database(const struct dqn_node *node,
                  const struct dqn_database *previous)
{
  pthread_mutex_lock(&lock);
  const struct dqn_database *next =
      previous ? previous->next : node->databases;
  pthread_mutex_unlock(&lock);
  return next;
}

static void get_name(sqlite3_context *context, int n, sqlite3_value **values)
{
  const struct dqn_node *node = sqlite3_user_data(context);
  int64_t position = sqlite3_value_int64(values[0]);
  (void)n;
  pthread_mutex_lock(&lock);
  const struct dqn_database *database = position > 0 ? node->databases : NULL;
  while (database && --position > 0) database = database->next;
  pthread_mutex_unlock(&lock);
  if (database)
    sqlite3_result_text(context, database->name, -1, SQLITE_STATIC);
}

void dqn_define_catalog(struct dqn_node *node, sqlite3 *db)
{
  sqlite3_create_function(db, "lua_dqlite_database", 1,
                          SQLITE_UTF8 | SQLITE_DIRECTONLY, node, get_name,
                          NULL, NULL);
}

void dqn_free_catalog(struct dqn_node *node)
{
  while (node->databases) {
    struct dqn_database *first = node->databases;
    node->databases = first->next;
    free(first);
  }
}
