-- The build and the specs' own scripts, on systems that lack something or limit it. It needs root.
local subprocess = require "spec.support.subprocess"

-- Runs a script with the limits of a container, where it may mount, and returns its output. $dir is
-- an empty directory. `hide` takes programs out of the PATH, and `fake` replaces one.
local function run(script)
  local prelude = [[
    exec 2>&1; unset CI WERROR MAKEFLAGS MAKELEVEL JOBS SUITE_LOG TMPDIR SETUP
    dir=/run/spec; mkdir -p $dir/bin; ln -s /usr/bin/* $dir/bin; PATH=$dir/bin
    hide() { for name; do rm -f $dir/bin/$name; done; }
    fake() { hide $1; printf '#!/bin/sh\n%s\n' "$2" >$dir/bin/$1; chmod +x $dir/bin/$1; }
  ]]
  return subprocess.output_of("spec/support/with_container_limits.sh bash -c "
    .. subprocess.quote(prelude .. script))
end

describe("the specs' resources", function()
  -- Runs resources.sh on eight cores, in a cgroup whose files are given.
  local function within(cgroup, files, command)
    local lines = { "mount -t tmpfs none /sys/fs/cgroup; fake nproc 'echo 8'" }
    for name, text in pairs(files) do
      lines[#lines + 1] = ("echo %s | install -D /dev/stdin /sys/fs/cgroup/%s"):format(text, name)
    end
    return run(table.concat(lines, "\n") .. ([[

      printf '%s\n' >$dir/cgroup; mount --bind $dir/cgroup /proc/$$/cgroup
      echo 'MemTotal: 67108864 kB' >$dir/meminfo; mount --bind $dir/meminfo /proc/meminfo
      mount -o remount,size=8g /dev/shm
      exec spec/support/resources.sh %s]]):format(cgroup, command))
  end

  local V1, V2 = "4:memory:/a/b\n1:cpu,cpuacct:/a/b", "0::/a/b"

  for _, case in ipairs {
    { 16, "no limit", V2, { ["a/b/cpu.max"] = "max 100000", ["a/b/memory.max"] = "max" } },
    { 3, "a CPU quota", V2, { ["a/b/cpu.max"] = "150000 100000" } },
    { 1, "a parent's small quota", V2, { ["a/cpu.max"] = "10000 100000" } },
    { 4, "a memory limit", "0::/", { ["memory.max"] = 2 << 30 } },
    { 16, "no limit in version 1", V1, { ["memory/memory.limit_in_bytes"] = math.maxinteger,
      ["cpu/cpu.cfs_quota_us"] = -1, ["cpu/cpu.cfs_period_us"] = 100000 } },
    { 2, "a quota in version 1", V1,
      { ["cpu/cpu.cfs_quota_us"] = 50000, ["cpu/cpu.cfs_period_us"] = 50000 } },
    { 2, "a memory limit in version 1", V1, { ["memory/a/memory.limit_in_bytes"] = 1 << 30 } },
  } do
    it(("allow %d jobs with %s"):format(case[1], case[2]), function()
      assert.equal(case[1] .. "\n", within(case[3], case[4], "jobs"))
    end)
  end

  it("include /dev/shm only if it is large, and so is the memory limit", function()
    assert.equal("/dev/shm\n", within(V2, {}, "scratch"))
    assert.matches("/tmp\n$", within(V2, { ["a/memory.max"] = 2 << 30 }, "scratch"))
    assert.matches("/tmp\n$", run "spec/support/resources.sh scratch")
  end)

  it("include TMPDIR, unless it is small, is mounted noexec or has a space in its name", function()
    assert.matches("^/mnt\n" .. ("[/var]*/tmp\n"):rep(3) .. "$", run [[
      mount -t tmpfs -o size=2g none /mnt; mkdir '/mnt/a b'
      TMPDIR=/mnt spec/support/resources.sh scratch
      TMPDIR='/mnt/a b' spec/support/resources.sh scratch
      for options in noexec exec,size=100m; do
        mount -o remount,$options /mnt; TMPDIR=/mnt spec/support/resources.sh scratch
      done]])
  end)
end)

describe("the specs in C", function()
  it("report a test that needs IPv6 as skipped", function()
    assert.matches("\nSKIP test_ipv6%(%): this system has no IPv6\n.* 0 failed\n$", run [[
      make BUILD=$dir INSTRUMENT=-O0 $dir/sanitize/spec/core/ip_test
      $dir/sanitize/spec/core/ip_test]])
  end)

  -- LeakSanitizer cannot attach to a process that is already being traced.
  it("find leaks, or report the search as skipped without ptrace", function()
    assert.matches("detected memory leaks.*\nstatus 1\nSKIP [^\n]*ptrace[^\n]*\nstatus 0\n$", run [[
      echo 'int main(void) { for (int i = 9; i--;) { void *volatile p = __builtin_malloc(9); } }' |
        cc -fsanitize=address -xc -o $dir/leak -
      for tracer in '' 'strace -f -o /dev/null'; do
        $tracer spec/support/with_sanitizers.sh $dir/leak; echo status $?
      done]])
  end)
end)

