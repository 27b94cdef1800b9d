/* Since 1.18.3, libdqlite runs statements in libuv's thread pool, so that a
 * long one does not stop the node. For a short one, the two thread switches
 * cost more than the statement itself. So here the loop thread runs them,
 * between calls of uv_run, under the eye of a watchdog thread. When a
 * statement takes long, the watchdog becomes the loop thread. The old one
 * finishes the statement, hands it back, and retires. Nobody needs to know in
 * advance which statements are slow. */
#define _GNU_SOURCE

#include "node/io/inline_work.h"

#include <sys/resource.h>
#include <time.h>

#include "node/io/output.h"

#define TICK_NS 1000000 /* the watchdog's period */
#define HANDOVER_CPU_NS 500000
#define HANDOVER_TICKS 20 /* for a statement that waits instead of working */
#define SLOW_VM_STEPS 10000 /* about 0.2 ms */
#define LOW_PRIORITY 15 /* a nice value: a 30th of the normal share */

/* The generation of the statement that this thread runs for the loop, or 0 */
static __thread unsigned long own_generation;

/* ---- generations ---- */

static unsigned long generation_of(struct dqn_inline_work *self)
{
  return __atomic_load_n(&self->generation, __ATOMIC_SEQ_CST);
}

static void wake_watchdog(struct dqn_inline_work *self,
                          unsigned long slow_generation)
{
  uv_mutex_lock(&self->lock);
  self->slow_generation = slow_generation;
  uv_cond_signal(&self->changed);
  uv_mutex_unlock(&self->lock);
}

/* From here on, the watchdog can take the loop at any moment. */
static unsigned long release_loop(struct dqn_inline_work *self)
{
  DQN_ASSERT_LOOP_THREAD(self->node);
  dqn_loop_node = NULL;
  unsigned long generation =
      __atomic_add_fetch(&self->generation, 1, __ATOMIC_SEQ_CST);
  DQN_ASSERT(generation % 2 == 1);
  if (__atomic_load_n(&self->is_parked, __ATOMIC_SEQ_CST))
    wake_watchdog(self, 0);
  return generation;
}

/* Both the statement's thread and the watchdog may try this, and one of them
 * wins. Returns true if the caller is now the loop thread. */
static bool acquire_loop(struct dqn_inline_work *self,
                         unsigned long generation)
{
  if (!__atomic_compare_exchange_n(&self->generation, &generation,
                                   generation + 1, 0, __ATOMIC_SEQ_CST,
                                   __ATOMIC_SEQ_CST))
    return false;
  dqn_loop_node = self->node;
  return true;
}

/* ---- the watchdog ---- */

static int64_t loop_cpu_ns(const struct dqn_inline_work *self)
{
  struct timespec used = {0, 0};
  clock_gettime(self->clock, &used);
  return used.tv_sec * INT64_C(1000000000) + used.tv_nsec;
}

static void park(struct dqn_inline_work *self, unsigned long generation)
{
  __atomic_store_n(&self->is_parked, 1, __ATOMIC_SEQ_CST);
  while (!self->has_ended && generation_of(self) == generation)
    uv_cond_wait(&self->changed, &self->lock);
  __atomic_store_n(&self->is_parked, 0, __ATOMIC_SEQ_CST);
}

/* Returns when this thread has acquired the loop, or the loop has ended. It
 * counts CPU time, because a handover would not help a thread that only waits
 * for a CPU. */
static void await_slow_statement(struct dqn_inline_work *self)
{
  unsigned long last = 0;
  int64_t started_ns = 0;
  int ticks = 0;
  uv_mutex_lock(&self->lock);
  while (!self->has_ended && !dqn_loop_node) {
    unsigned long generation = generation_of(self);
    bool is_new = generation != last, is_running = generation % 2 == 1;
    if (is_new) {
      last = generation;
      started_ns = loop_cpu_ns(self);
      ticks = 0;
    }
    if (is_running &&
        (self->slow_generation == generation || ++ticks > HANDOVER_TICKS ||
         loop_cpu_ns(self) - started_ns > HANDOVER_CPU_NS))
      acquire_loop(self, generation);
    else if (is_new || is_running)
      uv_cond_timedwait(&self->changed, &self->lock, TICK_NS);
    else
      park(self, generation);
  }
  uv_mutex_unlock(&self->lock);
}

