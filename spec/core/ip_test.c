/* Numeric addresses: of names and peers, and with a free port. */
#include "core/ip.h"

#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <unistd.h>

#include "core/sock.h"
#include "core/status.h"
#include "support/check.h"
#include "support/peer.h"

static void test_peer(void)
{
  struct dqc_sock sock;
  struct peer peer;
  struct dqc_ip ip;
  char name[PEER_NAME_SIZE];
  uint16_t port = 0;
  peer_pair(&peer, &sock, "127.0.0.1:0");
  CHECK_EQ(dqc_ip_of_peer(sock.fd, &ip, &port), DQC_DONE);
  CHECK_TEXT(ip.text, "127.0.0.1");
  CHECK_EQ(port, peer.addr.port);
  peer_unpair(&peer, &sock);
  peer_own_name(name);
  peer_pair(&peer, &sock, name);
  CHECK_EQ(dqc_ip_of_peer(sock.fd, &ip, &port), DQC_EVALUE);
  peer_unpair(&peer, &sock);
}

static void test_unused_port(void)
{
  struct peer peer;
  uint16_t port = 0, wanted;
  CHECK_EQ(dqc_ip_unused_port("localhost", &port), DQC_EVALUE);
  CHECK_EQ(port, 0);
  /* this address belongs to no machine: RFC 5737 */
  CHECK_EQ(dqc_ip_unused_port("192.0.2.1", &port), DQC_EOS);
  CHECK_EQ(errno, EADDRNOTAVAIL);
  CHECK_EQ(port, 0);
  if (!peer_listen(&peer, "127.0.0.1:0")) check_fatal("no server");
  port = wanted = peer.addr.port;
  CHECK_EQ(dqc_ip_unused_port("127.0.0.1", &port), DQC_EOS);
  CHECK_EQ(errno, EADDRINUSE);
  peer_free(&peer);
  CHECK_EQ(dqc_ip_unused_port("127.0.0.1", &port), DQC_DONE);
  CHECK_EQ(port, wanted);
}

static void test_reserved_port(void)
{
  uint16_t port = 0;
  CHECK_EQ(dqc_ip_unused_port("127.0.0.1", &port), DQC_DONE);
  struct sockaddr_in at = {.sin_family = AF_INET,
                           .sin_port = htons(port),
                           .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  int fd = socket(AF_INET, SOCK_STREAM, 0);
  CHECK_EQ(bind(fd, (struct sockaddr *)&at, sizeof at), -1);
  close(fd);
  /* A server sets SO_REUSEADDR, as this does. */
  CHECK_EQ(dqc_ip_unused_port("127.0.0.1", &port), DQC_DONE);
}

static void test_ipv6(void)
{
  struct dqc_sock sock;
  struct peer peer;
  struct dqc_ip ip;
  uint16_t port = 0;
  int found = peer_listen(&peer, "[::1]:0");
  peer_free(&peer);
  if (!found) {
    check_skip("this system has no IPv6");
    return;
  }
  CHECK_EQ(dqc_ip_unused_port("::1", &port), DQC_DONE);
  CHECK(port > 0);
  peer_pair(&peer, &sock, "[::1]:0");
  CHECK_EQ(dqc_ip_of_peer(sock.fd, &ip, &port), DQC_DONE);
  CHECK_TEXT(ip.text, "::1");
  CHECK_EQ(port, peer.addr.port);
  peer_unpair(&peer, &sock);
}

int main(void)
{
  TEST(test_peer());
  TEST(test_unused_port());
  TEST(test_reserved_port());
  TEST(test_ipv6());
  return check_done();
}
