/* Sockets and name lookups (net.h). Runs in any thread. */
#define _GNU_SOURCE /* SOCK_CLOEXEC, TCP_USER_TIMEOUT */

#include "node/os/net.h"

#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#include "core/addr.h"
#include "core/names.h"
#include "core/status.h"
#include "node/os/log.h"
#include "node/os/thread.h"

#define RESERVED_DESCRIPTORS 32

/* A node that comes back with another address gets no raft messages until the
 * others give up their old connections to it. */
#define PEER_ACK_TIMEOUT_MS 4000

#define CACHED_LOOKUP_MS 200 /* for a name whose last addresses are known */
#define DIAL_TIMEOUT_MS 2000

static bool parse(const char *text, struct dqc_addr *address)
{
  struct dqc_bytes bytes = {(const uint8_t *)text, strlen(text)};
  return !dqc_addr_parse(bytes, address) && address->kind == DQC_ADDR_TCP;
}

struct addrinfo *dqn_parse_address(const char *text)
{
  struct addrinfo *at = NULL;
  struct dqc_addr address;
  return parse(text, &address) && !dqc_ip_parse(&address, &at) ? at : NULL;
}

static void set_option(int fd, int level, int option, int value)
{
  setsockopt(fd, level, option, &value, sizeof value);
}

socklen_t dqn_abstract_name(const char *text, struct sockaddr_un *name)
{
  size_t length = strlen(text);
  if (length > sizeof name->sun_path) length = sizeof name->sun_path;
  name->sun_family = AF_UNIX;
  memcpy(name->sun_path, text, length);
  name->sun_path[0] = '\0';
  return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length);
}

