#!/usr/bin/env bash
# run_page.sh PAGE: runs the code of a page of the handbook on a machine of its own, where the
# library is installed, /var/lib, /var/backups, /etc/default and /etc/cron.daily are empty, and all
# addresses 10.x.x.x work. What the page has started ends with it. The last line is `N passed, N failed`.
set -eu
page=$(realpath "$1")
cd "$(dirname "$0")/../.."
. spec/support/environment.sh
# The page uses what is installed, even after `make env`.
unset "${!LUA_PATH@}" "${!LUA_CPATH@}"
export PATH=/usr/local/bin:$PATH SOURCE_TREE=$PWD
[ "$(id -u)" -eq 0 ] || as_root=--map-root-user
exec unshare ${as_root:-} --net --mount --pid --fork --kill-child --mount-proc bash -euc '
  for dir in /run /var/{lib,log,backups} /etc/{cron.daily,default}; do mount -t tmpfs none "$dir"; done
  mkdir /var/{lib,log}/nginx
  ip address add 10.0.0.0/8 dev lo
  ip link set lo up
  make -s install LUA=lua5.4 DESTDIR=/run/installed
  if grep -qE "(^|&&) *(sudo )?(nginx|luajit) " "$1"; then # LuaJIT and its headers may be missing
    make -s install LUA=luajit DESTDIR=/run/installed
    cp -r spec/support/stand_ins/resty /run/installed/usr/local/share/lua/5.1
  fi
  mount --bind /run/installed/usr/local /usr/local
  mount --bind spec/support/stand_ins/runuser /usr/sbin/runuser
  ln -s "$(command -v lua5.4)" /usr/local/bin/lua
  mkfifo /run/status
  mkdir /run/page
  cd /run/page
  timeout $((${TEST_TIMEOUT_SCALE:-1} * 60 * 2)) lua "$OLDPWD/spec/support/page.lua" "$1"
  exit # keeps this shell as process 1: there, timeout of coreutils 9.10 fails without a message
' - "$page"