static void *run_watchdog(void *data)
{
  struct dqn_inline_work *self = data;
  struct dqn_workers *workers = self->node->workers;
  await_slow_statement(self);
  if (dqn_loop_node) {
    self->has_watchdog = false;
    dqn_work_expect(workers); /* for the slow statement's result */
    dqn_run_loop(self);
  }
  return dqn_worker_exit(workers);
}

/* ---- the loop thread ---- */

/* Afterwards, the caller may no longer be the loop thread. */
static void run_statement(struct dqn_inline_work *self, struct dqn_work *work)
{
  struct dqn_workers *workers = self->node->workers;
  if (!self->has_watchdog)
    self->has_watchdog = dqn_worker_start(workers, run_watchdog, self) == 0;
  if (!self->has_watchdog) {
    dqn_queue_in_pool(self->uv, work);
    return;
  }
  unsigned long generation = own_generation = release_loop(self);
  work->run(work->request);
  own_generation = 0;
  if (acquire_loop(self, generation))
    dqn_work_finish(work);
  else
    dqn_work_hand_back(workers, work);
}

/* Runs only the statements that are queued now. Those that they lead to come
 * after the other events of the loop. */
static void run_statements(struct dqn_inline_work *self)
{
  const struct dqn_work *last = self->last;
  bool is_done = !self->first;
  while (!is_done && dqn_loop_node) {
    struct dqn_work *work = self->first;
    self->first = work->next;
    is_done = work == last;
    dqn_flush_overdue(self->node);
    run_statement(self, work);
  }
}

void dqn_run_loop(struct dqn_inline_work *self)
{
  bool is_alive = true;
  dqn_thread_node = dqn_loop_node = self->node;
  pthread_getcpuclockid(pthread_self(), &self->clock);
  while (is_alive || self->first) {
    self->is_polling = true;
    is_alive = uv_run(self->uv, self->first ? UV_RUN_NOWAIT : UV_RUN_DEFAULT);
    self->is_polling = false;
    run_statements(self);
    if (!dqn_loop_node) return;
    is_alive |= uv_loop_alive(self->uv);
  }
  uv_mutex_lock(&self->lock);
  self->has_ended = true;
  uv_cond_signal(&self->changed);
  uv_mutex_unlock(&self->lock);
}

int dqn_queue_inline(struct dqn_inline_work *self, struct dqn_work *work)
{
  DQN_ASSERT_LOOP_THREAD(self->node);
  if (!work) return UV_ENOMEM;
  if (self->first)
    self->last->next = work;
  else
    self->first = work;
  self->last = work;
  if (self->is_polling) uv_stop(self->uv);
  return 0;
}

void dqn_inline_work_init(struct dqn_inline_work *self, struct dqn_node *node,
                          uv_loop_t *uv)
{
  *self = (struct dqn_inline_work){.node = node, .uv = uv};
  uv_mutex_init(&self->lock);
  uv_cond_init(&self->changed);
}

void dqn_inline_work_destroy(struct dqn_inline_work *self)
{
  DQN_ASSERT(self->has_ended && !self->first);
  uv_cond_destroy(&self->changed);
  uv_mutex_destroy(&self->lock);
}

/* ---- the thread of a statement ---- */

void dqn_note_statement(sqlite3_stmt *stmt)
{
  if (!own_generation)
    dqn_note_work(DQN_WORK_RUNS_SQL);
  else if (sqlite3_stmt_status(stmt, SQLITE_STMTSTATUS_VM_STEP, 1) >
           SLOW_VM_STEPS)
    wake_watchdog(dqn_thread_node->inline_work, own_generation);
}

void dqn_lower_priority(void)
{
  if (!own_generation ||
      generation_of(dqn_thread_node->inline_work) == own_generation)
    return;
  own_generation = 0;
  /* permanent, and only for this thread */
  setpriority(PRIO_PROCESS, 0, LOW_PRIORITY);
}
