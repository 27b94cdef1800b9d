/* A libdqlite that was built with -D_FILE_OFFSET_BITS=64 imports some functions
 * of glibc under other names. */
#define _GNU_SOURCE

#include <dlfcn.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "node/raft/member_memory.h"
#include "node/storage/disk.h"
#include "support/check.h"

static void *find_hook(const char *name)
{
  const struct dqn_hook *hook = dqn_file_hooks;
  while (hook->name && strcmp(hook->name, name) != 0) hook++;
  return hook->replacement;
}

/* The snapshot policy is linked with the hooks, and calls this. */
uint64_t dqn_least_spare_memory(const struct dqn_node *any, uint64_t bytes)
{
  (void)any;
  (void)bytes;
  return UINT64_MAX;
}

int main(void)
{
  for (const struct dqn_hook *hook = dqn_file_hooks; hook->name; hook++) {
    char name[64];
    snprintf(name, sizeof name, "%s64", hook->name);
    if (dlsym(RTLD_DEFAULT, name)) CHECK(find_hook(name));
  }

  int (*allocate)(int, int64_t, int64_t) = find_hook("posix_fallocate64");
  FILE *file = tmpfile();
  if (!allocate || !file) check_fatal("no hook, or no file");
  CHECK_EQ(allocate(fileno(file), 100, 23), 0);
  CHECK_EQ(lseek(fileno(file), 0, SEEK_END), 123);
  fclose(file);
  return check_done();
}
