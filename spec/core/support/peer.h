/* The other end of a socket under test: a local listener, and the
 * connection that it accepts. */
#ifndef PEER_H
#define PEER_H

#include <stdbool.h>

#include "core/addr.h"
#include "core/sock.h"

struct peer {
  int listener, fd; /* fd: -1 before peer_accept */
  char text[128]; /* the listener's address, which `addr` points into */
  struct dqc_addr addr;
};

/* Listens at "127.0.0.1:0" or "[::1]:0", where a free port is chosen, at a
 * path or at an abstract name. Returns false if the system cannot. */
bool peer_listen(struct peer *peer, const char *address);

/* Accepts the pending connection. */
void peer_accept(struct peer *peer);

/* The limit of spec/support/watchdog.lua in ms. No test waits that long unless
 * something is wrong. */
int peer_watchdog_ms(void);
#define PEER_WATCHDOG peer_watchdog_ms()

/* In ms, for a wait that must end for another reason than its timeout. */
#define PEER_HOUR 3600000

/* Completes the connection that dqc_sock_connect has begun; `rc` is what it
 * returned. */
int peer_wait_connected(struct dqc_sock *sock, int rc);

/* Makes a listener and a socket connected to it, or ends the program. The
 * address becomes the subject of the checks that follow. */
void peer_pair(struct peer *peer, struct dqc_sock *sock, const char *address);
void peer_pair_blocking(struct peer *peer, struct dqc_sock *sock,
                        const char *address);
void peer_unpair(struct peer *peer, struct dqc_sock *sock);

/* An abstract address that no other process uses. */
#define PEER_NAME_SIZE 64
void peer_own_name(char name[PEER_NAME_SIZE]);

long peer_now(void); /* ms */

void peer_write(struct peer *peer, const char *s);
size_t peer_read(struct peer *peer, void *room, size_t size);
void peer_close(struct peer *peer); /* closes the connection with a FIN */
void peer_reset(struct peer *peer); /* closes the connection with a RST */
void peer_free(struct peer *peer);

#endif
