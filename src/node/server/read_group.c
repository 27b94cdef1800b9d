/* Groups of trials that only read (read_group.h). Runs in the loop thread. */
#define _GNU_SOURCE

#include "node/server/read_group.h"

#include "node/io/stream.h"
#include "node/server/group_commit.h"

void dqn_read_group_begin(struct dqn_writer *writer)
{
  struct dqn_client *client = writer->client;
  if (!dqn_has_group_commit || !dqn_group_begin(client, DQN_READING_TRIALS))
    return;
  writer->writes = dqn_group_add(client, client, writer->prepared);
  if (!writer->writes) dqn_group_end(client);
}

/* A list that is admitted without a group is refused. */
void dqn_read_group_finish(struct dqn_writer *writer, uv_buf_t result)
{
  struct dqn_client *client = writer->client;
  dqc_buf_free(&writer->responses);
  if (writer->writes->outcome != DQN_ANSWERED)
    writer->state = DQN_WRITER_ADMITTED;
  else if (dqn_group_answer(writer->writes, client, result,
                            &writer->responses))
    dqn_stream_abort(client->stream);
  dqn_group_end(client);
}
