/* Reads the names and sizes in a node's directory (listing.h). Runs in any
 * thread that may block. */
#define _GNU_SOURCE
#define _FILE_OFFSET_BITS 64

#include "node/storage/listing.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "node/state.h"
#include "node/storage/snapshot.h"

/* Returns the index in the name of a snapshot's data file, or 0. */
static uint64_t snapshot_index_of(const char *name)
{
  uint64_t index;
  int length = 0;
  sscanf(name, "snapshot-%*[0-9]-%" SCNu64 "-%*[0-9]%n", &index, &length);
  return length > 0 && !name[length] ? index : 0;
}

static bool parse_segment_name(const char *name, struct dqn_log_span *span)
{
  int length = 0;
  sscanf(name, "%" SCNu64 "-%" SCNu64 "%n", &span->first, &span->last,
         &length);
  return length > 0 && !name[length] && span->first > 0 &&
         span->first <= span->last;
}

enum dqn_file_kind dqn_kind_of_file(const char *path)
{
  struct dqn_log_span span;
  const char *slash = strrchr(path, '/'), *name = slash ? slash + 1 : path;
  if (snapshot_index_of(name) > 0) return DQN_SNAPSHOT_DATA;
  return parse_segment_name(name, &span) ? DQN_CLOSED_SEGMENT : DQN_OTHER_FILE;
}

static bool add_snapshot(struct dqn_listing *listing, const char *path,
                         const char *name)
{
  uint8_t bytes[DQN_SNAPSHOT_HEADER_BYTES];
  struct stat info;
  int fd = open(path, O_RDONLY | O_CLOEXEC);
  ssize_t n =
      fd >= 0 && fstat(fd, &info) == 0 ? read(fd, bytes, sizeof bytes) : -1;
  dqn_close(&fd);
  if (n < 0) return false;
  listing->file_bytes = (uint64_t)info.st_size;
  listing->log.previous_index = listing->log.snapshot_index;
  listing->log.snapshot_index = snapshot_index_of(name);
  listing->log.data_bytes =
      dqn_parse_snapshot_header((struct dqc_bytes){bytes, (size_t)n},
                                listing->file_bytes)
          .data_size;
  return true;
}

static bool add_span(struct dqn_listing *listing, struct dqn_log_span span)
{
  if (listing->log.n == listing->capacity) {
    size_t capacity = 2 * listing->capacity + 64;
    struct dqn_log_span *spans =
        realloc(listing->spans, capacity * sizeof *spans);
    if (!spans) return false;
    listing->log.spans = listing->spans = spans;
    listing->capacity = capacity;
  }
  listing->spans[listing->log.n++] = span;
  return true;
}

/* An old file may be removed at any moment. */
static bool add_file(struct dqn_listing *listing, const char *path,
                     const char *name)
{
  struct dqn_log_span span;
  struct stat info;
  uint64_t index = snapshot_index_of(name);
  if (index > listing->log.snapshot_index)
    return add_snapshot(listing, path, name) || errno == ENOENT;
  if (index > listing->log.previous_index &&
      index < listing->log.snapshot_index)
    listing->log.previous_index = index;
  if (!parse_segment_name(name, &span)) return true;
  if (stat(path, &info) != 0) return errno == ENOENT;
  span.bytes = (uint64_t)info.st_size;
  return add_span(listing, span);
}

static int compare_spans(const void *a, const void *b)
{
  const struct dqn_log_span *x = a, *y = b;
  return (x->first > y->first) - (x->first < y->first);
}

bool dqn_list_directory(const char *path, struct dqn_listing *listing)
{
  const struct dirent *entry;
  int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  DIR *dir = fd >= 0 ? fdopendir(fd) : NULL;
  if (!dir) dqn_close(&fd);
  bool is_listed = dir != NULL;
  DQN_ASSERT_OTHER_THREAD();
  *listing = (struct dqn_listing){.capacity = 0};
  while (is_listed && (entry = readdir(dir))) {
    char file[PATH_MAX];
    snprintf(file, sizeof file, "%s/%s", path, entry->d_name);
    is_listed = add_file(listing, file, entry->d_name);
  }
  if (dir) closedir(dir);
  if (listing->spans)
    qsort(listing->spans, listing->log.n, sizeof *listing->spans,
          compare_spans);
  return is_listed;
}

bool dqn_lacks_snapshot(const char *path)
{
  struct dirent **names;
  char meta[PATH_MAX];
  int n = scandir(path, &names, NULL, NULL);
  if (n < 0) return errno == ENOENT;
  bool is_missing = true;
  for (int i = 0; i < n; i++) {
    snprintf(meta, sizeof meta, "%s/%s.meta", path, names[i]->d_name);
    if (is_missing && snapshot_index_of(names[i]->d_name))
      is_missing = access(meta, F_OK) != 0 && errno == ENOENT;
    free(names[i]);
  }
  free(names);
  return is_missing;
}

void dqn_remove_segments(const char *path, const struct dqn_log_summary *log,
                         uint64_t up_to)
{
  char file[PATH_MAX];
  for (size_t i = 0; i < log->n && log->spans[i].last <= up_to; i++) {
    snprintf(file, sizeof file, "%s/%016" PRIu64 "-%016" PRIu64, path,
             log->spans[i].first, log->spans[i].last);
    if (unlink(file) != 0) return;
  }
}
