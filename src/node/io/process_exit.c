/* Pauses the loops when the process exits (process_exit.h). pause_loops runs
 * in the thread that calls exit(), and on_exiting in each loop thread. */
#define _GNU_SOURCE

#include "node/io/process_exit.h"

#include <poll.h>
#include <stdlib.h>
#include <unistd.h>

#define PAUSE_TIMEOUT_MS 100

/* Protects the next two. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct dqn_exit_handle *handles;
/* The process that owns the loops; a forked child has no loop threads. */
static pid_t process;

static int is_unloading, n_paused; /* atomic */

/* An exit handler that runs later may still stop the node, which needs its
 * loop. */
static void on_exiting(uv_async_t *async)
{
  (void)async;
  __atomic_add_fetch(&n_paused, 1, __ATOMIC_RELAXED);
  while (dqn_is_unloading() || !dqn_is_set(&dqn_loop_node->is_stopping))
    poll(NULL, 0, 1);
}

static void do_nothing(uv_work_t *work)
{
  (void)work;
}

/* libuv's destructor joins the threads of its pool, and can crash in a forked
 * child, where they do not exist. Queuing work starts new ones. */
static void restart_thread_pool(void)
{
  static uv_loop_t uv;
  static uv_work_t work;
  if (uv_loop_init(&uv) == 0) uv_queue_work(&uv, &work, do_nothing, NULL);
}

static void pause_loops(void)
{
  int n = 0;
  if (getpid() != process) {
    restart_thread_pool();
    return;
  }
  dqn_set_flag(&dqn_is_exiting, true);
  pthread_mutex_lock(&lock);
  for (struct dqn_exit_handle *each = handles; each; each = each->next, n++)
    uv_async_send(&each->async);
  pthread_mutex_unlock(&lock);
  for (int ms = 0; ms < PAUSE_TIMEOUT_MS && dqn_load(&n_paused) < n; ms++)
    poll(NULL, 0, 1);
}

/* This runs before the destructor of libuv, on which the module depends. */
__attribute__((destructor)) static void note_unloading(void)
{
  dqn_set_flag(&is_unloading, true);
}

bool dqn_is_unloading(void)
{
  return dqn_is_set(&is_unloading);
}

int dqn_exit_handle_init(struct dqn_exit_handle *handle, uv_loop_t *uv)
{
  int rc = uv_async_init(uv, &handle->async, on_exiting);
  if (rc) return rc;
  uv_unref((uv_handle_t *)&handle->async);
  pthread_mutex_lock(&lock);
  if (!process) atexit(pause_loops); /* a forked child inherits the handler */
  if (process != getpid()) {
    handles = NULL;
    process = getpid();
  }
  handle->next = handles;
  handles = handle;
  pthread_mutex_unlock(&lock);
  return 0;
}

void dqn_exit_handle_close(struct dqn_exit_handle *handle)
{
  pthread_mutex_lock(&lock);
  struct dqn_exit_handle **link = &handles;
  while (*link != handle) link = &(*link)->next;
  *link = handle->next;
  pthread_mutex_unlock(&lock);
  uv_close((uv_handle_t *)&handle->async, NULL);
}
