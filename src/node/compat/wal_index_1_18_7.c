/* Keeps the WAL index of libdqlite 1.18.7 in shared memory during a write. Runs
 * in the threads of statements, and in the loop thread.
 * docs/internals/wal-index.md has the reasoning.
 *
 * Hazard: "remaps each region of the WAL index"
 *
 * libdqlite does that to hide a commit until Raft has applied it. Hiding the
 * index's header is enough. So libdqlite is shown no regions while a writer has
 * the lock, and this file withholds the header instead. */
#include <stdatomic.h>
#include <stddef.h>
#include <threads.h>

#include "node/compat/raft_io.h"
#include "node/os/log.h"
#include "node/state.h"

/* ---- SQLite's format (https://sqlite.org/walformat.html) ---- */

static constexpr int WRITE_LOCK = 0;
static constexpr int FIRST_READ_LOCK = 3;
static constexpr unsigned WRITE_LOCK_BIT = 1 << WRITE_LOCK;
static constexpr unsigned ALL_LOCKS = (1 << SQLITE_SHM_NLOCK) - 1;
static constexpr uint32_t INDEX_VERSION = 3007000;

/* Region 0 begins with two copies. A writer stores the second, calls
 * xShmBarrier, and stores the first. A reader loads them in the opposite order,
 * and accepts them only if they are equal. */
struct header {
  uint32_t version; /* libdqlite spoils it to have the index rebuilt */
  uint32_t before[3], n_frames, after[7];
};

/* ---- libdqlite's structures (src/vfs.c) ---- */

/* The start of struct vfsDatabase */
struct database {
  char *name;
  mtx_t mutex; /* Protects the next three. */
  int fd;
  int64_t size;
  int locks[SQLITE_SHM_NLOCK]; /* -1 if exclusive, or the number of holders */
};

/* struct vfsMainFile, followed by our own fields, which SQLite sets to zero */
struct main_file {
  sqlite3_file base;
  void *vfs;
  struct database *database;
  int state;
  uint16_t shared_locks, exclusive_locks; /* one bit for each lock */
  struct header **regions;
  int n_regions, max_regions;
  char rest[256]; /* libdqlite reports the size of its largest kind of file */

  int n_hidden; /* the regions that libdqlite must not remap */
  struct header withheld; /* from a commit until its entry is applied */
};

static sqlite3_io_methods original; /* the same for all nodes */

/* ---- the self-test ---- */

/* The test observes the first writer of the process. Until it has passed,
 * nothing here changes those structures, and libdqlite remaps the index. */
enum { UNTESTED, PASSED, FAILED };
static atomic_int self_test;

static __thread const void *last_mutex; /* that libdqlite has unlocked */

static void end_self_test(int result)
{
  bool is_first =
      atomic_compare_exchange_strong(&self_test, &(int){UNTESTED}, result);
  if (!is_first || result == PASSED) return;
  dqn_log(DQN_WARNING("libdqlite"),
          "libdqlite's WAL index is not laid out as expected, so commits take "
          "more CPU time. Please report this");
}

/* The order of the conditions keeps a wrong pointer from being followed. */
static bool has_expected_layout(const struct main_file *file)
{
  uintptr_t database =
      (uintptr_t)last_mutex - offsetof(struct database, mutex);
  return file->vfs == dqn_thread_node->vfs->pAppData &&
         (uintptr_t)file->database == database && file->state == 0 &&
         file->exclusive_locks == WRITE_LOCK_BIT &&
         file->shared_locks % (1 << FIRST_READ_LOCK) == 0 &&
         file->database->locks[WRITE_LOCK] == -1 &&
         file->database->locks[WRITE_LOCK + 1] == 0;
}

static bool has_expected_regions(const struct main_file *file)
{
  return file->n_regions > 0 && file->n_regions <= file->max_regions &&
         file->regions[0]->version == INDEX_VERSION;
}

/* A checkpoint has all locks already, and so needs no mutex. */
static int lock_and_test(struct main_file *file, int flags)
{
  last_mutex = nullptr;
  int rc = original.xShmLock(&file->base, WRITE_LOCK, 1, flags);
  bool is_our_node = dqn_thread_node && dqn_thread_node->vfs;
  if (rc || !last_mutex || !is_our_node) return rc;
  bool is_writer = file->shared_locks != 0;
  if (!has_expected_layout(file) || (is_writer && !has_expected_regions(file)))
    end_self_test(FAILED);
  else if (is_writer)
    end_self_test(PASSED);
  return rc;
}

/* ---- the methods of a file ---- */

static void hide_regions(struct main_file *file)
{
  file->n_hidden = file->n_regions;
  file->n_regions = 0;
}

static void show_regions(struct main_file *file)
{
  file->n_regions += file->n_hidden;
  file->n_hidden = 0;
}

static bool has_hidden_regions(const struct main_file *file)
{
  return self_test == PASSED && file->n_hidden > 0;
}

/* True from the start of a write until its entry is applied or lost. */
static bool is_writing(const struct main_file *file)
{
  return has_hidden_regions(file) && file->exclusive_locks == WRITE_LOCK_BIT;
}

/* With an exclusive lock, libdqlite would make a private mapping. After a
 * checkpoint, it would leave that to the next write to replace. */
