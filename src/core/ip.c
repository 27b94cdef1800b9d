/* Converts numeric IP addresses, and finds unused TCP ports. */
#define _DEFAULT_SOURCE

#include "core/ip.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "core/status.h"
#include "core/system.h"

int dqc_ip_parse(const struct dqc_addr *addr, struct addrinfo **list)
{
  char host[DQC_IP_SIZE], port[sizeof "65535"];
  struct addrinfo hints;
  memset(&hints, 0, sizeof hints);
  hints.ai_socktype = SOCK_STREAM;
  hints.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV;
  if (addr->host.len >= sizeof host) return DQC_EVALUE;
  memcpy(host, addr->host.ptr, addr->host.len);
  host[addr->host.len] = '\0';
  snprintf(port, sizeof port, "%d", addr->port);
  return getaddrinfo(host, port, &hints, list) ? DQC_EVALUE : DQC_DONE;
}

size_t dqc_ip_normalize(struct dqc_bytes text, uint8_t bytes[16],
                        struct dqc_ip *canonical)
{
  char host[DQC_IP_SIZE] = "";
  if (text.len >= sizeof host || memchr(text.ptr, '\0', text.len)) return 0;
  memcpy(host, text.ptr, text.len);
  int family = strchr(host, ':') ? AF_INET6 : AF_INET;
  if (inet_pton(family, host, bytes) != 1) return 0;
  inet_ntop(family, bytes, canonical->text, sizeof canonical->text);
  if (family == AF_INET6) return 16;
  /* POSIX allows leading zeros here, which a resolver would read as octal. */
  return strcmp(host, canonical->text) == 0 ? 4 : 0;
}

int dqc_ip_text(const struct sockaddr *sa, unsigned len, struct dqc_ip *ip)
{
  return getnameinfo(sa, len, ip->text, sizeof ip->text, NULL, 0,
                     NI_NUMERICHOST)
             ? DQC_EVALUE
             : DQC_DONE;
}

/* Returns the port of an IPv6 or IPv4 address. Both structs store it at the
 * same offset. */
static uint16_t port_of(const struct sockaddr_storage *sa)
{
  struct sockaddr_in6 v6;
  memcpy(&v6, sa, sizeof v6);
  return ntohs(v6.sin6_port);
}

int dqc_ip_of_peer(int fd, struct dqc_ip *ip, uint16_t *port)
{
  struct sockaddr_storage sa;
  socklen_t len = sizeof sa;
  if (getpeername(fd, (struct sockaddr *)&sa, &len)) return DQC_EOS;
  if (sa.ss_family == AF_UNIX) return DQC_EVALUE;
  *port = port_of(&sa);
  return dqc_ip_text((struct sockaddr *)&sa, len, ip);
}

#define SOCKET_TYPE (SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK)

/* Binds the socket to `at` and stores the bound port in *port. If a specific
 * port was requested, sets SO_REUSEADDR as the server will, so that old
 * connections in TIME_WAIT do not make the port look taken. */
static int bound_port(int fd, const struct addrinfo *at, uint16_t *port)
{
  struct sockaddr_storage sa;
  socklen_t len = sizeof sa;
  int reuse = *port != 0;
  if (fd < 0 ||
      setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &reuse, sizeof reuse) ||
      bind(fd, at->ai_addr, at->ai_addrlen) ||
      getsockname(fd, (struct sockaddr *)&sa, &len)) {
    return DQC_EOS;
  }
  *port = port_of(&sa);
  return DQC_DONE;
}

/* Reserves the port by leaving a connection to it in TIME_WAIT. For a minute,
 * the kernel then gives the port only to a program that binds it explicitly.
 * Failure is harmless: the port is still free. */
static void reserve_port(int fd, const struct addrinfo *at)
{
  struct sockaddr_storage sa;
  socklen_t len = sizeof sa;
  int reuse = 1, accepted = -1;
  int client = dqc_adopt_socket(socket(at->ai_family, SOCKET_TYPE, 0));
  if (client < 0) return;
  if (!setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &reuse, sizeof reuse) &&
      !listen(fd, 1) && !getsockname(fd, (struct sockaddr *)&sa, &len)) {
    int rc = connect(client, (struct sockaddr *)&sa, len);
    if (!rc || errno == EINPROGRESS) accepted = accept(fd, NULL, NULL);
  }
  /* The side that closes first enters TIME_WAIT. */
  if (accepted >= 0) close(accepted);
  close(client);
}

int dqc_ip_unused_port(const char *ip, uint16_t *port)
{
  struct addrinfo *list;
  struct dqc_addr addr = {
      DQC_ADDR_TCP, {(const uint8_t *)ip, strlen(ip)}, {NULL, 0}, *port};
  int rc = dqc_ip_parse(&addr, &list);
  if (rc) return rc;
  int fd = dqc_adopt_socket(socket(list->ai_family, SOCKET_TYPE, 0));
  bool is_any = *port == 0;
  rc = bound_port(fd, list, port);
  if (!rc && is_any) reserve_port(fd, list);
  freeaddrinfo(list);
  int cause = errno;
  if (fd >= 0) close(fd);
  errno = cause;
  return rc;
}
