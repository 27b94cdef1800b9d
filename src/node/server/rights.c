/* Decides which requests a restricted client may send (rights.h). Runs in the
 * loop thread. */
#define _GNU_SOURCE /* strnlen */

#include "node/server/rights.h"

#include <stdio.h>
#include <string.h>

#include "node/io/stream.h"
#include "node/os/log.h"

#define MAX_NAME_BYTES 504

/* Other bytes of a name are percent-encoded (dqlite/command/certificates.lua). */
static const char UNRESERVED[] =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-";

static bool has_word(const char *words, const char *word)
{
  size_t length = strlen(word);
  while (*words) {
    size_t n = strcspn(words, " ");
    if (n == length && memcmp(words, word, n) == 0) return true;
    words += n + (words[n] == ' ');
  }
  return false;
}

static bool has_right(const struct dqn_client *client, const char *verb,
                      const char *database)
{
  char word[sizeof "write:" + 3 * MAX_NAME_BYTES];
  char *end = word + sprintf(word, "%s:", verb);
  for (const char *c = database; *c; c++)
    end += sprintf(end, strchr(UNRESERVED, *c) ? "%c" : "%%%02X",
                   (unsigned char)*c);
  return has_word(client->rights, word);
}

bool dqn_is_admin(const struct dqn_client *client)
{
  return !client->rights || has_word(client->rights, "admin");
}

/* A colon in a name is encoded, so only a right can contain this text. */
bool dqn_may_write_somewhere(const struct dqn_client *client)
{
  return dqn_is_admin(client) || strstr(client->rights, "write:");
}

static int refuse(struct dqn_client *client, const char *message)
{
  char address[DQN_ADDRESS_SIZE];
  dqn_peer_address(client->stream->fd, address);
  dqn_log(DQN_WARNING("refused", .address = address,
                      .certificate = client->certificate),
          "%s", message);
  dqn_force_error(client, SQLITE_PERM, message);
  return SQLITE_PERM;
}

int dqn_refuse_without_admin(struct dqn_client *client)
{
  return refuse(client, "the client certificate lacks the right \"admin\"");
}

/* The name is the first field of OPEN and DUMP. The access takes effect if
 * libdqlite opens a database for this request. */
static int check_database(struct dqn_client *client,
                          const struct dqc_frame *request)
{
  const char *name = (const char *)request->body.ptr;
  size_t size = request->body.len;
  char message[sizeof client->request.forced_message];
  if (client->stream->input.size < DQC_HEADER + size ||
      strnlen(name, size) == size || strlen(name) > MAX_NAME_BYTES)
    return refuse(client, "the database name is malformed");
  bool may_write = has_right(client, "write", name);
  client->requested_access = may_write ? DQN_WRITE_ACCESS : DQN_READ_ACCESS;
  if (may_write || has_right(client, "read", name)) return 0;
  if (strcmp(name, DQC_STATUS_DATABASE) == 0)
    return dqn_refuse_without_admin(client);
  snprintf(message, sizeof message,
           "the client certificate lacks the right to read or write the "
           "database \"%.128s\"",
           name);
  return refuse(client, message);
}

int dqn_check_rights(struct dqn_client *client,
                     const struct dqc_frame *request)
{
  switch (request->type) {
  case DQC_REQUEST_QUERY:
  case DQC_REQUEST_QUERY_SQL:
  case DQC_REQUEST_EXEC:
  case DQC_REQUEST_EXEC_SQL:
  case DQC_REQUEST_PREPARE:
  case DQC_REQUEST_FINALIZE:
  case DQC_REQUEST_INTERRUPT:
  case DQC_REQUEST_LEADER:
  case DQC_REQUEST_CLIENT:
  case DQC_REQUEST_CLUSTER:
  case DQC_REQUEST_DESCRIBE: return 0;
  case DQC_REQUEST_CONNECT:
    return refuse(client, "Raft connections require a node certificate");
  case DQC_REQUEST_OPEN:
  case DQC_REQUEST_DUMP:
    return dqn_is_admin(client) ? 0 : check_database(client, request);
  default: return dqn_is_admin(client) ? 0 : dqn_refuse_without_admin(client);
  }
}
