/* Stores the identity of the cluster (identity.h). Runs in the Lua thread before
 * a node starts, and later in the threads that check peers. */
#define _GNU_SOURCE

#include "node/raft/identity.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/random.h>
#include <unistd.h>

#include "core/extensions.h"
#include "core/le.h"

#define FILE_NAME "lua-dqlite.cluster" /* also in lua/dqlite/node/files.lua */

static pthread_mutex_t storing = PTHREAD_MUTEX_INITIALIZER;

/* 1 is the bootstrap id of dqlite.node; the other is that of go-dqlite and
 * dqlite.app. */
bool dqn_is_bootstrap_id(uint64_t id)
{
  return id == 1 || id == UINT64_C(3297041220608546238);
}

bool dqn_is_identity(uint64_t value)
{
  return (value & DQC_CLUSTER_ID_BIT) != 0;
}

uint64_t dqn_identity_get(const struct dqn_identity *identity)
{
  return __atomic_load_n(&identity->value, __ATOMIC_RELAXED);
}

/* The file has the identity twice, so that damage does not pass for another
 * cluster. */
#define FILE_BYTES (2 * DQC_WORD)

static void format_path(char path[DQN_IDENTITY_PATH_SIZE], const char *dir)
{
  snprintf(path, DQN_IDENTITY_PATH_SIZE, "%s/%s", dir, FILE_NAME);
}

/* Returns 0 or an errno. */
static int store(const char *path, uint64_t value)
{
  uint8_t bytes[FILE_BYTES];
  dqc_store64(bytes, value);
  dqc_store64(bytes + DQC_WORD, value);
  int fd = open(path, O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
  if (fd < 0) return errno;
  errno = ENOSPC; /* for a short write */
  int error = write(fd, bytes, sizeof bytes) == sizeof bytes && fsync(fd) == 0
                  ? 0
                  : errno;
  close(fd);
  return error;
}

static uint64_t load(const char *path)
{
  uint8_t bytes[FILE_BYTES];
  int fd = open(path, O_RDONLY | O_CLOEXEC);
  if (fd < 0) return 0;
  ssize_t size = read(fd, bytes, sizeof bytes);
  close(fd);
  if (size != FILE_BYTES) return 0;
  uint64_t value = dqc_load64(bytes), copy = dqc_load64(bytes + DQC_WORD);
  return value == copy && dqn_is_identity(value) ? value : 0;
}

uint64_t dqn_identity_read(const char *dir)
{
  char path[DQN_IDENTITY_PATH_SIZE];
  format_path(path, dir);
  return load(path);
}

int dqn_identity_write(const char *dir, uint64_t value)
{
  char path[DQN_IDENTITY_PATH_SIZE];
  if (!value && getrandom(&value, sizeof value, 0) != sizeof value)
    return errno;
  format_path(path, dir);
  return store(path, value | DQC_CLUSTER_ID_BIT);
}

void dqn_identity_adopt(struct dqn_identity *identity, uint64_t value)
{
  if (!value || dqn_identity_get(identity)) return;
  pthread_mutex_lock(&storing);
  if (!dqn_identity_get(identity) && store(identity->path, value) == 0)
    __atomic_store_n(&identity->value, value, __ATOMIC_RELAXED);
  pthread_mutex_unlock(&storing);
}

void dqn_identity_load(struct dqn_identity *identity, const char *dir)
{
  format_path(identity->path, dir);
  identity->value = load(identity->path);
}
