/* The names of a node's databases (catalog.h). Runs in any thread. */
#include "node/sql/catalog.h"

#include <search.h>
#include <stdlib.h>
#include <string.h>

/* Protects the tree, the list and the array of every catalog, and `is_loaded`. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* ---- entries; the caller holds the lock ---- */

static int compare(const void *a, const void *b)
{
  return strcmp(a, b);
}

/* A node of the tree begins with its key, which is the name in an entry. */
static struct dqn_database *entry_of(char **key)
{
  return key ? (void *)(*key - offsetof(struct dqn_database, name)) : NULL;
}

static struct dqn_database *find_or_add(struct dqn_catalog *catalog,
                                        const char *name)
{
  struct dqn_database *entry = entry_of(tfind(name, &catalog->tree, compare));
  if (entry) return entry;
  entry = calloc(1, sizeof *entry + strlen(name) + 1);
  if (entry && tsearch(strcpy(entry->name, name), &catalog->tree, compare))
    return entry;
  free(entry);
  return NULL;
}

static void forget(struct dqn_catalog *catalog, struct dqn_database *database)
{
  tdelete(database->name, &catalog->tree, compare);
  free(database);
}

static bool make_permanent(struct dqn_catalog *catalog,
                           struct dqn_database *database)
{
  if (database->is_permanent) return true;
  if (catalog->n_permanent == catalog->capacity) {
    size_t capacity = 2 * catalog->capacity + 1;
    void *array = realloc(catalog->permanent, capacity * sizeof database);
    if (!array) return false;
    catalog->permanent = array;
    catalog->capacity = capacity;
  }
  catalog->permanent[catalog->n_permanent++] = database;
  database->is_permanent = true;
  return true;
}

static void set_loaded(struct dqn_catalog *catalog,
                       struct dqn_database *database, bool is_loaded)
{
  if (database->is_loaded == is_loaded) return;
  struct dqn_database **link = &catalog->loaded;
  while (*link && *link != database) link = &(*link)->next;
  *link = is_loaded ? database : database->next;
  database->next = NULL;
  database->is_loaded = is_loaded;
}

/* ---- changes ---- */

struct dqn_database *dqn_note_database(struct dqn_node *node, const char *name)
{
  pthread_mutex_lock(&lock);
  struct dqn_database *database = find_or_add(&node->catalog, name);
  pthread_mutex_unlock(&lock);
  return database;
}

bool dqn_make_permanent(struct dqn_node *node, struct dqn_database *database)
{
  pthread_mutex_lock(&lock);
  bool is_done = make_permanent(&node->catalog, database);
  pthread_mutex_unlock(&lock);
  return is_done;
}

bool dqn_note_loaded(struct dqn_node *node, const char *name)
{
  struct dqn_catalog *catalog = &node->catalog;
  pthread_mutex_lock(&lock);
  struct dqn_database *database = find_or_add(catalog, name);
  bool is_done = database && (dqn_may_unload(node, name) ||
                              make_permanent(catalog, database));
  if (is_done) set_loaded(catalog, database, true);
  pthread_mutex_unlock(&lock);
  return is_done;
}

void dqn_note_unloaded(struct dqn_node *node, struct dqn_database *database)
{
  pthread_mutex_lock(&lock);
  set_loaded(&node->catalog, database, false);
  database->wal_bytes = 0;
  if (!database->is_permanent) forget(&node->catalog, database);
  pthread_mutex_unlock(&lock);
}

void dqn_set_database(struct dqn_client *client, struct dqn_database *database)
{
  struct dqn_database *previous = client->database;
  if (database) database->n_clients++;
  if (previous && --previous->n_clients == 0 && !previous->has_content)
    client->node->unloading.needs_sweep = true;
  client->database = database;
}

void dqn_free_client(struct dqn_client *client)
{
  dqn_set_database(client, NULL);
  free(client);
}

void dqn_free_catalog(struct dqn_node *node)
{
  struct dqn_catalog *catalog = &node->catalog;
  while (catalog->tree) forget(catalog, entry_of(catalog->tree));
  free(catalog->permanent);
  *catalog = (struct dqn_catalog){0};
}

/* ---- reading ---- */

bool dqn_may_unload(const struct dqn_node *node, const char *name)
{
  return node->unloading.is_enabled && strcmp(name, DQC_STATUS_DATABASE) != 0;
}

struct dqn_database *dqn_find_database(const struct dqn_node *node,
                                       const char *name)
{
  pthread_mutex_lock(&lock);
  struct dqn_database *database =
      entry_of(tfind(name, &node->catalog.tree, compare));
  pthread_mutex_unlock(&lock);
  return database;
}

struct dqn_database *dqn_next_database(const struct dqn_node *node,
                                       const struct dqn_database *previous)
{
  pthread_mutex_lock(&lock);
  struct dqn_database *next = previous ? previous->next : node->catalog.loaded;
  pthread_mutex_unlock(&lock);
  return next;
}

const struct dqn_database *dqn_next_unloaded(const struct dqn_node *node,
                                             size_t *position)
{
  const struct dqn_database *found = NULL;
  pthread_mutex_lock(&lock);
  while (!found && *position < node->catalog.n_permanent) {
    const struct dqn_database *each = node->catalog.permanent[(*position)++];
    if (!each->is_loaded) found = each;
  }
  pthread_mutex_unlock(&lock);
  return found;
}

static void get_name(sqlite3_context *context, int n, sqlite3_value **values)
{
  const struct dqn_node *node = sqlite3_user_data(context);
  uint64_t index = (uint64_t)sqlite3_value_int64(values[0]) - 1;
  const char *name = NULL;
  (void)n;
  pthread_mutex_lock(&lock);
  if (index < node->catalog.n_permanent) {
    const struct dqn_database *database = node->catalog.permanent[index];
    name = database->is_loaded ? database->name : DQC_STATUS_DATABASE;
  }
  pthread_mutex_unlock(&lock);
  if (name) sqlite3_result_text(context, name, -1, SQLITE_STATIC);
}

void dqn_define_catalog(struct dqn_node *node, sqlite3 *db)
{
  sqlite3_create_function(db, DQC_DATABASE_FUNCTION, 1,
                          SQLITE_UTF8 | SQLITE_DIRECTONLY, node, get_name,
                          NULL, NULL);
}
