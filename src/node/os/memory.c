/* The memory of the process (memory.h). Runs in any thread. */
#define _DEFAULT_SOURCE

#include "node/os/memory.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <malloc.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define CGROUPS "/sys/fs/cgroup"
#define MMAP_THRESHOLD_BYTES (1 << 20)
#define TRIM_THRESHOLD_BYTES (4 << 20)

/* glibc raises both thresholds whenever a large block is freed, up to 32 and
 * 64 MB. Large entries of the log then lie between the pages of databases, and
 * each thread's heap keeps that much free memory at its end. */
void dqn_configure_allocator(void)
{
#ifdef __GLIBC__
  mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
  mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
#endif
}

void dqn_release_free_memory(void)
{
#ifdef __GLIBC__
  malloc_trim(0);
#endif
}

uint64_t dqn_resident_bytes(void)
{
  uint64_t pages = 0;
  FILE *file = fopen("/proc/self/statm", "re");
  if (!file) return 0;
  if (fscanf(file, "%*s %" SCNu64, &pages) != 1) pages = 0;
  fclose(file);
  return pages * (uint64_t)sysconf(_SC_PAGESIZE);
}

/* ---- the limit ---- */

static FILE *open_setting(const char *path, int64_t *limit)
{
  FILE *file = fopen(path, "re");
  if (!file && (errno == EMFILE || errno == ENFILE)) *limit = -1;
  return file;
}

/* Lowers the limit to the number that follows `key` in a line of a cgroup's
 * file. A container may have its own cgroup mounted as the root, so the file
 * need not exist. */
static void lower_to(int64_t *limit, const char *root, const char *group,
                     const char *name, const char *key)
{
  char text[2 * PATH_MAX];
  int64_t bytes;
  snprintf(text, sizeof text, "%s%s/%s", root, group, name);
  FILE *file = open_setting(text, limit);
  while (file && fgets(text, sizeof text, file)) {
    if (strncmp(text, key, strlen(key)) == 0 &&
        sscanf(text + strlen(key), "%" SCNd64, &bytes) == 1 && bytes > 0 &&
        bytes < *limit)
      *limit = bytes;
  }
  if (file) fclose(file);
}

static void lower_to_cgroup(int64_t *limit, char *group, bool is_v2)
{
  for (char *end = group + strlen(group); end; end = strrchr(group, '/')) {
    *end = '\0';
    if (is_v2) {
      lower_to(limit, CGROUPS, group, "memory.max", "");
      lower_to(limit, CGROUPS, group, "memory.high", "");
    } else {
      lower_to(limit, CGROUPS "/memory", group, "memory.limit_in_bytes", "");
    }
  }
  if (!is_v2) /* This includes the ancestors that a container cannot see. */
    lower_to(limit, CGROUPS "/memory", "", "memory.stat",
             "hierarchical_memory_limit");
}

/* Each line of /proc/self/cgroup is "id:controllers:path", and has no
 * controllers for version 2 (see cgroups(7)). */
int64_t dqn_memory_limit(void)
{
  int64_t kb = (int64_t)sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE) / 1024;
  if (kb > INTPTR_MAX / 1024) kb = INTPTR_MAX / 1024; /* 2 GB with 32 bits */
  /* With lxcfs, this shows a limit that the cgroup namespace may hide. */
  lower_to(&kb, "/proc", "", "meminfo", "MemTotal:");
  int64_t limit = kb < 0 ? -1 : kb * 1024;
  char line[PATH_MAX];
  FILE *file = open_setting("/proc/self/cgroup", &limit);
  while (file && fgets(line, sizeof line, file)) {
    char *rest = line;
    strsep(&rest, ":");
    const char *controllers = strsep(&rest, ":");
    if (rest && (!*controllers || strstr(controllers, "memory")))
      lower_to_cgroup(&limit, strsep(&rest, "\n"), !*controllers);
  }
  if (file) fclose(file);
  return limit;
}
