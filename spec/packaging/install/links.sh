#!/usr/bin/env bash
# links.sh DIR: fails if the README or the handbook that is installed in DIR links to a file that
# is not installed with it.
set -u
cd "$1" && [ -f README.md ] && [ -f docs/getting-started.md ] || exit 1
status=0
while IFS=: read -r page link; do
  target=$(dirname "$page")/${link#](}
  target=${target%[#)]}
  [ -e "$target" ] || { echo "$page links to $target, which is missing"; status=1; }
done < <(grep -roE --include='*.md' '\]\([^:#) ]+[#)]' README.md docs)
exit $status
