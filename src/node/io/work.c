/* Work in the thread pool and in worker threads (work.h). run_work and its
 * callers run in those threads, and the rest in the loop thread. */
#define _GNU_SOURCE

#include "node/io/work.h"

#include <errno.h>
#include <stdlib.h>

#define MAX_THREADS 256 /* for each node */
#define MAX_CALLBACKS 32 /* libdqlite has about ten */

/* ---- kinds of work ---- */

/* Shared by all nodes without a lock: entries and bits are only ever added. */
static struct {
  uv_work_cb run;
  unsigned kinds;
} callbacks[MAX_CALLBACKS];

static __thread unsigned noted_kinds;

void dqn_note_work(enum dqn_work_kind kind)
{
  noted_kinds |= kind;
}

unsigned dqn_work_kinds(uv_work_cb run)
{
  for (size_t i = 0; i < MAX_CALLBACKS; i++) {
    if (__atomic_load_n(&callbacks[i].run, __ATOMIC_RELAXED) == run)
      return __atomic_load_n(&callbacks[i].kinds, __ATOMIC_RELAXED);
  }
  return 0;
}

static void record_kinds(uv_work_cb run, unsigned kinds)
{
  for (size_t i = 0; i < MAX_CALLBACKS; i++) {
    uv_work_cb found = NULL;
    if (__atomic_compare_exchange_n(&callbacks[i].run, &found, run, 0,
                                    __ATOMIC_RELAXED, __ATOMIC_RELAXED) ||
        found == run) {
      __atomic_or_fetch(&callbacks[i].kinds, kinds, __ATOMIC_RELAXED);
      return;
    }
  }
}

/* ---- work ---- */

struct dqn_work *dqn_work_new(uv_work_t *request, uv_work_cb run,
                              uv_after_work_cb after)
{
  struct dqn_work *work = malloc(sizeof *work);
  if (!work) return NULL;
  work->next = NULL;
  work->node = dqn_loop_node;
  work->request = request;
  work->run = run;
  work->after = after;
  work->surround = NULL;
  unsigned others = DQN_WORK_DIALS | DQN_WORK_RUNS_SQL;
  work->may_use_disk = work->node && !(dqn_work_kinds(run) & others);
  if (work->may_use_disk) work->node->workers->n_disk_work++;
  return work;
}

static __thread struct dqn_work *running;

void dqn_surround_after_work(dqn_surround_cb *surround)
{
  if (running) running->surround = surround;
}

static void run_work(struct dqn_work *work)
{
  DQN_ASSERT_OTHER_THREAD();
  noted_kinds = DQN_WORK_HAS_RUN;
  dqn_thread_node = work->node;
  running = work;
  work->run(work->request);
  running = NULL;
  dqn_thread_node = NULL;
  record_kinds(work->run, noted_kinds);
}

static __thread struct dqn_work *finishing;

bool dqn_follow_statement(dqn_surround_cb *follow)
{
  bool is_statement =
      finishing && dqn_work_kinds(finishing->run) & DQN_WORK_RUNS_SQL;
  if (!is_statement || finishing->surround) return false;
  finishing->surround = follow;
  return true;
}

void dqn_work_finish(struct dqn_work *work)
{
  if (work->may_use_disk) work->node->workers->n_disk_work--;
  if (work->surround) work->surround(work->node, true);
  finishing = work;
  work->after(work->request, 0);
  finishing = nullptr;
  if (work->surround) work->surround(work->node, false);
  free(work);
}

/* ---- the thread pool ---- */

static void run_pooled(uv_work_t *pooled)
{
  run_work(pooled->data);
}

static void after_pooled(uv_work_t *pooled, int status)
{
  DQN_ASSERT(status == 0); /* nothing is cancelled */
  dqn_work_finish(pooled->data);
}

int dqn_queue_in_pool(uv_loop_t *uv, struct dqn_work *work)
{
  if (!work) return UV_ENOMEM;
  work->pooled.data = work;
  return uv_queue_work(uv, &work->pooled, run_pooled, after_pooled);
}

