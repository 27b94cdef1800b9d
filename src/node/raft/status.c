/* A minimal blocking client for status queries (status.h). Runs in worker
 * threads and in the disk watchdog. */
#define _GNU_SOURCE

#include "node/raft/status.h"

#include <stdio.h>
#include <sys/socket.h>
#include <sys/time.h>

#include "core/extensions.h"
#include "core/le.h"
#include "node/raft/identity.h"

#define RESPONSE_TIMEOUT_S 2
#define PROTOCOL_VERSION 1
#define WITH_ROLES 1 /* a format of CLUSTER */
#define REQUEST_BYTES (DQC_HEADER + DQC_WORD)

/* FNV-1a */
uint64_t dqn_node_hash(struct dqc_bytes address)
{
  uint64_t sum = UINT64_C(0xcbf29ce484222325);
  for (size_t i = 0; i < address.len; i++)
    sum = (sum ^ address.ptr[i]) * UINT64_C(0x100000001b3);
  return sum;
}

bool dqn_parse_members(struct dqc_bytes body, struct dqn_members *members)
{
  size_t n;
  members->n = 0;
  if (dqc_take_count(&body, 2 * DQC_WORD, &n) || n > DQN_MAX_MEMBERS)
    return false;
  while (members->n < n &&
         !dqc_take_server(&body, true, &members->list[members->n]))
    members->n++;
  return members->n == n;
}

void dqn_copy_address(const struct dqc_server *member,
                      char address[DQN_ADDRESS_SIZE])
{
  snprintf(address, DQN_ADDRESS_SIZE, "%.*s", (int)member->address.len,
           (const char *)member->address.ptr);
}

/* ---- requests ---- */

/* Encodes a request whose body is one word, and returns where it ends. */
static uint8_t *encode_request(uint8_t *request, uint8_t type, uint64_t word)
{
  dqc_store32(request, 1);
  request[4] = type;
  dqc_store64(request + DQC_HEADER, word);
  return request + REQUEST_BYTES;
}

/* Connects and sends the bytes. Returns the socket, or -1. */
static int send_requests(dqn_dial *dial, void *data, const char *address,
                         const uint8_t *bytes, size_t size)
{
  struct timeval timeout = {.tv_sec = RESPONSE_TIMEOUT_S};
  int fd;
  DQN_ASSERT_OTHER_THREAD();
  if (dial(data, address, &fd) != 0) return -1;
  setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  if (send(fd, bytes, size, MSG_NOSIGNAL) != (ssize_t)size) dqn_close(&fd);
  return fd;
}

/* Returns the body of the next response, which is empty after an error. */
static struct dqc_bytes read_response(int fd, uint8_t type, uint8_t *body)
{
  struct dqc_bytes none = {body, 0};
  uint8_t header[DQC_HEADER];
  if (recv(fd, header, sizeof header, MSG_WAITALL) != sizeof header)
    return none;
  uint32_t words = dqc_load32(header);
  if (header[4] != type || words > DQN_MAX_STATUS_BYTES / DQC_WORD)
    return none;
  size_t size = words * DQC_WORD;
  if (recv(fd, body, size, MSG_WAITALL) != (ssize_t)size) return none;
  return (struct dqc_bytes){body, size};
}

/* Reads the first word of the next response. */
static bool read_word(int fd, uint8_t type, uint8_t *body, uint64_t *word)
{
  if (read_response(fd, type, body).len == 0) return false;
  *word = dqc_load64(body);
  return true;
}

static uint64_t number_in(uint64_t answer)
{
  return answer & DQC_COMMIT_REPORTED ? answer - DQC_COMMIT_REPORTED : 0;
}

/* The commit may advance between two answers. An earlier term with a later
 * index still lies before the true position, so the term comes first. */
static bool query(dqn_dial *dial, void *data, const char *address,
                  bool is_listed, struct dqn_node_status *status)
{
  uint8_t requests[DQC_WORD + 11 * REQUEST_BYTES] = {PROTOCOL_VERSION};
  uint8_t *next = requests + DQC_WORD, *body = status->response;
  if (!is_listed) next = encode_request(next, DQC_REQUEST_CLIENT, 0);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_HASH);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_ID);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_DISK);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_CLUSTER);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_MEMORY);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_COMMIT_TERM);
  next = encode_request(next, DQC_REQUEST_CLIENT, DQC_ASK_COMMIT_INDEX);
  next = encode_request(next, DQC_REQUEST_CLIENT, 0);
  next = encode_request(next, DQC_REQUEST_LEADER, 0);
  next = encode_request(next, DQC_REQUEST_CLUSTER, WITH_ROLES);
  int fd =
      send_requests(dial, data, address, requests, (size_t)(next - requests));
  uint64_t heartbeat = 0, term = 0, index = 0;
  bool has_responded =
      fd >= 0 &&
      (is_listed || read_word(fd, DQC_RESPONSE_WELCOME, body, &heartbeat)) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &status->hash) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &status->id) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &status->disk) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &status->cluster) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &status->memory) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &term) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &index) &&
      read_word(fd, DQC_RESPONSE_WELCOME, body, &heartbeat) &&
      read_word(fd, DQC_RESPONSE_SERVER, body, &status->leader) &&
      dqn_parse_members(read_response(fd, DQC_RESPONSE_SERVERS, body),
                        &status->members);
  dqn_close(&fd);
  if (!has_responded) return false;
  if (status->hash == heartbeat) status->hash = 0;
  if (status->id == heartbeat) status->id = 0;
  if (!dqn_is_identity(status->cluster)) status->cluster = 0;
  status->committed.term = number_in(term);
  status->committed.index = number_in(index);
  status->generation =
      heartbeat > DQC_HEARTBEAT_MS ? heartbeat - DQC_HEARTBEAT_MS : 0;
  return true;
}

bool dqn_query_status(const struct dqn_node *node, const char *address,
                      struct dqn_node_status *status)
{
  return query(node->dial, node->dial_data, address, true, status);
}

bool dqn_query_unlisted(const struct dqn_node *node, const char *address,
                        struct dqn_node_status *status)
{
  return query(node->dial, node->dial_data, address, false, status);
}

bool dqn_query_own_status(const struct dqn_node *node,
                          struct dqn_node_status *status)
{
  return query(dqn_dial_plain, NULL, node->local_address, true, status);
}

bool dqn_may_be_member(const struct dqn_node *node, uint64_t id,
                       const struct dqn_node_status *status)
{
  uint64_t cluster = dqn_identity_get(node->identity);
  return (!cluster || !status->cluster || status->cluster == cluster) &&
         (!status->id || status->id == id);
}

void dqn_request_transfer(const struct dqn_node *node, uint64_t id)
{
  uint8_t request[DQC_WORD + REQUEST_BYTES] = {PROTOCOL_VERSION};
  uint8_t response[DQN_MAX_STATUS_BYTES];
  encode_request(request + DQC_WORD, DQC_REQUEST_TRANSFER, id);
  int fd = send_requests(dqn_dial_plain, NULL, node->local_address, request,
                         sizeof request);
  if (fd >= 0) read_response(fd, DQC_RESPONSE_EMPTY, response);
  dqn_close(&fd);
}
