#define _GNU_SOURCE

#include "node/peers.h"

#include <errno.h>
#include <netdb.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#include "core/le.h"
#include "core/message.h"
#include "node/core.h"
#include "node/links.h"
#include "node/sockets.h"

#define PATIENCE 2 /* seconds, for a connection and for each answer */
#define FORMAT 1 /* of CLUSTER: with roles */

/* ---- sockets ---- */

int dqn_dial_plain(void *data, const char *address, int *fd)
{
  struct sockaddr_un name;
  (void)data;
  if (*address != '@') return dqn_connect(address, PATIENCE * 1000, fd);
  socklen_t size = dqn_abstract_name(address, &name);
  *fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (*fd >= 0 && connect(*fd, (struct sockaddr *)&name, size) == 0) return 0;
  int error = errno;
  dqn_close(fd);
  return error;
}

/* ---- questions ---- */

/* Reads an answer into the body. Returns its size, or 0 after an error. */
static size_t read_answer(int fd, uint8_t type, uint8_t *body)
{
  uint8_t header[DQC_HEADER];
  if (recv(fd, header, sizeof header, MSG_WAITALL) != sizeof header) return 0;
  size_t size = dqc_load32(header) * DQC_WORD;
  if (header[4] != type || size > DQN_MAX_ANSWER) return 0;
  return recv(fd, body, size, MSG_WAITALL) == (ssize_t)size ? size : 0;
}

static int read_members(struct dqn_view *view, size_t size)
{
  struct dqc_bytes input = {view->body, size};
  size_t n;
  view->n = 0;
  if (dqc_take_count(&input, 2 * DQC_WORD, &n) || n > DQN_MAX_MEMBERS)
    return 0;
  while (view->n < n && !dqc_take_server(&input, 1, &view->members[view->n]))
    view->n++;
  return view->n == n;
}

int dqn_ask(dqn_dial *dial, void *data, const char *address,
            struct dqn_view *view)
{
  static const uint8_t questions[] = {
      1,      0, 0, 0, 0,
      0,      0, 0, /* the version of the protocol */
      1,      0, 0, 0, DQC_REQUEST_LEADER,
      0,      0, 0, /* one word */
      0,      0, 0, 0, 0,
      0,      0, 0, /* */
      1,      0, 0, 0, DQC_REQUEST_CLUSTER,
      0,      0, 0, /* */
      FORMAT, 0, 0, 0, 0,
      0,      0, 0};
  struct timeval limit = {.tv_sec = PATIENCE};
  int fd, answers = 0;
  if (dial(data, address, &fd) != 0) return 0;
  setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
  if (send(fd, questions, sizeof questions, MSG_NOSIGNAL) ==
          sizeof questions &&
      read_answer(fd, DQC_RESPONSE_SERVER, view->body)) {
    view->leader = dqc_load64(view->body);
    answers =
        read_members(view, read_answer(fd, DQC_RESPONSE_SERVERS, view->body));
  }
  close(fd);
  return answers;
}

int dqn_introduce(int fd, uint64_t id, const char *address)
{
  uint8_t bytes[512] = {1}; /* the version of the protocol */
  uint8_t *request = bytes + DQC_WORD;
  size_t length = dqc_pad8(strlen(address) + 1);
  size_t size = 2 * DQC_WORD + DQC_HEADER + length;
  if (size > sizeof bytes) return 0;
  dqc_store32(request, (uint32_t)(1 + length / DQC_WORD));
  request[4] = DQC_REQUEST_CONNECT;
  dqc_store64(request + DQC_HEADER, id);
  strcpy((char *)request + DQC_HEADER + DQC_WORD, address);
  return send(fd, bytes, size, MSG_NOSIGNAL) == (ssize_t)size;
}

/* ---- the rule ---- */

/* The first node of each cluster has one of these ids: of dqlite.node, or of
 * go-dqlite and dqlite.app. */
static int is_first(const struct dqc_server *member)
{
  return member->id == 1 || member->id == UINT64_C(3297041220608546238);
}

static int is_same(const struct dqc_server *member, uint64_t id,
                   struct dqc_bytes address)
{
  return member->id == id && member->address.len == address.len &&
         memcmp(member->address.ptr, address.ptr, address.len) == 0;
}

static int is_self(const struct dqc_server *member,
                   const struct dqn_peers *peers)
{
  struct dqc_bytes own = {(const uint8_t *)peers->address,
                          strlen(peers->address)};
  return is_same(member, peers->id, own);
}

static int is_known(const struct dqc_server *member,
                    const struct dqn_view *view)
{
  size_t i = 0;
  while (i < view->n &&
         !is_same(&view->members[i], member->id, member->address))
    i++;
  return i < view->n;
}

/* Does the other node belong to the cluster of this one, or to none yet? While a
 * machine joins, it may know nobody but the first member. */
static int belongs(const struct dqn_peers *peers, const struct dqn_view *other,
                   const struct dqn_view *own)
{
  int knows_others = 0;
  for (size_t i = 0; i < other->n; i++) {
    const struct dqc_server *member = &other->members[i];
    if (is_first(member)) continue;
    if (is_self(member, peers) || is_known(member, own)) return 1;
    knows_others = 1;
  }
  return !knows_others && other->leader == 0;
}

int dqn_peers_connect(void *data, const char *address, int *fd)
{
  const struct dqn_peers *peers = data;
  struct dqn_view other, own;
  if (!dqn_ask(peers->dial, peers->data, address, &other) ||
      !dqn_ask(dqn_dial_plain, NULL, peers->own, &own) ||
      !belongs(peers, &other, &own))
    return 1;
  if (peers->dial(peers->data, address, fd)) return 1;
  dqn_note_link(*fd, address);
  return 0;
}