describe("a new warning", function()
  it("stops only the gate's build", function()
    assert.matches("warning: .*\nstatus 0\n.*error: .*\nstatus 2\n$", run [[
      echo '#warning new' >$dir/new.h
      for variable in '' $(grep -o 'WERROR=[^ ]*' .ci/run); do
        env $variable make BUILD=$dir CPPFLAGS="-include $dir/new.h" $dir/lua5.4/obj/core/buf.o
        echo status $?
      done]])
  end)
end)

describe("the compiler", function()
  -- `pretend NAME MACRO=VERSION` provides a compiler of that version.
  local function with_compilers(script)
    return run([[
      unset CC; hide cc gcc gcc-16 clang-22
      pretend() { fake $1 "exec /usr/bin/clang-22 -w -U__clang_major__ -D$2 \"\$@\""; }
    ]] .. script)
  end

  it("is cc or gcc if that is new enough, and otherwise one with a version in its name", function()
    assert.equal("cc\nclang-22\ngcc-16\ngcc-16\ncc\ncc\nown\nenv A=1 cc\n", with_compilers [[
      pretend cc __clang_major__=21; pretend gcc __GNUC__=15; tools/compiler.sh
      pretend clang-22 __clang_major__=22; tools/compiler.sh
      pretend gcc-16 __GNUC__=16; tools/compiler.sh; CC=gcc tools/compiler.sh
      pretend cc __GNUC__=16; tools/compiler.sh
      pretend cc __clang_major__=23; tools/compiler.sh
      pretend own __GNUC__=15; CC=own tools/compiler.sh
      CC='env A=1 gcc' tools/compiler.sh]])
  end)

  it("must be unset if it is an old one that the user has named", function()
    assert.matches("^The C compiler own [^\n]*unset it", with_compilers [[
      pretend cc __GNUC__=16; pretend own __GNUC__=15; make CC=own BUILD=$dir/b]])
  end)

  for _, command in ipairs { "make -j 4", "make node", "make static", "make install PREFIX=$dir",
    "make demo", "make test", "make libdqlite", "make run-c-tests", "make oom-host",
    "make $dir/b/bench/core", "make -C examples/c_host",
    "make -f src/rock.mk CC=gcc LIBDIR=$dir", "busted" } do
    it("gets one message from `" .. command .. "` if it is too old", function()
      local output = with_compilers([[
        ln -s /usr/bin/{cc,gcc} $dir/bin
        export SETUP=true BUILD=$dir/b; ]] .. command .. " && echo success")
      output = output:gsub("make[^\n]*\n", ""):gsub("0 passed, 1 failed\n", "")
      assert.matches("^The C compiler g?cc [^\n]*GCC 16 or Clang 22[^\n]*\n"
        .. "  apt%-get install clang%-22[^\n]*\n" .. ("  [^\n]*\n"):rep(4) .. "$", output)
    end)
  end

  it("is installed only where it is lacking, even if apt's lists do not have it yet", function()
    local clang = "gcc-16|clang-22,gcc-16|libclang-rt-22-dev"
    local expected = { "gcc," .. clang, "none", clang, "none", "gcc-16|libclang-rt-22-dev\n" }
    assert.equal(table.concat(expected, "\n"), with_compilers [[
      fake dpkg-query '/usr/bin/dpkg-query "$@" | grep -v -e gcc -e clang'
      fake apt-cache "cat $dir/lists"
      fake apt-get "printf '%s | 1 | Packages\n' dpkg gcc clang-22 libclang-rt-22-dev >$dir/lists
        echo \$* >$dir/last"
      set_up() {
        echo none >$dir/last
        make "$@" --eval 'try: ; $(SETUP) build test' try >/dev/null; sed 's/.* //' $dir/last
      }
      reset_lists() { echo 'dpkg | 1 | Packages' >$dir/lists; }
      reset_lists; set_up
      pretend cc __GNUC__=16; set_up
      pretend cc __GNUC__=15; reset_lists; set_up
      pretend own __GNUC__=16; set_up CC=own
      pretend clang-22 __clang_major__=22; set_up]])
  end)

  it("of a program that includes luadqlite.h can be older, or one for C++", function()
    assert.equal("", run [[
      flags='-Wall -Wextra -pedantic-errors -fsyntax-only src/host/luadqlite.h'
      cc -xc -std=c89 $flags; clang-22 -xc++ -std=c++98 $flags]])
  end)
end)

