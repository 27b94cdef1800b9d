/* Starts and reaps child processes (spawn.h). Runs in the supervisor's
 * thread, or in the Lua thread. */
#define _GNU_SOURCE /* clone, execvpe, syscall */

#include "node/os/spawn.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sched.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "node/os/thread.h"

#ifndef P_PIDFD
#define P_PIDFD 3
#endif

#define MAX_DESCRIPTORS 65536 /* a guess, without /proc */

struct start {
  const struct dqn_program *program;
  char **environment;
  int socket;
  pid_t host;
  int error; /* errno, if it could not be run */
};

/* The usual limit is 1024 descriptors, for programs that use select(). A node
 * needs one for each client. */
uint64_t dqn_raise_file_limit(void)
{
  struct rlimit files;
  if (getrlimit(RLIMIT_NOFILE, &files) != 0) return 0;
  struct rlimit raised = {files.rlim_max, files.rlim_max};
  return setrlimit(RLIMIT_NOFILE, &raised) == 0 ? raised.rlim_cur
                                                : files.rlim_cur;
}

/* Closes all descriptors but 0 to 2. close_range needs Linux 5.9, and some
 * sandboxes forbid it. The size of the table of descriptors is then taken from
 * /proc. */
static void close_others(void)
{
  char status[1024] = "";
  if (syscall(SYS_close_range, 3, UINT_MAX, 0) == 0) return;
  int file = open("/proc/self/status", O_RDONLY);
  const char *size = file >= 0 && read(file, status, sizeof status - 1) > 0
                         ? strstr(status, "FDSize:")
                         : NULL;
  long end =
      size ? strtol(size + strlen("FDSize:"), NULL, 10) : MAX_DESCRIPTORS;
  for (int fd = 3; fd < end; fd++) close(fd);
}

/* Runs in the new process until exec. It still shares memory with the host,
 * whose other threads keep running, so it may only make system calls. */
static int become(void *data)
{
  struct start *start = data;
  char **command = start->program->command;
  struct sigaction action;
  sigset_t none;
  int i;
  prctl(PR_SET_PDEATHSIG, SIGALRM); /* when the thread of the host ends */
  if (getppid() != start->host) return 127;
  setsid(); /* Ctrl-C is for the host, which then stops the child */
  dqn_raise_file_limit();
  memset(&action, 0, sizeof action);
  action.sa_handler = SIG_DFL;
  for (i = 1; i < NSIG; i++) sigaction(i, &action, NULL);
  /* systemd sends this to both, and the host decides when the child ends. */
  signal(SIGTERM, SIG_IGN);
  signal(SIGHUP, SIG_IGN);
  sigemptyset(&none);
  sigprocmask(SIG_SETMASK, &none, NULL);
  /* The host may have closed 0 and 1, and the socket may be one of them. */
  int end = fcntl(start->socket, F_DUPFD, 3);
  /* A host that has changed its user may have no right to the directory, and
   * may not even have been able to open it. */
  int directory = start->program->directory;
  if ((directory < 0 || fchdir(directory) == 0 || errno == EACCES) &&
      end >= 0 && dup2(end, 0) == 0 && dup2(end, 1) == 1) {
    close_others();
    execvpe(command[0], command, start->environment);
  }
  start->error = errno;
  return 127;
}

/* Returns 0 or an errno. */
static int wait_for(const struct dqn_process *process, int flags,
                    siginfo_t *info)
{
  memset(info, 0, sizeof *info);
  int rc = process->handle >= 0
               ? waitid(P_PIDFD, (id_t)process->handle, info, WEXITED | flags)
               : waitid(P_PID, (id_t)process->pid, info, WEXITED | flags);
  return rc ? errno : 0;
}

/* Returns 0 or an errno. */
static int send_signal(const struct dqn_process *process, int signal)
{
  long rc = process->handle >= 0 ? syscall(SYS_pidfd_send_signal,
                                           process->handle, signal, NULL, 0)
                                 : kill(process->pid, signal);
  return rc ? errno : 0;
}

/* A system may create pidfds, but lack or forbid the calls that take them. */
static bool is_controllable(const struct dqn_process *process)
{
  siginfo_t info;
  return wait_for(process, WNOHANG | WNOWAIT, &info) == 0 &&
         send_signal(process, 0) == 0;
}

/* As vfork does, this copies no page tables, which would take long in a large
 * host. */
static int run(const struct dqn_program *program, char **environment,
               int socket, struct dqn_process *process)
{
  char stack[32768];
  struct start start = {program, environment, socket, getpid(), 0};
  int flags = CLONE_VM | CLONE_VFORK | SIGCHLD;
  int handle = -1; /* Linux before 5.2 ignores CLONE_PIDFD */
  process->pid = clone(become, stack + sizeof stack, flags | CLONE_PIDFD,
                       &start, &handle);
  process->handle = process->pid < 0 ? -1 : handle;
  if (process->pid < 0)
    process->pid = clone(become, stack + sizeof stack, flags, &start);
  if (process->pid < 0) return errno;
  if (!is_controllable(process)) dqn_close(&process->handle);
  if (!start.error) return 0;
  dqn_reap(process);
  dqn_close(&process->handle);
  return start.error;
}

/* Returns a list from calloc: the host's environment, and then `variable`. */
static char **environment_with(char *variable)
{
  char **host = environ;
  size_t n = 0;
  while (host && host[n]) n++;
  char **list = calloc(n + 2, sizeof *list);
  if (list && host) memcpy(list, host, n * sizeof *list);
  if (list) list[n] = variable;
  return list;
}

int dqn_spawn(const struct dqn_program *program, struct dqn_process *process)
{
  int ends[2], error = EMSGSIZE;
  if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
    return errno;
  char **environment = environment_with(program->variable);
  if (send(ends[0], program->input, program->input_length, MSG_DONTWAIT) ==
      (ssize_t)program->input_length)
    error = environment ? run(program, environment, ends[1], process) : ENOMEM;
  free(environment);
  process->socket = ends[0];
  close(ends[1]);
  if (error) close(ends[0]);
  return error;
}

bool dqn_is_running(const struct dqn_process *process)
{
  siginfo_t info;
  return process->pid > 0 &&
         wait_for(process, WNOHANG | WNOWAIT, &info) == 0 && info.si_pid == 0;
}

bool dqn_kill(const struct dqn_process *process)
{
  return dqn_is_running(process) && send_signal(process, SIGKILL) == 0;
}

int dqn_reap(const struct dqn_process *process)
{
  siginfo_t info;
  wait_for(process, 0, &info);
  return info.si_code == CLD_EXITED ? 0 : info.si_status;
}
