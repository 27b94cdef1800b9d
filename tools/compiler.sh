#!/bin/sh
# compiler.sh: prints the C compiler that every build uses. That is CC, or cc by default. If it is a
# plain cc or gcc that is too old, as in Debian 12 and 13, a newer one in PATH takes its place.
# compiler.sh check: fails with advice unless that compiler is new enough.

is_supported() {
  $1 -E -P - 2>/dev/null <<END | grep -q supported
#if __GNUC__ >= 16 || __clang_major__ >= 22
supported
#endif
END
}

# LuaRocks sets CC to one of these names. It may follow a wrapper, such as env or ccache.
is_default() {
  [ "${CC##* }" = cc ] || [ "${CC##* }" = gcc ]
}

# Fails unless the compiler that it prints is new enough.
choose() {
  is_supported "$CC" && echo "$CC" && return
  wrapper=${CC%"${CC##* }"}
  is_default && for name in cc gcc gcc-16 clang-22; do
    is_supported "$wrapper$name" && echo "$wrapper$name" && return
  done
  echo "$CC" && false
}

advise() {
  is_default && remedy='or install one' || remedy='or unset it and install one'
  sh "${0%/*}/missing.sh" cc \
    "The C compiler $CC is missing or too old. Set CC to GCC 16 or Clang 22, $remedy:" >&2
}

: "${CC:=cc}"
case ${1:-} in
  '') choose || : ;;
  check) choose >/dev/null || { advise; exit 1; } ;;
  *) echo 'Specify check, or nothing.' >&2; exit 2 ;;
esac
