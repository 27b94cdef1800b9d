/* The number of forks: it is one higher in each child than in its parent,
 * where it stays the same. */
#define _POSIX_C_SOURCE 200809L

#include "core/fork.h"

#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "core/status.h"
#include "support/check.h"

/* Returns the result of the child, from 0 to 255. */
static int in_child(int (*answer)(void))
{
  int status = -1;
  pid_t child = fork();
  if (child == 0) exit(answer());
  CHECK_EQ(waitpid(child, &status, 0), child);
  CHECK(WIFEXITED(status));
  return WEXITSTATUS(status);
}

static int count(void)
{
  return (int)dqc_fork_count();
}

static int count_of_child(void)
{
  return in_child(count);
}

static int ends[2];

static int is_connected(void)
{
  return send(ends[0], "x", 1, MSG_NOSIGNAL) == 1;
}

static int descriptor_flags(void)
{
  return fcntl(ends[0], F_GETFD);
}

static void test_tracked_socket(void)
{
  CHECK_EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
  dqc_fork_track(INT_MAX); /* ignored */
  dqc_fork_untrack(INT_MAX);
  dqc_fork_track(ends[0]);
  CHECK_EQ(in_child(is_connected), 0);
  CHECK_EQ(in_child(descriptor_flags), FD_CLOEXEC);
  CHECK(is_connected());
  dqc_fork_untrack(ends[0]);
  CHECK_EQ(in_child(is_connected), 1);
  for (int i = 0; i < 2; i++) close(ends[i]);
}

int main(void)
{
  CHECK_EQ(in_child(count), 0); /* not watched yet */
  for (int i = 0; i < 2; i++) CHECK_EQ(dqc_fork_watch(), DQC_DONE);
  CHECK_EQ(dqc_fork_count(), 0);
  CHECK_EQ(in_child(count), 1);
  CHECK_EQ(in_child(count_of_child), 2);
  CHECK_EQ(dqc_fork_count(), 0);
  test_tracked_socket();
  return check_done();
}
