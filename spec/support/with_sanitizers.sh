#!/usr/bin/env bash
# with_sanitizers.sh COMMAND...: runs a command whose programs are built with ASan and UBSan.
# LeakSanitizer needs ptrace, which many containers forbid. It is then reported as skipped.
export ASAN_OPTIONS=detect_leaks=1:allocator_may_return_null=1:${ASAN_OPTIONS:-}
export UBSAN_OPTIONS=print_stacktrace=1

probe=$(mktemp "${BUILD:-build}/probe.XXXXXX") || exit
if { $(tools/compiler.sh) -fsanitize=address -xc -o "$probe" - <<<'int main(void) { return 0; }' && "$probe"; } 2>&1 |
  grep -q LeakSanitizer; then
  echo 'SKIP the search for memory leaks: LeakSanitizer needs ptrace, which this system does not allow'
  ASAN_OPTIONS+=:detect_leaks=0
fi
rm -f "$probe"
exec "$@"