/* ---- worker threads ---- */

int dqn_worker_start(struct dqn_workers *workers, void *(*run)(void *),
                     void *data)
{
  pthread_t thread;
  uv_mutex_lock(&workers->lock);
  int error = workers->n_threads < MAX_THREADS
                  ? dqn_start_thread(&thread, run, data)
                  : EAGAIN;
  if (!error) workers->n_threads++;
  uv_mutex_unlock(&workers->lock);
  if (!error) pthread_detach(thread);
  return error;
}

void *dqn_worker_exit(struct dqn_workers *workers)
{
  uv_mutex_lock(&workers->lock);
  workers->n_threads--;
  uv_cond_signal(&workers->thread_ended);
  uv_mutex_unlock(&workers->lock);
  return NULL;
}

void dqn_work_expect(struct dqn_workers *workers)
{
  DQN_ASSERT(dqn_loop_node && dqn_loop_node->workers == workers);
  workers->n_pending++;
  uv_ref((uv_handle_t *)&workers->wakeup);
}

void dqn_work_hand_back(struct dqn_workers *workers, struct dqn_work *work)
{
  DQN_ASSERT_OTHER_THREAD();
  uv_mutex_lock(&workers->lock);
  work->next = workers->finished;
  workers->finished = work;
  uv_async_send(&workers->wakeup);
  uv_mutex_unlock(&workers->lock);
}

/* Work is finished one iteration of the loop after it is handed back, so never
 * in the iteration that has queued it. A stopping raft relies on the handles
 * that it closed then being gone, and would otherwise be closed twice. */
static void on_wakeup(uv_async_t *wakeup)
{
  struct dqn_workers *workers = wakeup->data;
  struct dqn_work *work = workers->due;
  uv_mutex_lock(&workers->lock);
  workers->due = workers->finished;
  workers->finished = NULL;
  uv_mutex_unlock(&workers->lock);
  if (workers->due) uv_async_send(wakeup);
  while (work) {
    struct dqn_work *next = work->next;
    DQN_ASSERT(workers->n_pending > 0);
    if (--workers->n_pending == 0) uv_unref((uv_handle_t *)wakeup);
    dqn_work_finish(work);
    work = next;
  }
}

static void *run_in_thread(void *data)
{
  struct dqn_work *work = data;
  struct dqn_workers *workers = work->node->workers;
  run_work(work);
  dqn_work_hand_back(workers, work);
  return dqn_worker_exit(workers);
}

int dqn_queue_in_thread(struct dqn_node *node, struct dqn_work *work)
{
  DQN_ASSERT_LOOP_THREAD(node);
  if (!work || dqn_worker_start(node->workers, run_in_thread, work) != 0)
    return dqn_queue_in_pool(node->workers->wakeup.loop, work);
  dqn_work_expect(node->workers);
  return 0;
}

int dqn_workers_init(struct dqn_workers *workers, uv_loop_t *uv)
{
  *workers = (struct dqn_workers){.n_pending = 0};
  int rc = uv_async_init(uv, &workers->wakeup, on_wakeup);
  if (rc) return rc;
  workers->wakeup.data = workers;
  uv_unref((uv_handle_t *)&workers->wakeup);
  uv_mutex_init(&workers->lock);
  uv_cond_init(&workers->thread_ended);
  return 0;
}

void dqn_workers_close(struct dqn_workers *workers)
{
  uv_mutex_lock(&workers->lock);
  while (workers->n_threads > 0)
    uv_cond_wait(&workers->thread_ended, &workers->lock);
  uv_mutex_unlock(&workers->lock);
  DQN_ASSERT(workers->n_pending == 0);
  uv_cond_destroy(&workers->thread_ended);
  uv_mutex_destroy(&workers->lock);
  uv_close((uv_handle_t *)&workers->wakeup, NULL);
}
