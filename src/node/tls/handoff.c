/* The list of pending handoffs; see handoff.h. Proxies add to it in their
 * threads, and nodes remove from it in the threads that run their loops. */
#define _DEFAULT_SOURCE

#include "node/tls/handoff.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>

#include "node/os/net.h"
#include "node/os/thread.h"

struct pending {
  struct pending *next;
  struct dqn_handoff handoff;
  int fd; /* connected to the node; its name identifies the handoff */
};

/* Protects the list, which all nodes of the process share. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct pending *list;

static struct dqn_handoff remove_pending(struct pending **entry)
{
  struct pending *removed = *entry;
  struct dqn_handoff handoff = removed->handoff;
  *entry = removed->next;
  dqn_close(&removed->fd);
  free(removed);
  return handoff;
}

/* True if the node has closed the connection without looking for its handoff,
 * which libuv does when it runs out of descriptors. */
static bool is_rejected(int fd)
{
  char byte;
  return recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) == 0;
}

/* Closes the rejected handoffs, and all those of `endpoint`, which may be
 * NULL. The caller holds the lock. */
static void close_pending(const struct dqt_endpoint *endpoint)
{
  struct pending **entry = &list;
  while (*entry) {
    if ((*entry)->handoff.endpoint == endpoint || is_rejected((*entry)->fd)) {
      struct dqn_handoff handoff = remove_pending(entry);
      handoff.endpoint->close(handoff.tls);
      dqn_close_socket(&handoff.fd);
    } else {
      entry = &(*entry)->next;
    }
  }
}

int dqn_handoff_push(const struct dqn_handoff *handoff,
                     const struct sockaddr_un *name, socklen_t size)
{
  struct pending *pending = malloc(sizeof *pending);
  if (!pending) return ENOMEM;
  pending->handoff = *handoff;
  pthread_mutex_lock(&lock); /* the node may accept before it is listed */
  close_pending(NULL);
  int error = dqn_connect_abstract(name, size, &pending->fd);
  if (error) {
    free(pending);
  } else {
    pending->next = list;
    list = pending;
  }
  pthread_mutex_unlock(&lock);
  return error;
}

static bool has_name(int fd, const struct sockaddr_un *name, socklen_t size)
{
  struct sockaddr_un own;
  socklen_t own_size = sizeof own;
  return getsockname(fd, (struct sockaddr *)&own, &own_size) == 0 &&
         own_size == size && memcmp(&own, name, size) == 0;
}

bool dqn_handoff_accept(int fd, struct dqn_handoff *handoff)
{
  struct sockaddr_un name;
  socklen_t size = sizeof name;
  if (getpeername(fd, (struct sockaddr *)&name, &size) != 0) return false;
  pthread_mutex_lock(&lock);
  struct pending **entry = &list;
  while (*entry && !has_name((*entry)->fd, &name, size))
    entry = &(*entry)->next;
  bool is_found = *entry != NULL;
  if (is_found) *handoff = remove_pending(entry);
  pthread_mutex_unlock(&lock);
  return is_found;
}

void dqn_handoff_close_all(const struct dqt_endpoint *endpoint)
{
  pthread_mutex_lock(&lock);
  close_pending(endpoint);
  pthread_mutex_unlock(&lock);
}
