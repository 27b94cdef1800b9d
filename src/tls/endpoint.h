/* Lets a node use TLS without compiling or linking against OpenSSL. dqlite.tls_core
 * creates an endpoint, a userdata that begins with this table of functions, and
 * dqlite.node_core calls them. Its layout is therefore an ABI between two rocks.
 * Any thread may call them, but only one at a time for each connection. */
#ifndef DQT_ENDPOINT_H
#define DQT_ENDPOINT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The metatable name of the endpoint userdata. The suffix is the ABI
 * version. */
#define DQT_ENDPOINT "dqlite.tls_endpoint.5"

/* Limit on unsent bytes that TLS itself generates, such as key updates. */
#define DQT_OWN_BYTES 4096

/* Describes the list of revoked certificates that is in effect. */
struct dqt_revocation_summary {
  size_t count;
  uint32_t checksum; /* independent of order and notation; 0 for no entries */
  size_t bad_line; /* the first line that was not understood, or 0 */
};

#define DQT_NAME_BYTES 256 /* buffer size for a subject or a list of names */

/* The certificate that a peer has presented. Until the handshake has succeeded,
 * only `name` is set, and it proves nothing. */
struct dqt_identity {
  char name[DQT_NAME_BYTES]; /* printable ASCII; empty without a certificate */
  char *rights; /* NULL if it is unrestricted */
  int64_t expires; /* the earliest Unix time in its chain, or 0 if unknown */
};

/* Called, in any thread, before the socket of a revoked peer is shut down. It
 * must not use the endpoint. */
typedef void dqt_revoked_cb(int fd, const char *name);

struct dqt_endpoint {
  /* Creates the TLS state for a socket, without any I/O on it: as a client of
   * the node at `address`, or as a server if `address` is NULL. Returns NULL
   * on failure. A server accepts a client certificate with restricted rights
   * only if `enforces_rights` is set. The other functions require the socket
   * to be non-blocking. */
  void *(*open)(struct dqt_endpoint *endpoint, int fd, const char *address,
                bool enforces_rights, dqt_revoked_cb *on_revoked);

  /* Returns 0 when the handshake is complete, POLLIN or POLLOUT to be called
   * again after that event, or -1 on failure. `reason` is then a static
   * string, or NULL if the peer simply disconnected. */
  int (*handshake)(void *tls, const char **reason);

  /* Return the number of bytes read or written, 0 if the call would block, or -1 if
   * the connection has ended. */
  int (*receive)(void *tls, void *bytes, int size);
  int (*send)(void *tls, const void *bytes, int size);

  /* Switches the connection to read from `fd`, and to write its ciphertext to
   * a memory buffer, which the caller empties with `take` and sends itself.
   * Returns false if out of memory. */
  bool (*adopt)(void *tls, int fd);

  /* After `adopt`: moves up to `size` bytes of outgoing ciphertext into
   * `bytes`, and returns their number. Besides the data from `send`, the
   * buffer may hold up to DQT_OWN_BYTES of TLS's own messages. */
  size_t (*take)(void *tls, void *bytes, size_t size);

  /* The result is valid until `close`. */
  const struct dqt_identity *(*identity)(void *tls);

  /* Registers a flag that is set atomically, from any thread, if the peer's
   * certificate is revoked. It must stay valid until `close`. */
  void (*watch)(void *tls, int *is_revoked);

  /* Rereads the certificates, and shuts down the sockets of peers whose
   * certificates have been revoked; `open` does the same. */
  void (*reload)(struct dqt_endpoint *endpoint);

  struct dqt_revocation_summary (*revocations)(struct dqt_endpoint *endpoint);

  /* True if the files could not be used when they were last read, so that the
   * previous certificates are still in effect. */
  bool (*has_reload_failed)(struct dqt_endpoint *endpoint);

  /* Sends close_notify if it can, and frees the state. The socket stays open. */
  void (*close)(void *tls);
};

#endif
