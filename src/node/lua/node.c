/* Creates, starts and stops a node. Runs in the Lua thread.
 *
 * A handle passes through the states below in one direction. A method called
 * in the wrong state raises an error, because libdqlite would end the process
 * with a failed assertion. dqlite/node.lua checks the values of options and
 * creates the error values.
 *
 * The functions return true (or a value) | nil, message, code. The code is
 * libdqlite's (DQLITE_*; 1.11.1 also lets some codes of raft through). It may
 * be absent. */
#define _DEFAULT_SOURCE /* flock, sigaction, fcntl */

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <dqlite.h>

#include "lua/compat.h"
#include "node/install.h"
#include "node/io/process_exit.h"
#include "node/lua/module.h"
#include "node/lua/options.h"
#include "node/lua/values.h"
#include "node/raft/dial.h"
#include "node/raft/identity.h"
#include "node/raft/lease.h"
#include "node/raft/progress.h"
#include "node/sql/catalog.h"
#include "node/state.h"
#include "node/storage/disk.h"
#include "node/storage/snapshot_policy.h"
#include "node/storage/watchdog.h"
#include "node/tls/proxy.h"

static const char NODE_TYPE[] = "dqlite.node_core";

/* Not the name that libdqlite uses: since 1.16.5 it locks "dqlite-lock"
 * through its own descriptor, and would find the directory already locked by
 * us. */
#define LOCK_NAME "lua-dqlite.lock"

#define LOCAL_CONNECT_MS 1000

enum state { STOPPED, LOCKED, CREATED, BOUND, RUNNING };

/* The userdata: a node, and the memory that it points to */
struct handle {
  enum state state;
  dqlite_node *engine; /* NULL when STOPPED */
  int lock; /* descriptor of the lock file, -1 when STOPPED */
  pid_t process; /* the process that took the lock */
  int listener; /* libdqlite's TCP socket while the node is BOUND, or -1 */
  struct proxy *acceptor, *connector; /* with TLS */
  struct dqn_node node;
  struct dqn_identity identity;
  struct dqn_disk disk;
  struct dqn_snapshot_policy snapshot_policy;
  struct dqn_lease lease;
  struct dqn_progress progress;
  struct dqn_watchdog watchdog;
};

/* ---- results ---- */

static int done(lua_State *L)
{
  lua_pushboolean(L, 1);
  return 1;
}

/* Returns libdqlite's error text, or our own if that is empty. node may be
 * NULL. */
static const char *reason(dqlite_node *node, int code)
{
  const char *text = node ? dqlite_node_errmsg(node) : "";
  if (*text) return text;
  if (code == DQLITE_MISUSE) return "refused by libdqlite";
  if (code == DQLITE_NOMEM) return "out of memory";
  return "libdqlite gave no reason";
}

static int failed(lua_State *L, const char *what, dqlite_node *node, int code)
{
  lua_pushnil(L);
  lua_pushfstring(L, "%s: %s", what, reason(node, code));
  lua_pushinteger(L, code);
  return 3;
}

/* ---- arguments ---- */

static struct handle *check_handle(lua_State *L, enum state wanted)
{
  struct handle *handle = dql_checkclass(L, 1, NODE_TYPE);
  if (handle->state != wanted) luaL_error(L, "node handle used out of order");
  return handle;
}

/* ---- the life of a node ---- */

/* Lets the node answer what it has received (server/drain.h). The loop does not
 * run while the process exits. */
static void drain(struct dqn_node *node)
{
  if (!(dqn_features & DQN_GUARD) || dqn_is_set(&dqn_is_exiting)) return;
  dqn_set_flag(&node->is_shutting_down, 1);
  dqn_request_transfer(node, node->id);
}

/* Stops the node if it runs and returns the code of dqlite_node_stop. The node
 * is destroyed later, in release, so that its error text can still be read. */
