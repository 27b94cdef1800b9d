# The environment of the specs. Each script through which a user starts them sources this file.

PATH+=:/usr/sbin:/sbin # nginx is there, but they are not in an ordinary user's PATH

# The user's settings for Lua and `luadqlite` must not reach the nodes and commands of the specs.
for name in "${!DQLITE_@}" "${!LUA_INIT@}" NO_COLOR NOTIFY_SOCKET; do
  case $name=${!name:-} in
    DQLITE_CFLAGS=* | DQLITE_LIBS=*) ;;                 # for the build
    DQLITE_LOOP=* | DQLITE_SERVERS=* | DQLITE_TLS=1) ;; # for the specs
    DQLITE_GUARD=*.*) ;;                                # a new version of libdqlite that is being tested
    *) unset "$name" ;;
  esac
done

# wrapper_of FOLDER: prints the script under which the specs in that folder of spec/ run, if any
wrapper_of() {
  case $1 in
    live*) echo spec/support/with_servers.sh ;;
    faults/crash | names) echo spec/support/with_network.sh ;;
  esac
}

# The specs call Lua 5.4 by Debian's name for it.
provide_lua54() {
  local dir
  command -v lua5.4 >/dev/null && return
  dir=$(realpath -m "${BUILD:-build}/bin")
  mkdir -p "$dir" && ln -sf "$(make -s interpreter LUA=lua5.4)" "$dir/lua5.4" && PATH+=:$dir
}
