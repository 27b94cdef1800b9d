#!/usr/bin/env bash
# run_examples.sh LUA...: runs every examples/*.lua with this interpreter, a command with its
# environment. An example passes if it ends with status 0 and prints the lines below `== NAME`
# in spec/examples/expected.txt, in that order, each as a part of a line. An example with the
# comment `-- Runs in LuaJIT` runs only there. The last line is `N passed, N failed`.
set -u
shopt -s nullglob
cd "$(dirname "$0")/../.." || exit 1
passed=0
failed=0
output=$(mktemp)
trap 'rm -f "$output"' EXIT

# expected NAME: prints the lines to look for
expected() {
  awk -v name="$1" '/^== / { is_it = $2 == name; next } is_it' spec/examples/expected.txt
}

# printed NAME: does the output contain these lines in order?
printed() {
  local wanted line
  [ -n "$(expected "$1")" ] || { echo "no lines to look for"; return 1; }
  exec 3<"$output"
  while IFS= read -r wanted; do
    while IFS= read -r line <&3; do
      [[ $line == *"$wanted"* ]] && continue 2
    done
    echo "not printed: $wanted"
    return 1
  done < <(expected "$1")
}

# Those who run this for another Lua at the same time need other ports.
export PORT=$((10000 + RANDOM % 10000))

for example in examples/*.lua; do
  if grep -q '^-- Runs in LuaJIT' "$example" && ! "$@" -e 'assert(jit)' 2>/dev/null; then
    echo "$example: in LuaJIT only"
    continue
  fi
  name=$(basename "$example" .lua)
  echo "$example"
  timeout $((${TEST_TIMEOUT_SCALE:-1} * 60)) "$@" "$example" </dev/null 2>&1 | tee "$output"
  status=${PIPESTATUS[0]}
  if [ "$status" -eq 0 ] && printed "$name"; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    echo "FAIL $example (exit status $status)"
  fi
done
echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
