/* Asynchronous DNS. Each name being resolved has one thread, which sends its
 * result to every waiter over a socket pair. */
#define _GNU_SOURCE /* dladdr, RTLD_NODELETE */

#include "core/names.h"

#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#ifdef __GLIBC__
#include <resolv.h>
#endif

#include "core/status.h"
#include "core/system.h"

#define MAX_HOSTS 256 /* names cached or being resolved */
/* Drop abandoned waiters each time this many have joined. */
#define PRUNE_EVERY 16
#define MAX_WAITERS (64 * PRUNE_EVERY) /* per name */

struct host {
  char name[DQC_HOST_SIZE];
  struct dqc_names last;
  int n; /* number of waiters; nonzero while a thread runs */
  int waiters[MAX_WAITERS]; /* the thread's ends of the socket pairs */
};

static struct host hosts[MAX_HOSTS];
static int used, next_slot;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* Resets the lock and all lookups in a forked child. The resolver threads do
 * not exist there, and one of them may have held the lock at the fork. */
static void reset_after_fork(void)
{
  pthread_mutex_init(&lock, NULL);
  for (int i = 0; i < used; i++) {
    while (hosts[i].n > 0) close(hosts[i].waiters[--hosts[i].n]);
  }
  used = next_slot = 0;
}

/* One-time setup. Prevents this shared object from being unloaded, because
 * resolver threads may outlive the Lua state that loaded it, and registers the
 * fork handler. */
static void prepare(void)
{
  Dl_info info;
  if (dladdr((void *)hosts, &info))
    (void)dlopen(info.dli_fname, RTLD_LAZY | RTLD_NOLOAD | RTLD_NODELETE);
  (void)pthread_atfork(NULL, NULL, reset_after_fork);
}

static void enter(void)
{
  static pthread_once_t once = PTHREAD_ONCE_INIT;
  pthread_once(&once, prepare);
  pthread_mutex_lock(&lock);
}

static void leave(void)
{
  pthread_mutex_unlock(&lock);
}

static struct host *find(const char *name)
{
  for (int i = 0; i < used; i++) {
    if (strcmp(hosts[i].name, name) == 0) return &hosts[i];
  }
  return NULL;
}

/* Takes the next idle slot, evicting its cached name. Returns NULL if every
 * slot has a lookup in progress. */
static struct host *add(const char *name)
{
  for (int i = 0; i < MAX_HOSTS; i++) {
    struct host *host = &hosts[next_slot];
    if (used < MAX_HOSTS) used++;
    next_slot = (next_slot + 1) % MAX_HOSTS;
    if (host->n > 0) continue;
    memset(host, 0, sizeof *host);
    strcpy(host->name, name);
    return host;
  }
  return NULL;
}

/* ---- the resolver thread ---- */

static void look_up(const char *name, struct dqc_names *names)
{
  struct addrinfo hints, *list = NULL;
#ifdef __GLIBC__
  /* Reinitialize glibc's resolver. In a forked child it could otherwise reuse
   * a DNS socket that belongs to a thread of the parent. */
  res_init();
#endif
  memset(&hints, 0, sizeof hints);
  hints.ai_socktype = SOCK_STREAM;
  int rc = getaddrinfo(name, NULL, &hints, &list);
  for (struct addrinfo *a = list; a && names->count < DQC_NAMES_MAX;
       a = a->ai_next) {
    struct dqc_ip *ip = &names->ips[names->count];
    names->count += !dqc_ip_text(a->ai_addr, a->ai_addrlen, ip);
  }
  if (list) freeaddrinfo(list);
  snprintf(names->reason, sizeof names->reason, "%s",
           rc ? gai_strerror(rc) : "the name has no address");
}

static void *resolver_thread(void *data)
{
  struct host *host = data;
  struct dqc_names names = {0};
  look_up(host->name, &names);
  enter();
  if (names.count > 0) host->last = names;
  while (host->n > 0) {
    int fd = host->waiters[--host->n];
    (void)send(fd, &names, sizeof names, MSG_NOSIGNAL);
    close(fd);
  }
  leave();
  return NULL;
}

/* Starts a detached resolver thread for `host`, with all signals blocked.
 * Returns 0 or an errno. */
static int start(struct host *host)
{
  pthread_t thread;
  sigset_t all, before;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  int error = pthread_create(&thread, NULL, resolver_thread, host);
  pthread_sigmask(SIG_SETMASK, &before, NULL);
  if (!error) pthread_detach(thread);
  return error;
}

/* ---- starting a lookup and reading its result ---- */

/* Drops waiters that gave up and closed their end of the socket pair. The last
 * waiter is always kept: host->n == 0 would signal that no resolver thread is
 * running for this host. */
static void prune_waiters(struct host *host)
{
  char byte;
  for (int i = host->n - 1; i >= 0; i--) {
    int fd = host->waiters[i];
    if (recv(fd, &byte, 1, MSG_DONTWAIT) != 0 || host->n == 1) continue;
    close(fd);
    host->waiters[i] = host->waiters[--host->n];
  }
}

/* Registers `fd` to receive the addresses of `name`, and starts a resolver
 * thread unless one is already looking it up. Returns 0 or an errno. */
static int join(const char *name, int fd)
{
  struct host *host = find(name);
  if (!host) host = add(name);
  if (host && host->n % PRUNE_EVERY == 0) prune_waiters(host);
  if (!host || host->n == MAX_WAITERS) return EAGAIN;
  int error = host->n == 0 ? start(host) : 0;
  if (!error) host->waiters[host->n++] = fd;
  return error;
}

int dqc_names_resolve(const char *host)
{
  int ends[2], error = ENAMETOOLONG;
  if (strlen(host) < DQC_HOST_SIZE) {
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends)) return -1;
    ends[0] = dqc_adopt_socket(ends[0]);
    ends[1] = dqc_adopt_socket(ends[1]);
    enter();
    error = ends[0] < 0 || ends[1] < 0 ? EMFILE : join(host, ends[1]);
    leave();
    if (!error) return ends[0];
    close(ends[0]);
    close(ends[1]);
  }
  errno = error;
  return -1;
}

int dqc_names_read(int fd, struct dqc_names *names)
{
  ssize_t n = recv(fd, names, sizeof *names, MSG_DONTWAIT);
  if (n < 0 && (errno == EAGAIN || errno == EINTR)) return DQC_WANT_READ;
  if (n != sizeof *names) strcpy(names->reason, "the resolver failed");
  return n == sizeof *names && names->count ? DQC_DONE : DQC_EOS;
}

int dqc_names_cached(const char *name, struct dqc_names *names)
{
  enter();
  const struct host *host = find(name);
  bool is_known = host && host->last.count > 0;
  if (is_known) *names = host->last;
  leave();
  return is_known ? DQC_DONE : DQC_EOS;
}