static int halt(struct handle *handle)
{
  if (handle->state != RUNNING || handle->process != getpid() ||
      dqn_is_unloading())
    return 0;
  handle->state = BOUND;
  drain(&handle->node);
  dqn_set_flag(&handle->node.is_stopping, 1);
  /* Once the node has closed its abstract socket, another process could take
   * the name and receive what the proxy has decrypted. */
  dqn_proxy_stop(handle->acceptor);
  handle->acceptor = NULL;
  int code = dqlite_node_stop(handle->engine);
  dqn_watchdog_stop(&handle->watchdog);
  return code;
}

/* Unlocks explicitly: close() alone would not do it while a forked child still
 * has the descriptor, before its exec. */
static void unlock(int lock)
{
  flock(lock, LOCK_UN);
  close(lock);
}

/* Stops and destroys the node and unlocks the directory. Can be called again.
 *
 * In all versions a node that never ran leaves some descriptors of its event
 * loop open, because dqlite__close cannot close a loop that did not run. So a
 * node is created only when it is about to be started. */
static void release(struct handle *handle)
{
  if (handle->lock >= 0 && handle->process != getpid()) {
    /* The node and the lock belong to the parent process, only the descriptor
     * is a copy. */
    close(handle->lock);
  } else if (dqn_is_unloading()) {
    dqn_watchdog_stop(&handle->watchdog); /* the rest ends with the process */
  } else {
    halt(handle);
    DQN_FOR_EACH_COMPAT (compat, before_destroy)
      compat->before_destroy(&handle->node);
    if (handle->engine) dqlite_node_destroy(handle->engine);
    dqn_unregister_node(&handle->node);
    dqn_free_catalog(&handle->node);
    dqn_proxy_stop(handle->acceptor);
    dqn_proxy_stop(handle->connector);
    if (handle->lock >= 0) unlock(handle->lock);
  }
  handle->engine = NULL;
  handle->acceptor = handle->connector = NULL;
  handle->lock = -1;
  handle->state = STOPPED;
}

/* Keeps other threads from registering a VFS meanwhile. */
static pthread_mutex_t creating = PTHREAD_MUTEX_INITIALIZER;

static int create(struct handle *handle, const char *address, const char *dir)
{
  struct dqn_node *node = &handle->node;
  pthread_mutex_lock(&creating);
  dqn_install(DQN_LIBRARY, dqlite_version_number(), 0);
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
  }
  pthread_mutex_unlock(&creating);
  return code;
}

static void init_node(struct handle *handle, uint64_t id, const char *address)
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
  handle->lease = (struct dqn_lease){0};
  handle->progress = (struct dqn_progress){0};
  dqn_disk_init(&handle->disk, handle->lock);
}

/* ---- methods ---- */

/* lock(dir, create) -> true | false: another node has locked it | nil,
 * message */
static int node_lock(lua_State *L)
{
  struct handle *handle = check_handle(L, STOPPED);
  const char *dir = luaL_checkstring(L, 2);
  const char *path = lua_pushfstring(L, "%s/%s", dir, LOCK_NAME);
  if (lua_toboolean(L, 3) && mkdir(dir, 0700) != 0 && errno != EEXIST)
    return dqn_push_os_error(L, dir, errno);
  handle->lock = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
  if (handle->lock < 0) return dqn_push_os_error(L, path, errno);
  handle->process = getpid();
  if (flock(handle->lock, LOCK_EX | LOCK_NB) == 0) {
    handle->state = LOCKED;
    return done(L);
  }
  int error = errno;
  release(handle);
  if (error != EWOULDBLOCK) return dqn_push_os_error(L, path, error);
  lua_pushboolean(L, 0);
  return 1;
}

/* create(id, address, dir): needs the lock on the directory. After an error
 * newer versions keep the node for its message. */
static int node_create(lua_State *L)
{
  struct handle *handle = check_handle(L, LOCKED);
  uint64_t id = dqn_check_word(L, 2, UINT64_MAX);
  const char *address = luaL_checkstring(L, 3);
  const char *dir = luaL_checkstring(L, 4);
  luaL_argcheck(L, id != 0, 2, "0 is not a valid node id");
  init_node(handle, id, address);
  dqn_snapshot_policy_init(&handle->snapshot_policy, dir);
  int code = create(handle, address, dir);
  if (code) return failed(L, dir, handle->engine, code);
  dqn_identity_load(&handle->identity, dir, dqn_is_bootstrap_id(id));
  handle->state = CREATED;
  return done(L);
}

