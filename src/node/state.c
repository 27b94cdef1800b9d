/* The registry of nodes, and the variables of state.h. Runs in any thread. */
#include "node/state.h"

#include <stdarg.h>
#include <stdio.h>

__thread struct dqn_node *dqn_thread_node;
__thread struct dqn_node *dqn_loop_node;
__thread struct dqn_client *dqn_current_client;
int dqn_is_exiting;
bool dqn_is_guarded, dqn_has_group_commit, dqn_limits_inputs;
unsigned dqn_version_range;
int dqn_version;
bool dqn_is_tested;
const struct dqn_compat *dqn_compats[DQN_MAX_COMPATS + 1];

static struct dqn_node *nodes;
static pthread_mutex_t nodes_lock = PTHREAD_MUTEX_INITIALIZER;

void dqn_register_node(struct dqn_node *node)
{
  pthread_mutex_lock(&nodes_lock);
  node->next = nodes;
  nodes = node;
  pthread_mutex_unlock(&nodes_lock);
}

void dqn_unregister_node(struct dqn_node *node)
{
  pthread_mutex_lock(&nodes_lock);
  struct dqn_node **link = &nodes;
  while (*link && *link != node) link = &(*link)->next;
  if (*link) *link = node->next;
  pthread_mutex_unlock(&nodes_lock);
}

struct dqn_node *dqn_find_node(const void *engine_or_vfs)
{
  pthread_mutex_lock(&nodes_lock);
  struct dqn_node *node = engine_or_vfs ? nodes : NULL;
  while (node && node->engine != engine_or_vfs && node->vfs != engine_or_vfs)
    node = node->next;
  pthread_mutex_unlock(&nodes_lock);
  return node;
}

void dqn_fail_node(struct dqn_node *node, enum dqn_damage damage,
                   const char *format, ...)
{
  struct dqn_fatal_error *error = &node->fatal_error;
  va_list arguments;
  va_start(arguments, format);
  pthread_mutex_lock(&nodes_lock);
  if (!dqn_has_failed(node)) {
    vsnprintf(error->message, sizeof error->message, format, arguments);
    error->damage = damage;
    __atomic_store_n(&error->is_set, 1, __ATOMIC_RELEASE);
  }
  pthread_mutex_unlock(&nodes_lock);
  va_end(arguments);
}

void dqn_reset_request(struct dqn_client *client)
{
  DQN_ASSERT(!client->request.writer);
  client->request = (struct dqn_request_state){0};
  dqn_set_flag(&client->is_interrupted, false);
}

void dqn_reset_transaction(struct dqn_client *client)
{
  client->transaction = (struct dqn_transaction_state){0};
}

int dqn_refuse(struct dqn_client *client, int code, const char *reason)
{
  if (!client) return code;
  client->request.refusal = reason;
  client->request.is_sqlite_error = false;
  return client->request.refusal_code = code;
}

int dqn_refuse_for_limit(struct dqn_client *client, int code,
                         const char *reason)
{
  client->request.exceeded_limit = reason;
  return dqn_refuse(client, code, reason);
}

void dqn_force_error(struct dqn_client *client, int code, const char *message)
{
  client->request.forced_code = code;
  snprintf(client->request.forced_message,
           sizeof client->request.forced_message, "%s", message);
}

const char *dqn_drain_reason(const struct dqn_node *node)
{
  if (!dqn_load(&node->n_refusing)) return NULL;
  return dqn_is_set(&node->is_shutting_down)
             ? "the node is shutting down"
             : "the node is handing over leadership";
}
