/* System calls for specs: fork(2), and a network that loses packets. */
#define _DEFAULT_SOURCE

#include <errno.h>
#include <linux/filter.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "lua/compat.h"

/* fork() -> the id of the child; 0 in the child */
static int do_fork(lua_State *L)
{
  pid_t pid = fork();
  if (pid < 0) return luaL_error(L, "fork: %s", strerror(errno));
  lua_pushinteger(L, pid);
  return 1;
}

/* wait(id) -> the exit status; above 128 if a signal has ended the child */
static int do_wait(lua_State *L)
{
  pid_t pid = (pid_t)luaL_checkinteger(L, 1);
  int status;
  while (waitpid(pid, &status, 0) != pid) {
    if (errno != EINTR) return luaL_error(L, "wait: %s", strerror(errno));
  }
  int signal = WIFSIGNALED(status) ? 128 + WTERMSIG(status) : 0;
  lua_pushinteger(L, signal ? signal : WEXITSTATUS(status));
  return 1;
}

/* exit(status) ends the process at once, without flushing, collecting or
 * finalizing */
static int do_exit(lua_State *L)
{
  _exit((int)luaL_checkinteger(L, 1));
}

/* deafen(fd) -> false if it is not permitted. The socket gets no packet any
 * more, not even an acknowledgement. */
static int do_deafen(lua_State *L)
{
  struct sock_filter nothing = BPF_STMT(BPF_RET | BPF_K, 0);
  struct sock_fprog program = {1, &nothing};
  int status = setsockopt((int)luaL_checkinteger(L, 1), SOL_SOCKET,
                          SO_ATTACH_FILTER, &program, sizeof program);
  if (status != 0 && errno != EPERM) {
    return luaL_error(L, "deafen: %s", strerror(errno));
  }
  lua_pushboolean(L, status == 0);
  return 1;
}

DQL_EXPORT int luaopen_spec_support_fork(lua_State *L);

DQL_EXPORT int luaopen_spec_support_fork(lua_State *L)
{
  static const luaL_Reg functions[] = {{"fork", do_fork},
                                       {"wait", do_wait},
                                       {"exit", do_exit},
                                       {"deafen", do_deafen},
                                       {NULL, NULL}};
  lua_newtable(L);
  dql_setfuncs(L, functions);
  return 1;
}
