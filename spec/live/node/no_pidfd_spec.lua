-- Child processes on systems where pidfds are missing or incomplete.
local preload = require "spec.support.preload"

local CLONE = [[
#include <dlfcn.h>
#include <errno.h>
#include <linux/sched.h>
int clone(void *run, void *stack, int flags, void *data, int *pidfd)
{
  __typeof__(&clone) real = dlsym(RTLD_NEXT, "clone");
  if (flags & CLONE_PIDFD) %s;
  return real(run, stack, flags, data, pidfd);
}]]

local SYSTEMS = {
  ["clone refuses pidfds"] = CLONE:format "return errno = EINVAL, -1",
  ["clone forbids pidfds"] = CLONE:format "return errno = EPERM, -1",
  ["clone ignores CLONE_PIDFD"] = CLONE:format "flags &= ~CLONE_PIDFD",
  ["waitid takes no pidfd"] = [[
    #include <dlfcn.h>
    #include <errno.h>
    int waitid(int type, int id, void *info, int flags)
    {
      __typeof__(&waitid) real = dlsym(RTLD_NEXT, "waitid");
      return type == 3 ? errno = EINVAL, -1 : real(type, id, info, flags);
    }]],
  ["pidfd_send_signal is missing"] = [[
    #include <dlfcn.h>
    #include <errno.h>
    #include <sys/syscall.h>
    long syscall(long number, long a, long b, long c, long d, long e, long f)
    {
      __typeof__(&syscall) real = dlsym(RTLD_NEXT, "syscall");
      return number == SYS_pidfd_send_signal ? errno = ENOSYS, -1 : real(number, a, b, c, d, e, f);
    }]],
}

local IGNORE_SIGCHLD = [[

#include <signal.h>
sighandler_t bsd_signal(int, sighandler_t); /* ASan's signal() does not work this early */
__attribute__((constructor)) static void ignore(void) { bsd_signal(SIGCHLD, SIG_IGN); }]]

local PROGRAM = [[
local core, node_core = require "dqlite.core", require "dqlite.node_core"
local function await_new(child, old)
  while true do
    local pid = tonumber(child:state() or "")
    if pid and pid ~= old then return pid end
    core.sleep(0.01)
  end
end
-- The socket closes when the child exits, before that, and after that.
for _, script in ipairs { "echo $$; exec sleep 1000", "echo $$; exec sleep 1000 <&- >&-",
  "exec 3<&0; cat <&3 & echo $$; exec sleep 1000" } do
  local child = assert(node_core.child { "sh", "-c", script })
  local first = await_new(child)
  os.execute("kill -9 " .. first)
  local second = await_new(child, first)
  child:kill()
  local third = await_new(child, second)
  child:stop(0.01)
  child:kill() -- must not signal process 0, which is the whole group
  for _, pid in ipairs { first, second, third } do
    while io.open("/proc/" .. pid) do core.sleep(0.01) end
  end
  print(child:restarts(), child:event():match "signal 9" or "unknown")
end
local directory, path = assert(node_core.transient_directory())
directory:close()
assert(not io.open(path))
assert(select(2, node_core.child { "/no/such/program" }):find "No such file")]]

describe("a child is started, restarted, killed and stopped", function()
  for title, source in pairs(SYSTEMS) do
    it("if " .. title, function()
      assert.equal(("2\tsignal 9\n"):rep(3), preload(source, PROGRAM))
    end)
  end

  it("without pidfds if its host ignores SIGCHLD", function()
    local source = SYSTEMS["clone refuses pidfds"] .. IGNORE_SIGCHLD
    assert.equal(("2\tunknown\n"):rep(3), preload(source, PROGRAM))
  end)
end)
