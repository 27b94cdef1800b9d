/* Preloaded to make every directory behave like one on a network share:
 *
 * - all files have the same owner, who is not this user;
 * - a file that is removed while it is locked stays until it is closed;
 * - a file named "permanent" cannot be removed, even by root. */
#define _GNU_SOURCE

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int locked_fd = -1;
static char removed[PATH_MAX]; /* the path of that file, once it is removed */

int lstat64(const char *restrict path, struct stat64 *restrict info)
{
  int rc = fstatat64(AT_FDCWD, path, info, AT_SYMLINK_NOFOLLOW);
  info->st_uid = geteuid() + 1;
  return rc;
}

int flock(int fd, int operation)
{
  locked_fd = fd;
  return REAL(flock)(fd, operation);
}

int remove(const char *path)
{
  struct stat file, locked;
  if (strcmp(basename(path), "permanent") == 0) return errno = EACCES, -1;
  if (stat(path, &file) || fstat(locked_fd, &locked) ||
      file.st_ino != locked.st_ino)
    return REAL(remove)(path);
  snprintf(removed, sizeof removed, "%s", path);
  return 0;
}

int close(int fd)
{
  if (fd == locked_fd && *removed) unlink(removed);
  if (fd == locked_fd) locked_fd = -1, *removed = '\0';
  return REAL(close)(fd);
}