int dqn_listen(const struct addrinfo *at, int *fd)
{
  *fd = socket(at->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  if (*fd < 0) return errno;
  set_option(*fd, SOL_SOCKET, SO_REUSEADDR, 1);
  /* accepted connections inherit it */
  set_option(*fd, IPPROTO_TCP, TCP_NODELAY, 1);
  if (at->ai_flags & AI_V4MAPPED)
    set_option(*fd, IPPROTO_IPV6, IPV6_V6ONLY, 0);
  if (bind(*fd, at->ai_addr, at->ai_addrlen) != 0) return errno;
  return listen(*fd, SOMAXCONN) == 0 ? 0 : errno;
}

void dqn_close_socket(int *fd)
{
  if (*fd >= 0) shutdown(*fd, SHUT_RDWR);
  dqn_close(fd);
}

int dqn_connect_abstract(const struct sockaddr_un *name, socklen_t size,
                         int *fd)
{
  static const struct sockaddr any = {AF_UNIX, ""};
  *fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  if (*fd < 0) return errno;
  if (!bind(*fd, &any, sizeof any.sa_family) &&
      !connect(*fd, (const struct sockaddr *)name, size))
    return 0;
  int error = errno;
  dqn_close(fd);
  return error;
}

/* A socket for all addresses sees IPv4 clients in the form "::ffff:1.2.3.4". */
void dqn_peer_address(int fd, char address[DQN_ADDRESS_SIZE])
{
  struct sockaddr_storage name;
  socklen_t size = sizeof name;
  char host[64], port[8];
  *address = '\0';
  if (getpeername(fd, (struct sockaddr *)&name, &size) != 0 ||
      name.ss_family == AF_UNIX ||
      getnameinfo((struct sockaddr *)&name, size, host, sizeof host, port,
                  sizeof port, NI_NUMERICHOST | NI_NUMERICSERV) != 0)
    return;
  const char *ip =
      strchr(host, '.') && strchr(host, ':') ? strrchr(host, ':') + 1 : host;
  snprintf(address, DQN_ADDRESS_SIZE, strchr(ip, ':') ? "[%s]:%s" : "%s:%s",
           ip, port);
}

int dqn_check_descriptor(int fd)
{
  struct rlimit files;
  char address[DQN_ADDRESS_SIZE];
  if (getrlimit(RLIMIT_NOFILE, &files) != 0 ||
      (rlim_t)fd + RESERVED_DESCRIPTORS < files.rlim_cur)
    return 0;
  dqn_peer_address(fd, address);
  dqn_log(DQN_WARNING("refused", .address = address),
          "the node is running out of file descriptors: raise its limit of "
          "%llu (ulimit -n, or LimitNOFILE in systemd)",
          (unsigned long long)files.rlim_cur);
  return -1;
}

void dqn_set_ack_timeout(int fd, int timeout_ms)
{
  set_option(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, timeout_ms);
}

/* `idle` and `interval` are the seconds before and between keepalive
 * probes. */
static void set_keepalive(int fd, int idle, int interval, int ack_timeout_ms)
{
  set_option(fd, IPPROTO_TCP, TCP_NODELAY, 1);
  set_option(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  set_option(fd, IPPROTO_TCP, TCP_KEEPIDLE, idle);
  set_option(fd, IPPROTO_TCP, TCP_KEEPINTVL, interval);
  set_option(fd, IPPROTO_TCP, TCP_KEEPCNT, 3);
  dqn_set_ack_timeout(fd, ack_timeout_ms);
}

void dqn_configure_client_socket(int fd)
{
  set_keepalive(fd, 20, 5, DQN_ACK_TIMEOUT_MS);
}

/* Connects to a numeric host. */
static int connect_to(const struct dqc_addr *address, int timeout_ms, int *fd)
{
  struct timeval limit = {timeout_ms / 1000, timeout_ms % 1000 * 1000};
  struct addrinfo *at;
  if (dqc_ip_parse(address, &at)) return EINVAL;
  *fd = socket(at->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
  setsockopt(*fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit);
  int error = connect(*fd, at->ai_addr, at->ai_addrlen) == 0 ? 0 : errno;
  freeaddrinfo(at);
  if (error)
    dqn_close(fd);
  else
    set_keepalive(*fd, 1, 1, PEER_ACK_TIMEOUT_MS);
  return error;
}

/* Returns 0 or an errno. If the last addresses are known, a slow name server
 * is not waited for. */
static int look_up(const char *host, int timeout_ms, struct dqc_names *names)
{
  struct pollfd answer = {.fd = dqc_names_resolve(host), .events = POLLIN};
  bool is_known = !dqc_names_cached(host, names);
  int rc = DQC_EOS;
  if (answer.fd >= 0) {
    poll(&answer, 1,
         is_known && timeout_ms > CACHED_LOOKUP_MS ? CACHED_LOOKUP_MS
                                                   : timeout_ms);
    rc = dqc_names_read(answer.fd, names);
    close(answer.fd);
  }
  return rc && dqc_names_cached(host, names) ? EHOSTUNREACH : 0;
}

int dqn_connect(const char *text, int timeout_ms, int *fd)
{
  char host[DQC_HOST_SIZE];
  struct dqc_names names;
  struct dqc_addr address;
  if (!parse(text, &address)) return EINVAL;
  int error = connect_to(&address, timeout_ms, fd);
  if (error != EINVAL) return error;
  snprintf(host, sizeof host, "%.*s", (int)address.host.len,
           (const char *)address.host.ptr);
  if ((error = look_up(host, timeout_ms, &names))) return error;
  for (size_t i = 0; i < names.count; i++) {
    const char *ip = names.ips[i].text;
    address.host = (struct dqc_bytes){(const uint8_t *)ip, strlen(ip)};
    error = connect_to(&address, timeout_ms / (int)names.count, fd);
    if (!error) break;
  }
  return error;
}

int dqn_dial_plain(void *data, const char *address, int *fd)
{
  struct sockaddr_un name;
  (void)data;
  if (*address != '@') return dqn_connect(address, DIAL_TIMEOUT_MS, fd);
  socklen_t size = dqn_abstract_name(address, &name);
  *fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (*fd >= 0 && connect(*fd, (struct sockaddr *)&name, size) == 0) return 0;
  int error = errno;
  dqn_close(fd);
  return error;
}

int dqn_next_descriptor(int any)
{
  int fd = fcntl(any, F_DUPFD_CLOEXEC, 0);
  if (fd >= 0) close(fd);
  return fd;
}

/* True if the descriptor is a socket with this port. */
static bool has_port(int fd, unsigned long port)
{
  struct sockaddr_in6 name; /* the port is at the same offset for IPv4 */
  socklen_t size = sizeof name;
  return getsockname(fd, (struct sockaddr *)&name, &size) == 0 &&
         name.sin6_family != AF_UNIX && ntohs(name.sin6_port) == port;
}

int dqn_find_listener(int fd, const char *address)
{
  const char *port = strrchr(address, ':');
  const int last = fd + 1000;
  if (fd < 0) return -1;
  while (port && fd < last && !has_port(fd, strtoul(port + 1, NULL, 10))) fd++;
  return fd < last ? fd : -1;
}
