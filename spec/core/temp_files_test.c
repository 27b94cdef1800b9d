/* The fallback for temporary files, with a VFS that can open nothing. */
#define _GNU_SOURCE

#include <unistd.h>

#include "node/sql/temp_files.h"
#include "support/check.h"

static sqlite3_vfs vfs, disk = {.szOsFile = 100};
static int n_opening; /* atomic */

sqlite3_vfs *sqlite3_vfs_find(const char *name)
{
  (void)name;
  return &disk;
}

/* The disk is slow, and fails if two files have the same name at once. */
static int open_file(sqlite3_vfs *which, const char *name, sqlite3_file *file,
                     int flags, int *result)
{
  (void)name, (void)file, (void)flags, (void)result;
  if (which != &disk) return SQLITE_CANTOPEN;
  bool is_alone = __atomic_add_fetch(&n_opening, 1, __ATOMIC_SEQ_CST) == 1;
  usleep(100000);
  __atomic_sub_fetch(&n_opening, 1, __ATOMIC_SEQ_CST);
  return is_alone ? SQLITE_OK : SQLITE_CANTOPEN;
}

static void *open_temporary(void *rc)
{
  *(int *)rc = vfs.xOpen(&vfs, NULL, NULL, 0, NULL);
  return NULL;
}

static void lets_threads_take_turns(void)
{
  pthread_t thread;
  int first, second;
  if (pthread_create(&thread, NULL, open_temporary, &first))
    check_fatal("no thread");
  open_temporary(&second);
  pthread_join(thread, NULL);
  CHECK_EQ(first, SQLITE_OK);
  CHECK_EQ(second, SQLITE_OK);
}

/* Such a database would not be replicated. */
static void never_puts_a_database_on_the_disk(void)
{
  CHECK_EQ(vfs.xOpen(&vfs, "shop", NULL, 0, NULL), SQLITE_CANTOPEN);
}

int main(void)
{
  static struct dqn_node node = {.vfs = &vfs, .dir = "/nonexistent"};
  vfs.xOpen = disk.xOpen = open_file;
  dqn_register_node(&node);
  dqn_add_temp_fallback(&node);
  CHECK_EQ(vfs.szOsFile, disk.szOsFile);
  TEST(lets_threads_take_turns());
  TEST(never_puts_a_database_on_the_disk());
  return check_done();
}