/* set(name, value...): the caller has checked that features() has the
 * setting. */
static int node_set(lua_State *L)
{
  struct handle *handle = check_handle(L, CREATED);
  const char *name = luaL_checkstring(L, 2);
  int code = dqn_option_apply(L, DQN_LIBRARY, &handle->node);
  return code ? failed(L, name, handle->engine, code) : done(L);
}

/* A machine without IPv6 can listen on [::], but not connect to it. */
static void set_local_address(struct dqn_node *node, const char *bound)
{
  int fd, needs_ipv4 = strncmp(bound, "[::]", 4) == 0;
  if (needs_ipv4 && dqn_connect(bound, LOCAL_CONNECT_MS, &fd) == 0) {
    close(fd);
    needs_ipv4 = 0;
  }
  snprintf(node->local_address, sizeof node->local_address, "%s%s",
           needs_ipv4 ? "127.0.0.1" : "", needs_ipv4 ? bound + 4 : bound);
}

/* Decides how the node connects to others, and how clients with TLS reach it.
 * Returns 0 or an errno. */
static int set_dial(struct handle *handle, struct dqt_endpoint *endpoint,
                    const char *address, const char *bound)
{
  struct dqn_node *node = &handle->node;
  int error =
      endpoint ? dqn_proxy_start(&handle->acceptor, endpoint, address, bound,
                                 dqn_features & DQN_GUARD ? DQN_HAND_OFF
                                                          : DQN_FORWARD)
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

/* bind(address, endpoint) -> the bound address | nil, message, code.
 * `endpoint` is as for bootstrap_server.
 *
 * 1.11.1 tries to set FD_CLOEXEC on its socket but calls fcntl(fd,
 * FD_CLOEXEC), which does not. A child of io.popen would then keep the port
 * open after the node has stopped, so we set the flag here. */
static int node_bind(lua_State *L)
{
  struct handle *handle = check_handle(L, CREATED);
  const char *address = luaL_checkstring(L, 2);
  struct dqt_endpoint *endpoint = dqn_opt_endpoint(L, 3);
  int fd = dqn_next_descriptor(handle->lock);
  int code;
  errno = 0;
  code =
      dqlite_node_set_bind_address(handle->engine, endpoint ? "@" : address);
  if (code && code != DQLITE_MISUSE && errno)
    return dqn_push_os_error(L, "cannot listen", errno);
  if (code) return failed(L, "cannot listen", handle->engine, code);
  const char *bound = dqlite_node_get_bind_address(handle->engine);
  fd = dqn_find_listener(fd, bound);
  if (fd >= 0) fcntl(fd, F_SETFD, FD_CLOEXEC);
  handle->listener = *bound == '@' ? -1 : fd;
  set_local_address(&handle->node, bound);
  int error = set_dial(handle, endpoint, address, bound);
  if (error) return dqn_push_os_error(L, "cannot listen", error);
  handle->state = BOUND;
  lua_pushstring(L, endpoint ? address : bound);
  return 1;
}

static int start(void *engine)
{
  return dqlite_node_start(engine);
}

/* run(): starts the node, which serves clients when this returns true. Blocks
 * while the log and the last snapshot are loaded. */
static int node_run(lua_State *L)
{
  struct handle *handle = check_handle(L, BOUND);
  dqn_ignore_sigpipe();
  dqn_snapshot_policy_start(&handle->snapshot_policy);
  int code = dqn_without_signals(start, handle->engine);
  /* After a failure, libdqlite would keep listening without ever answering. */
  if (code && handle->listener >= 0) shutdown(handle->listener, SHUT_RDWR);
  if (code) return failed(L, "cannot start", handle->engine, code);
  handle->state = RUNNING;
  int error = dqn_watchdog_start(&handle->watchdog, &handle->node);
  return error ? dqn_push_os_error(L, "cannot start a thread", error)
               : done(L);
}

/* disk_error() -> nil | message, whether the disk is full, for how many
 * seconds the node has been waiting for it */
static int node_disk_error(lua_State *L)
{
  struct handle *handle = dql_checkclass(L, 1, NODE_TYPE);
  if (handle->state != RUNNING) return 0;
  struct dqn_disk_status status = dqn_disk_status(&handle->disk);
  if (!status.error) return 0;
  dqn_push_os_error(L, "cannot write to the disk", status.error);
  lua_pushboolean(L, status.state == DQN_DISK_FULL);
  lua_pushnumber(L, status.waiting_ms / 1000.0);
  return 3;
}

/* limit_snapshots(whether another member cannot load large ones) */
static int node_limit_snapshots(lua_State *L)
{
  struct handle *handle = dql_checkclass(L, 1, NODE_TYPE);
  dqn_set_flag(&handle->snapshot_policy.has_member_with_limit,
               lua_toboolean(L, 2));
  return 0;
}

static int node_stop(lua_State *L)
{
  struct handle *handle = dql_checkclass(L, 1, NODE_TYPE);
  int code = halt(handle);
  int results = code ? failed(L, "stopped", handle->engine, code) : done(L);
  release(handle);
  return results;
}

static int node_gc(lua_State *L)
{
  release(dql_checkclass(L, 1, NODE_TYPE));
  return 0;
}

/* recover{ id, address, role, id, address, role, ... }, all of them strings.
 * The caller has checked that ids and addresses differ and that roles are 0, 1
 * or 2, because libdqlite asserts it. */
static int node_recover(lua_State *L)
{
  struct handle *handle = check_handle(L, CREATED);
  size_t n, i;
  int code;
  dqlite_node_info_ext *infos;
  luaL_checktype(L, 2, LUA_TTABLE);
  n = lua_rawlen(L, 2) / 3;
  luaL_argcheck(L, n > 0 && n < INT_MAX / 3, 2, "no members");
  infos = dql_newuserdata(L, n * sizeof *infos, 0);
  for (i = 0; i < n; i++) {
    infos[i].size = sizeof *infos;
    infos[i].id = strtoull(dqn_list_text(L, 2, 3 * i + 1), NULL, 10);
    infos[i].address = (uint64_t)(uintptr_t)dqn_list_text(L, 2, 3 * i + 2);
    infos[i].dqlite_role = strtoull(dqn_list_text(L, 2, 3 * i + 3), NULL, 10);
  }
  code = dqlite_node_recover_ext(handle->engine, infos, (int)n);
  return code ? failed(L, "cannot recover", handle->engine, code) : done(L);
}

/* ---- functions ---- */

/* Creates the handle before anything is acquired, so that no error can leak
 * the lock or the node. */
static int core_handle(lua_State *L)
{
  struct handle *handle = dql_newuserdata(L, sizeof *handle, 0);
  memset(handle, 0, sizeof *handle);
  handle->lock = -1;
  dql_setclass(L, NODE_TYPE);
  return 1;
}

/* The id is a hash of the address and the time. It could be 0, which is no
 * valid id. */
static int core_generate_id(lua_State *L)
{
  const char *address = luaL_checkstring(L, 1);
  char text[24];
  dqlite_node_id id;
  do {
    id = dqlite_generate_node_id(address);
  } while (id == 0);
  snprintf(text, sizeof text, "%llu", (unsigned long long)id);
  lua_pushstring(L, text);
  return 1;
}

static const luaL_Reg metamethods[] = {{"__gc", node_gc}, {NULL, NULL}};

static const luaL_Reg methods[] = {
    {"lock", node_lock},
    {"create", node_create},
    {"set", node_set},
    {"bind", node_bind},
    {"run", node_run},
    {"stop", node_stop},
    {"recover", node_recover},
    {"disk_error", node_disk_error},
    {"limit_snapshots", node_limit_snapshots},
    {NULL, NULL},
};

static const luaL_Reg functions[] = {
    {"handle", core_handle},
    {"generate_id", core_generate_id},
    {NULL, NULL},
};

void dqn_open_node(lua_State *L)
{
  dql_newclass(L, NODE_TYPE, metamethods, methods);
  lua_pop(L, 1);
  dql_setfuncs(L, functions);
}
