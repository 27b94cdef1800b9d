#!/bin/sh
# compiler.sh: prints the C compiler that every build uses. That is CC, or cc by default. If it is a
# plain cc or gcc that is too old, as in Debian 12 and 13, a newer one in PATH takes its place.
#
#   compiler.sh check         fails with advice unless that compiler is new enough
#   compiler.sh supports CC   succeeds if this very compiler is

supports() {
  $1 -E -P - 2>/dev/null <<END | grep -q supported
#if __GNUC__ >= 16 || __clang_major__ >= 22
supported
#endif
END
}

# LuaRocks always passes CC=gcc.
choose() {
  case ${CC:=cc} in
    cc | gcc)
      for name in "$CC" gcc-16 clang-22; do
        if supports "$name"; then echo "$name" && return; fi
      done
      ;;
  esac
  echo "$CC"
}

check() {
  compiler=$(choose)
  supports "$compiler" && return
  sh "${0%/*}/missing.sh" cc \
    "The C compiler $compiler is missing or too old. Set CC to GCC 16 or Clang 22, or install one:" >&2
  return 1
}

case ${1:-} in
  '') choose ;;
  check) check ;;
  supports) supports "$2" ;;
  *) echo 'Specify check, supports or nothing.' >&2; exit 2 ;;
esac