describe("a module", function()
  local function checks_after(build)
    return run(build .. [[ >/dev/null
      nm -Du $(find $dir -name terminal_core.so) | grep -oE 'snprintf_chk|stack_chk' | xargs]])
  end
  local MAKE = "make WERROR=-Werror BUILD=$dir $dir/lua5.4/dqlite/terminal_core.so "

  it("has a stack protector and fortified calls, from make and from LuaRocks", function()
    assert.equal("snprintf_chk stack_chk\n", checks_after(MAKE))
    assert.equal("snprintf_chk stack_chk\n", checks_after [[
      luarocks --lua-version=5.4 --lua-dir=/usr --tree $dir make --deps-mode none \
        rocks/luadqlite-* 2>/dev/null]])
  end)

  it("follows the user's flags instead, without a warning", function()
    assert.equal("snprintf_chk stack_chk\n", checks_after(MAKE .. "CPPFLAGS=-D_FORTIFY_SOURCE=2"))
    assert.equal("snprintf_chk\n", checks_after(MAKE .. "CFLAGS='-Os -fno-stack-protector'"))
    assert.equal("stack_chk\n", checks_after(MAKE .. "CPPFLAGS=-U_FORTIFY_SOURCE"))
    assert.equal("stack_chk\n", checks_after(MAKE .. "CFLAGS='-O2 -O0'"))
  end)
end)

describe("a Lua with 32-bit numbers", function()
  it("stops the build", function()
    local output = run [[
      cp -rL /usr/include/lua5.4 $dir/include
      for edit in 's/LUA_32BITS.0/LUA_32BITS 1/' '/INT_DEFAULT/s/_LONGLONG/_INT/' \
        '/FLOAT_DEFAULT/s/_DOUBLE/_FLOAT/' ''; do
        sed "$edit" /usr/include/lua5.4/luaconf.h >$dir/include/luaconf.h
        cc -fsyntax-only -Isrc -I$dir/include src/lua/compat.h 2>&1 | grep -c 'error: .*LUA_32BITS'
      done]]
    assert.equal("1\n1\n1\n0\n", output)
  end)
end)

