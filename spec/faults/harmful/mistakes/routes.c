/* Preloaded into a client to put it on another network. $ROUTES is a list such as
 * "20001=20002 20003=1": a connection to the first port of a pair arrives at the
 * second. As with NAT, the client cannot tell. */
#define _DEFAULT_SOURCE

#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#define MAX_FILES 1024

static in_port_t dialed[MAX_FILES]; /* by file descriptor */

static unsigned short route(unsigned short port)
{
  const char *rest = getenv("ROUTES");
  unsigned short from, to;
  for (int n; sscanf(rest, "%hu=%hu%n", &from, &to, &n) == 2; rest += n)
    if (from == port) return to;
  return port;
}

int connect(int fd, const struct sockaddr *address, socklen_t size)
{
  struct sockaddr_in routed;
  if (address->sa_family == AF_INET) {
    memcpy(&routed, address, sizeof(routed));
    dialed[fd % MAX_FILES] = routed.sin_port;
    routed.sin_port = htons(route(ntohs(routed.sin_port)));
    address = (const struct sockaddr *)&routed;
  }
  return (int)syscall(SYS_connect, fd, address, size);
}

int getpeername(int fd, struct sockaddr *address, socklen_t *size)
{
  int status = (int)syscall(SYS_getpeername, fd, address, size);
  if (status == 0 && address->sa_family == AF_INET)
    ((struct sockaddr_in *)(void *)address)->sin_port = dialed[fd % MAX_FILES];
  return status;
}
