#!/usr/bin/env bash
# with_container_limits.sh COMMAND...: runs a command with 64 MB in /dev/shm and without IPv6.
exec "$(dirname "$0")/with_network.sh" bash -euc '
  mount -t tmpfs -o size=64m none /dev/shm
  [ ! -d /proc/sys/net/ipv6 ] || echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6
  exec "$@"' - "$@"
