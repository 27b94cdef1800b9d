/* Validates the requests of clients (validate.h). Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/validate.h"

#include "core/extensions.h"
#include "core/le.h"
#include "core/refusal.h"
#include "node/server/group_commit.h"
#include "node/server/rights.h"
#include "node/sql/budget.h"
#include "node/sql/quota.h"

/* libdqlite crashes if it is asked for a statement that has been finalized. An
 * unknown id is replaced by one that it refuses. */
static void check_statement(struct dqn_prepared *prepared, int type,
                            uint8_t *body)
{
  uint32_t id = dqc_load32(body + DQN_STATEMENT_ID_OFFSET);
  if (!dqn_is_prepared(prepared, id))
    dqc_store32(body + DQN_STATEMENT_ID_OFFSET, UINT32_MAX);
  else if (type == DQC_REQUEST_FINALIZE)
    dqn_forget_statement(prepared, id);
}

/* Most requests run a statement, so those skip the search for the layout. */
static bool is_known(const struct dqc_frame *request)
{
  if (dqn_runs_statement(request->type) && request->schema == 0) return true;
  return request->type != DQC_REQUEST_HEARTBEAT &&
         dqc_layout_of(DQC_TO_SERVER, request->type, request->schema);
}

static int check_size(struct dqn_client *client, int64_t bytes)
{
  if (bytes <= DQN_UNCOUNTED_BYTES) return 0;
  if (bytes - DQN_SMALL_REQUEST_BYTES > dqn_value_limit(client->node))
    return dqn_refuse_large_value(client);
  return dqn_reserve_request(client, bytes, false)
             ? 0
             : dqn_refuse_for_memory(client, false);
}

static int check_type(struct dqn_client *client,
                      const struct dqc_frame *request)
{
  int rc = 0;
  if (!is_known(request))
    return dqn_refuse(client, DQN_MALFORMED_REQUEST,
                      "this node does not support this request type");
  client->request.is_discarded =
      check_size(client, (int64_t)request->body.len);
  if (client->request.is_discarded) return client->request.refusal_code;
  DQN_FOR_EACH_COMPAT (compat, on_request) {
    if (!rc) rc = compat->on_request(client, request);
  }
  return rc;
}

int dqn_validate_header(struct dqn_client *client, uint8_t *header,
                        bool is_first, struct dqc_frame *request)
{
  uint32_t words = dqc_load32(header);
  if (words == 0 || words > DQC_FRAME_MAX / DQC_WORD)
    return dqn_refuse(client, DQN_MALFORMED_REQUEST,
                      "a request must be between 8 bytes and 1 GB in size");
  if (header[4] == DQC_REQUEST_CONNECT && !is_first)
    return dqn_refuse(client, DQN_MALFORMED_REQUEST,
                      "CONNECT can only be the first request");
  *request =
      (struct dqc_frame){.type = header[4],
                         .schema = header[5],
                         .extra = dqc_load16(header + DQC_EXTRA),
                         .body = {header + DQC_HEADER, words * DQC_WORD}};
  if (dqn_list_flags(request))
    dqn_refuse_list(client);
  else if (check_type(client, request))
    dqn_force_error(client, client->request.refusal_code,
                    client->request.refusal);
  else if (client->rights)
    dqn_check_rights(client, request);
  if (client->request.forced_code) {
    /* libdqlite gets a LEADER request instead. */
    request->type = header[4] = DQC_REQUEST_LEADER;
    request->schema = header[5] = 0;
  }
  return 0;
}

static int check_body(struct dqn_client *client,
                      const struct dqc_frame *request)
{
  struct dqc_message message;
  int rc = 0;
  if (dqc_message_decode(request, DQC_TO_SERVER, &message))
    return dqn_refuse(client, DQN_MALFORMED_REQUEST,
                      "the request is malformed");
  if (request->type == DQC_REQUEST_CONNECT)
    return dqc_load64(request->body.ptr) != 0
               ? 0
               : dqn_refuse(client, DQN_MALFORMED_REQUEST,
                            "0 is not a valid node id");
  const char *refusal = dqc_session_refusal(&message);
  if (refusal) return dqn_refuse(client, DQN_MALFORMED_REQUEST, refusal);
  if (request->type == DQC_REQUEST_CLIENT)
    client->accepts_signature |= message.fields[0].word == DQC_ASK_CLUSTER;
  if (request->type != DQC_REQUEST_OPEN) return 0;
  client->wants_rowids = request->extra == DQC_REPORT_ROWIDS;
  client->accepts_signature |= client->wants_rowids;
  DQN_FOR_EACH_COMPAT (compat, on_open_request) {
    if (!rc)
      rc = compat->on_open_request(client, (const char *)request->body.ptr);
  }
  return rc;
}

int dqn_validate_body(struct dqn_client *client,
                      const struct dqc_frame *request,
                      struct dqn_prepared *prepared)
{
  if (request->type != DQC_REQUEST_EXEC &&
      request->type != DQC_REQUEST_QUERY &&
      request->type != DQC_REQUEST_FINALIZE)
    return check_body(client, request);
  check_statement(prepared, request->type, (uint8_t *)request->body.ptr);
  return 0;
}
