/* Acquires and releases the resources of a node, without calling Lua. Runs in
 * the Lua thread, except that the watchdog stops a node that has failed. */
#define _DEFAULT_SOURCE /* flock */

#include "node/lua/handle.h"

#include <stdbool.h>
#include <stdio.h>
#include <sys/file.h>
#include <unistd.h>

#include "node/install.h"
#include "node/io/process_exit.h"
#include "node/lua/options.h"
#include "node/raft/dial.h"
#include "node/sql/catalog.h"
#include "node/sql/temp_files.h"
#include "node/sql/totals.h"
#include "node/storage/committed.h"

/* Lets the node answer what it has received (server/drain.h). The loop does not
 * run while the process exits. */
static void drain(struct dqn_node *node)
{
  if (!dqn_is_guarded || dqn_is_set(&dqn_is_exiting)) return;
  dqn_set_flag(&node->is_shutting_down, true);
  dqn_request_transfer(node, node->id);
}

/* Only the first of the two threads that may call this stops the engine. */
static int stop_engine(struct dqn_handle *handle)
{
  if (__atomic_exchange_n(&handle->node.is_stopping, 1, __ATOMIC_ACQ_REL))
    return 0;
  /* Once the node has closed its abstract socket, another process could take
   * the name and receive what the proxy has decrypted. */
  dqn_proxy_stop(handle->acceptor);
  handle->acceptor = NULL;
  return dqlite_node_stop(handle->engine);
}

void dqn_handle_on_failure(struct dqn_node *node)
{
  if (!dqn_is_set(&dqn_is_exiting))
    stop_engine((void *)((char *)node - offsetof(struct dqn_handle, node)));
}

static void stop_threads(struct dqn_handle *handle)
{
  dqn_watchdog_stop(&handle->watchdog);
  dqn_member_memory_stop(&handle->node);
}

int dqn_handle_halt(struct dqn_handle *handle)
{
  if (handle->state != DQN_HANDLE_RUNNING || handle->process != getpid() ||
      dqn_is_unloading())
    return 0;
  handle->state = DQN_HANDLE_BOUND;
  if (!dqn_has_failed(&handle->node)) drain(&handle->node);
  int code = stop_engine(handle);
  stop_threads(handle);
  dqn_save_committed(&handle->node);
  return code;
}

/* Unlocks explicitly: close() alone would not do it while a forked child still
 * has the descriptor, before its exec. */
static void unlock(int lock)
{
  flock(lock, LOCK_UN);
  close(lock);
}

void dqn_handle_release(struct dqn_handle *handle)
{
  if (handle->lock >= 0 && handle->process != getpid()) {
    /* The node and the lock belong to the parent process, only the descriptor
     * is a copy. */
    close(handle->lock);
  } else if (dqn_is_unloading()) {
    stop_threads(handle); /* the rest ends with the process */
  } else {
    dqn_handle_halt(handle);
    DQN_FOR_EACH_COMPAT (compat, close_databases)
      compat->close_databases(&handle->node);
    if (handle->engine) dqlite_node_destroy(handle->engine);
    dqn_unregister_node(&handle->node);
    dqn_free_catalog(&handle->node);
    dqn_free_totals(&handle->node);
    dqn_proxy_stop(handle->acceptor);
    dqn_proxy_stop(handle->connector);
    if (handle->lock >= 0) unlock(handle->lock);
  }
  handle->engine = NULL;
  handle->acceptor = handle->connector = NULL;
  handle->lock = -1;
  handle->state = DQN_HANDLE_STOPPED;
}

/* Keeps other threads from registering a VFS meanwhile. */
static pthread_mutex_t creating = PTHREAD_MUTEX_INITIALIZER;

int dqn_handle_create(struct dqn_handle *handle, const char *address,
                      const char *dir)
{
  struct dqn_node *node = &handle->node;
  pthread_mutex_lock(&creating);
  dqn_install(DQN_LIBRARY, dqlite_version_number(), false);
  sqlite3_vfs *first = sqlite3_vfs_find(NULL);
  sqlite3_vfs *second = first ? first->pNext : NULL;
  int code = dqlite_node_create(node->id, address, dir, &handle->engine);
  if (code) {
    DQN_FOR_EACH_COMPAT (compat, on_create_error)
      compat->on_create_error(first, second);
  } else {
    node->engine = handle->engine;
    node->vfs = first ? first->pNext : NULL;
    DQN_FOR_EACH_COMPAT (compat, on_create) compat->on_create(node);
    dqn_register_node(node);
    if (node->vfs != second) dqn_add_temp_fallback(node);
  }
  pthread_mutex_unlock(&creating);
  return code;
}

void dqn_handle_init(struct dqn_handle *handle, uint64_t id,
                     const char *address)
{
  handle->node =
      (struct dqn_node){.id = id,
                        .limits = dqn_default_limits,
                        .has_fast_failover = !dqn_fast_failover_is_disabled(),
                        .identity = &handle->identity,
                        .disk = &handle->disk,
                        .snapshot_policy = &handle->snapshot_policy,
                        .lease = &handle->lease,
                        .progress = &handle->progress};
  /* The id of a client is then unlikely to be valid on another node, or after
   * a restart. */
  handle->node.last_client_id = (id ^ uv_hrtime()) % 1000 * 1000;
  snprintf(handle->node.address, sizeof handle->node.address, "%s", address);
  handle->lease = (struct dqn_lease){
      .granted_until = dqn_now() + DQN_GRANT_MS(DQC_MAX_LEASE_MS)};
  handle->progress = (struct dqn_progress){0};
  dqn_disk_init(&handle->disk, handle->lock);
  handle->node.is_on_tmpfs = dqn_is_on_tmpfs(handle->lock);
}

/* The sizes of the databases come from the state machine, which is found
 * together with raft's storage. */
void dqn_handle_prepare_start(struct dqn_handle *handle)
{
  struct dqn_node *node = &handle->node;
  const struct dqn_snapshot_policy *policy = &handle->snapshot_policy;
  DQN_FOR_EACH_COMPAT (compat, allows_quota) {
    if (dqn_is_guarded && node->raft_io) node->memory = &handle->memory;
  }
  dqn_member_memory_load(node);
  dqn_snapshot_policy_start(node);
  dqn_warn_unless_fits(node, (uint64_t)policy->data_bytes,
                       (uint64_t)policy->log_bytes);
}

int dqn_handle_set_dial(struct dqn_handle *handle,
                        struct dqt_endpoint *endpoint, const char *address,
                        const char *bound)
{
  struct dqn_node *node = &handle->node;
  int error =
      endpoint ? dqn_proxy_start(&handle->acceptor, endpoint, address, bound,
                                 dqn_is_guarded ? DQN_HAND_OFF : DQN_FORWARD)
               : 0;
  if (endpoint && !error)
    error =
        dqn_proxy_start(&handle->connector, endpoint, NULL, NULL, DQN_FORWARD);
  if (error) return error;
  node->dial = endpoint ? dqn_proxy_dial : dqn_dial_plain;
  node->dial_data = handle->connector;
  node->tls = endpoint;
  if (!dqn_guard_is_disabled())
    dqlite_node_set_connect_func(handle->engine, dqn_dial_member, node);
  else if (endpoint)
    dqlite_node_set_connect_func(handle->engine, node->dial, node->dial_data);
  return 0;
}
