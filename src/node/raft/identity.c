/* Stores the identity of the cluster (identity.h). Runs in the Lua thread when
 * a node is created, and later in the threads that dial. */
#define _GNU_SOURCE

#include "node/raft/identity.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/random.h>
#include <unistd.h>

#include "core/le.h"

#define FILE_NAME "lua-dqlite.cluster" /* also in lua/dqlite/node/files.lua */
#define MARK (UINT64_C(1) << 62) /* is set in every identity */

static pthread_mutex_t storing = PTHREAD_MUTEX_INITIALIZER;

/* 1 is the bootstrap id of dqlite.node; the other is that of go-dqlite and
 * dqlite.app. */
int dqn_is_bootstrap_id(uint64_t id)
{
  return id == 1 || id == UINT64_C(3297041220608546238);
}

uint64_t dqn_identity_get(const struct dqn_identity *identity)
{
  return __atomic_load_n(&identity->value, __ATOMIC_RELAXED);
}

/* A file that is lost or damaged does no harm: the node is then recognized by
 * the members that it knows (dial.c). */
static int store(const char *path, uint64_t value)
{
  uint8_t bytes[DQC_WORD];
  dqc_store64(bytes, value);
  int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
  if (fd < 0) return 0;
  int is_stored =
      write(fd, bytes, sizeof bytes) == sizeof bytes && fsync(fd) == 0;
  close(fd);
  return is_stored;
}

void dqn_identity_adopt(struct dqn_identity *identity, uint64_t value)
{
  if (!(value & MARK) || dqn_identity_get(identity)) return;
  pthread_mutex_lock(&storing);
  if (!dqn_identity_get(identity) && store(identity->path, value))
    __atomic_store_n(&identity->value, value, __ATOMIC_RELAXED);
  pthread_mutex_unlock(&storing);
}

void dqn_identity_load(struct dqn_identity *identity, const char *dir,
                       int is_first)
{
  uint8_t bytes[DQC_WORD];
  snprintf(identity->path, sizeof identity->path, "%s/%s", dir, FILE_NAME);
  identity->value = 0;
  int fd = open(identity->path, O_RDONLY | O_CLOEXEC);
  if (fd >= 0 && read(fd, bytes, sizeof bytes) == sizeof bytes &&
      dqc_load64(bytes) & MARK)
    identity->value = dqc_load64(bytes);
  if (fd >= 0) close(fd);
  if (is_first && getrandom(bytes, sizeof bytes, 0) == sizeof bytes)
    dqn_identity_adopt(identity, dqc_load64(bytes) | MARK);
}
