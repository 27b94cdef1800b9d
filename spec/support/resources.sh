#!/usr/bin/env bash
# resources.sh COMMAND: prints what the specs may use of this machine or container.
#
#   jobs      the number of live suites at a time: two for each core, as far as the memory allows
#   cores     the number of processes that compute at a time
#   scratch   the directory for the data of nodes and other temporary files
set -u
readonly mb_per_job=512
readonly scratch_mb=1500 # a node reserves 24 MB for its log, and all suites together need 600 MB

# cgroups CONTROLLER: prints the directories of this process's cgroup and of its ancestors, in both
# versions. In a container, only the top one may exist.
cgroups() {
  local controllers path
  while IFS=: read -r _ controllers path; do
    [[ -z $controllers || ,$controllers, == *,$1,* ]] || continue
    until echo "/sys/fs/cgroup${controllers:+/$1}$path" && [ -z "$path" ]; do path=${path%/*}; done
  done </proc/$$/cgroup
} 2>/dev/null

memory_mb() {
  local least limit dir
  read -r _ least _ </proc/meminfo
  least=$((least >> 10))
  while read -r dir; do
    read -r limit <"$dir/memory.max" || read -r limit <"$dir/memory.limit_in_bytes" || continue
    [ "$limit" = max ] || least=$((limit >> 20 < least ? limit >> 20 : least))
  done < <(cgroups memory) 2>/dev/null
  echo $least
}

count_jobs() {
  local quota period dir
  {
    echo $((2 * $(nproc)))
    echo $(($(memory_mb) / mb_per_job))
    while read -r dir; do
      read -r quota period <"$dir/cpu.max" ||
        { read -r quota <"$dir/cpu.cfs_quota_us" && read -r period <"$dir/cpu.cfs_period_us"; } || continue
      [[ $quota != [0-9]* ]] || echo $((2 * quota / period))
    done < <(cgroups cpu) 2>/dev/null
  } | sort -n | sed 's/^0$/1/; q'
}

# usable_mb DIRECTORY: files in memory count against the cgroup's limit, so they get half of it.
usable_mb() {
  local type blocks size free half
  read -r blocks size type < <(stat -fc '%a %S %T' "$1")
  free=$((blocks * size >> 20))
  [ "$type" != tmpfs ] || half=$(($(memory_mb) / 2))
  echo $((${half:-free} < free ? ${half:-free} : free))
}

# Prints the first directory that has enough room, or else the one with the most. The specs run
# programs there, and do not quote its name.
choose_scratch() {
  local dir free best=/tmp most=0
  for dir in /dev/shm "${TMPDIR:-}" /tmp /var/tmp; do
    [[ $dir =~ ^/[-[:alnum:]_./]+$ && -d $dir && -w $dir ]] || continue
    [[ $(findmnt -no OPTIONS -T "$dir" 2>/dev/null | tail -n 1) != *noexec* ]] || continue
    free=$(usable_mb "$dir")
    [ "$free" -le $most ] || best=$dir most=$free
    [ "$free" -lt $scratch_mb ] || break
  done
  echo "$best"
}

case ${1:-} in
  jobs) count_jobs ;;
  cores) echo $((($(count_jobs) + 1) / 2)) ;;
  scratch) choose_scratch ;;
  *) echo 'resources.sh: specify jobs, cores or scratch' >&2; exit 2 ;;
esac