static int map_region(sqlite3_file *base, int region, int size, int extend,
                      volatile void **memory)
{
  struct main_file *file = (struct main_file *)base;
  bool is_hidden = has_hidden_regions(file);
  bool is_checkpoint =
      self_test == PASSED && file->exclusive_locks == ALL_LOCKS;
  if (!is_hidden && !is_checkpoint)
    return original.xShmMap(base, region, size, extend, memory);
  uint16_t locks = file->exclusive_locks;
  file->exclusive_locks = 0;
  show_regions(file);
  int rc = original.xShmMap(base, region, size, extend, memory);
  if (is_hidden) hide_regions(file);
  file->exclusive_locks = locks;
  return rc;
}

static int unmap_regions(sqlite3_file *base, int must_delete)
{
  struct main_file *file = (struct main_file *)base;
  if (has_hidden_regions(file)) show_regions(file);
  return original.xShmUnmap(base, must_delete);
}

/* Takes back the second copy before SQLite stores the first, so that the two
 * never agree on a commit. */
static void on_barrier(sqlite3_file *base)
{
  struct main_file *file = (struct main_file *)base;
  if (is_writing(file)) {
    struct header *copies = file->regions[0];
    if (copies[1].n_frames > copies[0].n_frames) copies[1] = copies[0];
  }
  original.xShmBarrier(base);
}

/* After a commit, libdqlite keeps the lock until the entry is applied or lost. */
static int end_write(struct main_file *file, int flags)
{
  struct header *copies = file->regions[0];
  file->withheld = copies[0];
  copies[0] = copies[1];
  int rc = original.xShmLock(&file->base, WRITE_LOCK, 1, flags);
  if (!is_writing(file)) show_regions(file);
  return rc;
}

/* A node whose `apply` is not wrapped would never publish a header. */
static int begin_write(struct main_file *file, int flags)
{
  if (dqn_thread_node && dqn_thread_node->raft_io) hide_regions(file);
  int rc = original.xShmLock(&file->base, WRITE_LOCK, 1, flags);
  if (rc) show_regions(file);
  return rc;
}

/* A reader whose copies differ takes the write lock, to see whether it must
 * rebuild the index. If it has only met a commit, that lock could make the next
 * writer fail. SQLite answers SQLITE_BUSY here by reading the header again. */
static int begin_rebuild(struct main_file *file, int flags)
{
  if (file->n_regions > 0 && file->regions[0]->version == INDEX_VERSION)
    return SQLITE_BUSY;
  return original.xShmLock(&file->base, WRITE_LOCK, 1, flags);
}

/* Only a writer asks for the write lock while it has a read lock. */
static int lock_index(sqlite3_file *base, int lock, int n, int flags)
{
  struct main_file *file = (struct main_file *)base;
  bool takes_write_lock = lock == WRITE_LOCK && flags & SQLITE_SHM_LOCK;
  if (takes_write_lock && self_test == UNTESTED)
    return lock_and_test(file, flags);
  if (lock == WRITE_LOCK && !takes_write_lock && is_writing(file))
    return end_write(file, flags);
  if (!takes_write_lock || self_test != PASSED || file->exclusive_locks)
    return original.xShmLock(base, lock, n, flags);
  show_regions(file);
  return file->shared_locks ? begin_write(file, flags)
                            : begin_rebuild(file, flags);
}

static void enlarge_files(sqlite3_vfs *vfs)
{
  if (vfs->szOsFile > (int)offsetof(struct main_file, n_hidden))
    end_self_test(FAILED);
  else
    vfs->szOsFile = sizeof(struct main_file);
}

static void override_methods(sqlite3_io_methods *methods)
{
  original = *methods;
  methods->xShmMap = map_region;
  methods->xShmUnmap = unmap_regions;
  methods->xShmBarrier = on_barrier;
  methods->xShmLock = lock_index;
}

/* ---- applying an entry ----
 *
 * VfsApply gets the file of the connection that has committed, appends the
 * frames to the WAL, and releases the write lock. The header is published under
 * the mutex of that lock. If the entry is lost instead, it is never used. */

static int (*original_apply)(struct fsm *, const struct fsm_buffer *, void **);
static __thread bool is_applying;
static __thread struct main_file *writer; /* or nullptr */

static void note_writer(sqlite3_file *base)
{
  struct main_file *file = (struct main_file *)base;
  bool is_ours = base->pMethods && base->pMethods->xShmBarrier == on_barrier;
  if (is_applying && is_ours && is_writing(file)) writer = file;
}

/* A writer of an earlier term keeps its lock, and the entry is refused. */
static void before_unlock(const void *mutex)
{
  last_mutex = mutex;
  if (!writer || mutex != &writer->database->mutex ||
      writer->database->locks[WRITE_LOCK] != 0)
    return;
  if (is_writing(writer)) {
    struct header *copies = writer->regions[0];
    copies[1] = writer->withheld;
    atomic_thread_fence(memory_order_seq_cst);
    copies[0] = writer->withheld;
  }
  writer = nullptr;
}

static int apply(struct fsm *fsm, const struct fsm_buffer *entry,
                 void **result)
{
  is_applying = true;
  int rc = original_apply(fsm, entry, result);
  is_applying = false;
  writer = nullptr;
  return rc;
}

/* Nodes are created one at a time (lua/handle.c). */
static void wrap_fsm(struct dqn_node *node)
{
  if (!dqn_is_guarded || !node->raft_io) return;
  struct fsm *fsm = node->raft_io->raft->start.fsm;
  if (!original_apply) original_apply = fsm->apply;
  fsm->apply = apply;
}

const struct dqn_compat dqn_wal_index_1_18_7 = {
    .on_create = wrap_fsm,
    .on_vfs = enlarge_files,
    .override_file_methods = override_methods,
    .on_file = note_writer,
    .before_unlock = before_unlock,
};
