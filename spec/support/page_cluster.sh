# shellcheck shell=bash
# The cluster of docs/backups.md and docs/recovery.md, whose hidden blocks load this file: three
# nodes with the databases shop and wiki, and stand-ins for the machine that keeps off-site copies.

start_all() {
  local i
  for i in 1 2 3; do
    luadqlite node --dir "/var/lib/dqlite${i#1}" --address "10.0.0.$i:9001" \
      --members 10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001 >"log-$i" &
  done
  until [ "$(luadqlite status | grep -c 'voter .*ms ')" = 3 ]; do sleep 0.1; done
}

stop_all() {
  kill $(jobs -p)
  wait
}

# has_order DATABASE: succeeds if it has the original order, and no other
has_order() {
  [ "$(luadqlite sql "$1" 'SELECT item FROM orders' --format json)" = '[{"item":"bolt"}]' ]
}

# Deletes the orders beside an archiver, in a time zone in which that happens just after 10:04.
migrate_badly() {
  local archive=/var/backups/dqlite-archive
  luadqlite archive --dir /var/lib/dqlite --every 0.2 $archive >/dev/null &
  until luadqlite archive --list --max-age 1m $archive >/dev/null 2>&1; do sleep 0.1; done
  TZ=LOCAL$(date -u -d '-10 hours -3 minutes -58 seconds' +%T)
  export TZ
  sleep 3
  luadqlite sql shop "DELETE FROM orders"
  kill $!
  wait $!
}

back_up_off_site() {
  luadqlite backup --dir /var/lib/dqlite --all --keep 7 /var/backups/dqlite
  rsync -a --exclude '.*' /var/backups/dqlite/ backup.example:dqlite/
}

# Runs the last line of root.crontab as cron does, and expects one more backup set.
run_crontab() {
  local before after
  before=(/var/backups/dqlite/*)
  env -i PATH=/usr/bin:/bin sh -c "$(tail -n 1 root.crontab | cut -d ' ' -f 6-)"
  after=(/var/backups/dqlite/*)
  [ ${#after[@]} = $((${#before[@]} + 1)) ]
}

export DQLITE_CLUSTER=10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001 DQLITE_INSECURE=1
start_all
luadqlite sql shop "CREATE TABLE orders (id INTEGER PRIMARY KEY, item);
  INSERT INTO orders VALUES (1, 'bolt')"
luadqlite sql wiki "CREATE TABLE pages (title)"

mkdir remote
printf '#!/bin/sh\nshift\ncd /run/page/remote && exec "$@"\n' >remote-shell
chmod +x remote-shell
export RSYNC_RSH=$PWD/remote-shell RCLONE_CONFIG=/dev/null
export RCLONE_CONFIG_OFFSITE_TYPE=alias RCLONE_CONFIG_OFFSITE_REMOTE=$PWD/remote/rclone
