/* Creates SQLite's temporary files (temp_files.h). Runs in the thread that
 * runs the statement. */
#include "node/sql/temp_files.h"

#include <stdio.h>
#include <unistd.h>

/* SQLite unlinks a temporary file as soon as it is open, so one name serves
 * them all. libdqlite's own temporary files have the same prefix. */
#define FILE_NAME "tmp-sqlite"

/* Held while a file has that name. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static int open_in_data_directory(const struct dqn_node *node,
                                  sqlite3_file *file, int flags, int *result)
{
  sqlite3_vfs *disk = sqlite3_vfs_find("unix");
  pthread_mutex_lock(&lock);
  unlink(node->temp_path); /* a crash or a disk error may have left it */
  int rc = disk->xOpen(disk, node->temp_path, file, flags & ~SQLITE_OPEN_URI,
                       result);
  pthread_mutex_unlock(&lock);
  return rc;
}

static int open_file(sqlite3_vfs *vfs, const char *name, sqlite3_file *file,
                     int flags, int *result)
{
  const struct dqn_node *node = dqn_find_node(vfs);
  if (!node) return SQLITE_CANTOPEN;
  int rc = node->open_file(vfs, name, file, flags, result);
  return rc && !name ? open_in_data_directory(node, file, flags, result) : rc;
}

void dqn_add_temp_fallback(struct dqn_node *node)
{
  sqlite3_vfs *vfs = node->vfs, *disk = sqlite3_vfs_find("unix");
  snprintf(node->temp_path, sizeof node->temp_path, "%s/" FILE_NAME,
           node->dir);
  if (vfs->szOsFile < disk->szOsFile) vfs->szOsFile = disk->szOsFile;
  node->open_file = vfs->xOpen;
  vfs->xOpen = open_file;
}
