/* The log events of the TLS proxy. Any thread may call these functions. */
#ifndef DQN_TLS_EVENTS_H
#define DQN_TLS_EVENTS_H

#include <stdbool.h>

#include "node/os/log.h"
#include "node/os/net.h"

static inline void dqn_log_handshake(const char *address,
                                     const char *certificate, bool is_incoming,
                                     const char *reason)
{
  dqn_log(DQN_WARNING("refused", .address = address,
                      .certificate = certificate, .is_unverified = true),
          "the TLS handshake with %s failed: %s",
          is_incoming ? "a client" : "another node", reason);
}

static inline void dqn_log_revoked(int fd, const char *certificate)
{
  char address[DQN_ADDRESS_SIZE];
  dqn_peer_address(fd, address);
  dqn_log(
      DQN_WARNING("revoked", .address = address, .certificate = certificate),
      "a connection was closed because its certificate was revoked");
}

#endif
