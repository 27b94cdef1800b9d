/* Reads standard input in blocks. Lua's io.read either waits for a whole block
 * or, in Lua 5.1 and LuaJIT, drops what follows a NUL in a line. */
#define _XOPEN_SOURCE 700

#include <errno.h>
#include <poll.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "terminal/terminal.h"

#define BLOCK_BYTES 65536

/* read_input(seconds) -> the next bytes, or "" if none arrive in time | nil at
 * the end | nil, reason. Without `seconds`, it waits until a signal arrives. */
static int read_input(lua_State *L)
{
  char block[BLOCK_BYTES];
  struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
  int ms = lua_isnoneornil(L, 1) ? -1 : (int)(luaL_checknumber(L, 1) * 1000);
  ssize_t size = 0;
  if (poll(&input, 1, ms) > 0) {
    size = read(STDIN_FILENO, block, sizeof block);
    if (size == 0) return 0;
  }
  if (size < 0 && errno != EINTR && errno != EAGAIN) {
    const char *reason = strerror(errno);
    lua_pushnil(L);
    lua_pushstring(L, reason);
    return 2;
  }
  lua_pushlstring(L, block, size > 0 ? (size_t)size : 0);
  return 1;
}

/* input_size() -> how many bytes are left | nothing unless the input is a file.
 * io.stdin:seek would read ahead, and so take input away from read_input. */
static int input_size(lua_State *L)
{
  struct stat status;
  off_t position = lseek(STDIN_FILENO, 0, SEEK_CUR);
  if (position < 0 || fstat(STDIN_FILENO, &status) || !S_ISREG(status.st_mode))
    return 0;
  lua_pushnumber(L, (lua_Number)(status.st_size - position));
  return 1;
}

void dql_register_input(lua_State *L)
{
  static const luaL_Reg functions[] = {
      {"input_size", input_size}, {"read_input", read_input}, {NULL, NULL}};
  dql_setfuncs(L, functions);
}
