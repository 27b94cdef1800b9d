/* The module spec.faults.crash.power. cut(mount point) stops an ext4, XFS or Btrfs file system
 * at once, without writing its journal or its dirty pages, as a power cut does. */
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "lua/compat.h"

/* EXT4_IOC_SHUTDOWN, XFS_IOC_GOINGDOWN and BTRFS_IOC_SHUTDOWN, with the flag NOLOGFLUSH */
#define SHUT_DOWN _IOR('X', 125, unsigned)
#define WITHOUT_FLUSH 2

static int cut(lua_State *L)
{
  const char *path = luaL_checkstring(L, 1);
  unsigned flags = WITHOUT_FLUSH;
  int fd = open(path, O_RDONLY);
  int error = fd < 0 || ioctl(fd, SHUT_DOWN, &flags) != 0 ? errno : 0;
  close(fd);
  return error ? luaL_error(L, "%s: %s", path, strerror(error)) : 0;
}

DQL_EXPORT int luaopen_spec_faults_crash_power(lua_State *L);

int luaopen_spec_faults_crash_power(lua_State *L)
{
  lua_newtable(L);
  lua_pushcfunction(L, cut);
  lua_setfield(L, -2, "cut");
  return 1;
}
