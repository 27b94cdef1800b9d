#!/usr/bin/env bash
# assert_libdqlite.sh VERSION: fails unless the node of this tree loads that version of libdqlite.
eval "$(make -s env LUA=lua5.4)"
loaded=$(lua5.4 -e 'print(require "dqlite.node.library".release)') || exit
expected=$1
[[ -z $expected || " $loaded " == *" $expected "* ]] && exit
echo "FAIL these suites are meant for libdqlite $expected, but the node has loaded $loaded"
exit 1
