#!/usr/bin/env bash
# check.sh 'NAME=COMMAND'...: runs each command and compares its output with
# expected/NAME.txt, ignoring any part of NAME after a comma. The last line of
# the output is `N passed, N failed`.
set -u
cd "$(dirname "$0")" || exit 1
passed=0
failed=0

for check in "$@"; do
  name=${check%%=*}
  found=$(timeout $((${TEST_TIMEOUT_SCALE:-1} * ${CHECK_SECONDS:-120})) bash -c "${check#*=}" </dev/null)
  status=$?
  if [ $status -eq 0 ] && diff <(sed "s/[$]STATES/$STATES/" "expected/${name%%,*}.txt") - <<<"$found"; then
    passed=$((passed + 1))
    echo "ok    $name"
  else
    failed=$((failed + 1))
    echo "FAIL  $name (exit status $status)"
  fi
done
echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
