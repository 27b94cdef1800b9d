# The environment of the specs. Each script through which a user starts them sources this file.

PATH+=:/usr/sbin:/sbin # nginx is there, and a user does not have them

# The user's settings for `luadqlite` must not reach the nodes and commands of the specs.
for name in "${!DQLITE_@}" NO_COLOR NOTIFY_SOCKET; do
  case $name=${!name:-} in
    DQLITE_CFLAGS=* | DQLITE_LIBS=*) ;;                 # for the build
    DQLITE_LOOP=* | DQLITE_SERVERS=* | DQLITE_TLS=1) ;; # for the specs
    DQLITE_GUARD=*.*) ;;                                # a new version of libdqlite that is being tested
    *) unset "$name" ;;
  esac
done
