/* Retries and times file operations (disk.h). Runs in any thread. */
#define _GNU_SOURCE /* statx */

#include "node/storage/disk.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/magic.h>
#include <poll.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "core/extensions.h"

#define PAUSE_STEP_MS 50
#define MAX_PAUSE_MS 1000
#define SLOW_MS 1000
#define MAX_BACKLOG_BYTES (64 << 20)

void dqn_disk_init(struct dqn_disk *disk, int fd)
{
  *disk = (struct dqn_disk){
      .fd = fd, .lock = PTHREAD_MUTEX_INITIALIZER, .log_fd = -1};
}

bool dqn_disk_must_give_up(void)
{
  return dqn_is_set(&dqn_thread_node->is_stopping) ||
         dqn_is_set(&dqn_is_exiting);
}

bool dqn_is_no_space(int error)
{
  return error == ENOSPC || error == EDQUOT;
}

/* ---- operations ---- */

/* Finds the most serious error of all operations. Needs the lock. */
static void update_error(struct dqn_disk *disk)
{
  int error = 0;
  for (const struct dqn_disk_op *op = disk->ops; op; op = op->next) {
    if (op->error && (!error || dqn_is_no_space(error))) error = op->error;
  }
  dqn_store(&disk->error, error);
  if (!error) disk->backlog = 0;
}

void dqn_disk_begin(struct dqn_disk_op *op)
{
  struct dqn_disk *disk = op->disk = dqn_current_disk();
  op->age_ms = 0;
  pthread_mutex_lock(&disk->lock);
  op->next = disk->ops;
  disk->ops = op;
  pthread_mutex_unlock(&disk->lock);
}

void dqn_disk_end(struct dqn_disk_op *op)
{
  struct dqn_disk *disk = op->disk;
  pthread_mutex_lock(&disk->lock);
  struct dqn_disk_op **link = &disk->ops;
  while (*link != op) link = &(*link)->next;
  *link = op->next;
  update_error(disk);
  pthread_mutex_unlock(&disk->lock);
}

/* Records a failure and pauses; the pause grows with the age of the operation.
 * Returns false if the node is stopping. */
static bool await_retry(struct dqn_disk_op *op)
{
  struct dqn_disk *disk = op->disk;
  pthread_mutex_lock(&disk->lock);
  op->error = (int)-op->result;
  update_error(disk);
  int pause_ms = op->age_ms / 4 < MAX_PAUSE_MS ? op->age_ms / 4 : MAX_PAUSE_MS;
  pthread_mutex_unlock(&disk->lock);
  do {
    poll(NULL, 0, PAUSE_STEP_MS);
    pause_ms -= PAUSE_STEP_MS;
  } while (pause_ms > 0 && !dqn_disk_must_give_up());
  return !dqn_disk_must_give_up();
}

static bool first_attempt(struct dqn_disk_op *op)
{
  static struct dqn_disk no_disk;
  op->result = -EIO;
  if (!dqn_current_disk())
    op->disk = &no_disk;
  else if (!dqn_is_set(&dqn_current_disk()->is_fenced))
    dqn_disk_begin(op);
  return op->disk != NULL;
}

bool dqn_disk_attempt(struct dqn_disk_op *op)
{
  if (!op->disk) return first_attempt(op);
  if (!dqn_current_disk()) return false;
  if (op->result < 0 && op->result != op->expected) {
    if (await_retry(op)) return true;
    /* The files stay as a power cut would have left them. */
    dqn_set_flag(&op->disk->is_fenced, true);
  }
  dqn_disk_end(op);
  return false;
}

long dqn_disk_result(const struct dqn_disk_op *op)
{
  if (op->result >= 0) return op->result;
  errno = (int)-op->result;
  return -1;
}

/* ---- the state ---- */

void dqn_disk_tick(struct dqn_disk *disk, int ms)
{
  pthread_mutex_lock(&disk->lock);
  for (struct dqn_disk_op *op = disk->ops; op; op = op->next) {
    if (op->age_ms < INT_MAX - ms) op->age_ms += ms;
  }
  pthread_mutex_unlock(&disk->lock);
}

/* On NFS and FUSE, fstat asks the server, and so would hang with the disk. */
bool dqn_is_deleted(int fd)
{
  if (fd < 0) return false;
#ifdef STATX_NLINK /* since musl 1.2.5 */
  struct statx known;
  if (!statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_NLINK, &known))
    return known.stx_mask & STATX_NLINK && known.stx_nlink == 0;
#endif
  struct stat file;
  return fstat(fd, &file) == 0 && file.st_nlink == 0;
}

bool dqn_is_on_tmpfs(int fd)
{
  struct statfs system;
  return fstatfs(fd, &system) == 0 && system.f_type == TMPFS_MAGIC;
}

/* A deleted segment still accepts writes, which no restart would find. Another
 * thread may close it meanwhile. */
int dqn_disk_error(const struct dqn_disk *disk)
{
  int segment = dqn_load(&disk->log_fd);
  bool lacks_files =
      (dqn_is_deleted(segment) && segment == dqn_load(&disk->log_fd)) ||
      dqn_is_deleted(disk->fd) || dqn_is_set(&disk->has_lost_snapshot);
  return lacks_files ? ENOENT : dqn_load(&disk->error);
}

struct dqn_disk_status dqn_disk_status(struct dqn_disk *disk)
{
  struct dqn_disk_status status = {DQC_DISK_OK, dqn_disk_error(disk), 0};
  pthread_mutex_lock(&disk->lock);
  for (const struct dqn_disk_op *op = disk->ops; op; op = op->next) {
    if (op->age_ms > status.waiting_ms) status.waiting_ms = op->age_ms;
  }
  pthread_mutex_unlock(&disk->lock);
  if (status.waiting_ms >= SLOW_MS) status.state = DQC_DISK_SLOW;
  if (status.error)
    status.state =
        dqn_is_no_space(status.error) ? DQC_DISK_FULL : DQC_DISK_FAILED;
  return status;
}

/* The first entry after a start has no reserved space, and a large one
 * outgrows it while libdqlite reserves two more segments. Copy-on-write file
 * systems cannot reserve space at all. */
bool dqn_disk_has_room(const struct dqn_disk *disk, int64_t entry_size)
{
  struct statvfs space;
  if (fstatvfs(disk->fd, &space) != 0 || space.f_blocks == 0) return true;
  uint64_t needed = (uint64_t)entry_size;
  if (dqn_load(&disk->n_segments) == 0 || entry_size > DQN_SEGMENT_BYTES)
    needed += 2 * DQN_SEGMENT_BYTES;
  return (uint64_t)space.f_bavail * space.f_frsize >= needed ||
         (geteuid() == 0 &&
          (uint64_t)space.f_bfree * space.f_frsize >= needed);
}

bool dqn_disk_admit(struct dqn_disk *disk, size_t size)
{
  if (!dqn_load(&disk->error)) return true;
  pthread_mutex_lock(&disk->lock);
  bool has_room = disk->backlog < MAX_BACKLOG_BYTES;
  if (has_room) disk->backlog += size;
  pthread_mutex_unlock(&disk->lock);
  return has_room;
}