describe("without apt", function()
  local function listed(target)
    local output, names = run([[hide 'apt*' 'dpkg*' openssl
      echo '#define SQLITE_VERSION_NUMBER 3034001' >$dir/sqlite3.h; echo '#error' >$dir/uv.h
      make BUILD=$dir/build CPPFLAGS=-I$dir ]] .. target .. " && echo success"), {}
    for line in output:gmatch "[^\n]+" do
      names[#names + 1] = not line:find "^`?make" and line:match "%w[^,]*" or nil
    end
    return names
  end

  it("each command lists once what it lacks, with the least versions", function()
    assert.same({ "SQLite 3.37 or newer", "libuv 1.34 or newer" }, listed "demo")
    assert.same({ "SQLite 3.37 or newer", "libuv 1.34 or newer" }, listed "libdqlite")
    assert.same({ "SQLite 3.37 or newer", "libuv 1.34 or newer", "the openssl command",
      "0 passed" }, listed "test")
  end)

  it("`make test` asks for awk, without which it would find no specs", function()
    assert.matches("%* awk\n", run "hide awk; make requires-test")
  end)

  it("a module that is only in LUA_PATH does not count, since the specs replace that", function()
    assert.matches("%* argparse, [^\n]*LUA_PATH", run [[
      file=$(lua5.4 -e 'print(package.searchpath("argparse", package.path))')
      cp $file $dir; echo 'error "absent"' >$dir/absent; mount --bind $dir/absent $file
      LUA_PATH="$dir/?.lua;;" make requires-test]])
  end)

  it("a header that only pkg-config finds counts only for `make libdqlite`", function()
    assert.matches("^found\n.*%* libuv", run [[
      mkdir $dir/uv; cp /usr/include/uv.h $dir/uv; mount --bind /dev/null /usr/include/uv.h
      printf '%s\n' Name: Description: Version: "Cflags: -I$dir/uv" >$dir/libuv.pc
      export PKG_CONFIG_PATH=$dir; make requires-libdqlite && echo found; make requires-demo]])
  end)

  it("the demo runs with an interpreter named lua", function()
    assert.matches("^Building.*No notes were lost", run [[
      hide 'apt*' 'dpkg*' 'lua*'; ln -s /usr/bin/lua5.4 $dir/bin/lua
      fake make 'case "$*" in *all) ;; *) exec /usr/bin/make "$@" ;; esac'
      make demo MAKE=make]])
  end)
end)

describe("a package that the distribution lacks", function()
  it("is left out for `make test`, but not for the gate", function()
    assert.equal("lua-luv\nlua-luv,libnginx-mod-http-lua\n", run [[
      fake dpkg-query '/usr/bin/dpkg-query "$@" | grep -v -e mod-http-lua -e "lua-luv$"'
      fake apt-cache "cat $dir/lists"
      fake apt-get "printf '%s | 1 | Packages\n' dpkg lua-luv >$dir/lists; echo \$* >$dir/last"
      for groups in 'build test' 'build test all'; do
        : >$dir/lists; spec/support/setup.sh $groups >/dev/null; sed 's/.* //' $dir/last
      done]])
  end)
end)

describe("the choice of suites", function()
  -- Prints the suites instead of running them, and builds nothing.
  local DRY_RUN = [[
    fake make 'case "$*" in -j*) ;; *) exec /usr/bin/make "$@" ;; esac'
    fake suites 'printf "%s\n" "$@"'; mount --bind $dir/bin/suites spec/support/run_suites.sh
    export SETUP=true
  ]]

  it("keeps the user's settings for luadqlite from them, but not those for the specs", function()
    assert.equal("DQLITE_LOOP=luv\nDQLITE_GUARD=1.19.0\nDQLITE_LOOP=luv\n", run(DRY_RUN .. [[
      printf '#!/bin/sh\nenv | grep -E "^(DQLITE_|NO_COLOR|NOTIFY)" | sort' >$dir/bin/suites
      unset "${!DQLITE_@}"
      export DQLITE_LOOP=luv DQLITE_TLS_CA=ca.pem DQLITE_CLUSTER=db:1 NO_COLOR=1 NOTIFY_SOCKET=@a
      for guard in 0 1.19.0; do DQLITE_GUARD=$guard spec/suites.sh harmful; done]]))
  end)

  it("repeats the live specs of `make test` on the system's libdqlite in the gate", function()
    local function files_in(tier, titles)
      return run(([[
        fake copy 'echo libdqlite/any'; mount --bind $dir/bin/copy tools/libdqlite.sh
        unset LIBDQLITE DQLITE_LIBS
        spec/suites.sh --list %s | grep -A1 '^# .*%s' | grep -oP 'spec/(?!unit)\S+_spec.lua' | sort
      ]]):format(tier, titles))
    end
    local quick = files_in("quick", "")
    assert.matches("spec/faults/crash/.*spec/live/.*spec/nginx/", quick)
    local repeated, count = files_in("gate", ", system$"):gsub("%S*/delayed_damage_spec.lua\n", "")
    assert.same({ quick, 1 }, { repeated, count })
  end)

  it("delays a different kind of call in each round of `make test-jitter`", function()
    local output = run [=[
      make -s BUILD=$dir/build $dir/build/lua5.4/spec/support/jitter.so
      cat >$dir/calls.lua <<'END'
        local ffi, uv = require "ffi", require "luv"
        ffi.cdef "int posix_fallocate(int, long, long), fsync(int), listen(int, int);"
        local calls = {
          allocate = function() ffi.C.posix_fallocate(-1, 0, 1) end,
          disk = function() ffi.C.fsync(-1) end,
          thread = function() uv.new_thread(function() end):join() end,
          net = function() ffi.C.listen(-1, 0) end,
        }
        local kind, began = os.getenv "JITTER", uv.hrtime()
        calls[kind]()
        print(kind, (uv.hrtime() - began) / 1e6)
END
      BUILD=$dir/build ROUNDS=4 spec/suites.sh --list jitter | grep -o 'export SEED[^;]*' | uniq |
        while read -r variables; do (eval "$variables"; luajit $dir/calls.lua); done]=]
    for kind, least_ms in pairs { allocate = 320, disk = 40, thread = 40, net = 2 } do
      assert.is_true(tonumber(output:match(kind .. "\t(%S+)") or 0) >= least_ms, output)
    end
  end)

  it("skips nginx if its Lua module is missing, which is an error in the gate", function()
    local script = DRY_RUN .. "mount -t tmpfs none /usr/lib/nginx/modules; spec/suites.sh quick"
    local suites = run(script)
    assert.matches("SKIP nginx: this system lacks nginx with its Lua module", suites)
    assert.not_matches("spec/nginx", suites)
    assert.matches("spec/live/node", suites)
    assert.matches("^The gate needs nginx .*\n0 passed, 1 failed\n$", run(script .. " gate"))
  end)

  it("skips the node with an untested libdqlite, which is an error in the gate", function()
    local script = ("%s LD_PRELOAD=%s spec/suites.sh quick"):format(DRY_RUN,
      (package.cpath:match "[^;]+":gsub("%?", "spec/live/app/new_version")))
    local suites = run(script)
    assert.matches("SKIP the node and the command: libdqlite 1.19.0 .*`make libdqlite`", suites)
    assert.not_matches("spec/live/node", suites)
    assert.matches("spec/live/client", suites)
    assert.matches("^libdqlite 1.19.0 is not .*\n0 passed, 1 failed\n$", run(script .. " gate"))
  end)
end)
