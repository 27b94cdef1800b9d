/* Sends responses, several at a time if possible (output.h). Runs in the loop
 * thread. */
#define _GNU_SOURCE

#include "node/io/output.h"

#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#define MAX_BATCH_BYTES 65536
#define MAX_BATCH_RESPONSES 16 /* so that the client has work meanwhile */
/* A pool takes a longer silence for a slow statement, and sends its reads again
 * (dqlite.pool.multiplex). */
#define MAX_WAIT_NS 1000000

struct dqn_batch {
  uv_write_t request; /* comes first */
  struct dqn_output *output;
  struct dqn_batch *next, **link; /* in the node's list, until it is sent */
  int n_responses;
  size_t size;
  char bytes[MAX_BATCH_BYTES];
};

/* Returns what the socket has not taken, and leaves errors to uv_write. That
 * function would also register the socket with the kernel again. */
static uv_buf_t try_write(struct dqn_output *output, uv_buf_t bytes)
{
  int n = bytes.len > 0 ? uv_try_write(output->handle, &bytes, 1) : 0;
  if (n > 0) bytes = (uv_buf_t){bytes.base + n, bytes.len - (size_t)n};
  return bytes;
}

static bool is_blocked(const struct dqn_output *output)
{
  return uv_stream_get_write_queue_size(output->handle) > 0;
}

/* ---- batches ---- */

static struct dqn_batch *new_batch(struct dqn_output *output)
{
  struct dqn_node *node = dqn_loop_node;
  struct dqn_batch *batch = malloc(sizeof *batch);
  if (!batch) return NULL;
  batch->output = output;
  batch->n_responses = 0;
  batch->size = 0;
  batch->next = node->batches;
  batch->link = &node->batches;
  if (batch->next)
    batch->next->link = &batch->next;
  else
    node->batches_due_ns = uv_hrtime() + MAX_WAIT_NS;
  return node->batches = batch;
}

/* Returns false if the bytes have to be sent on their own. */
static bool add_to_batch(struct dqn_output *output, uv_buf_t bytes)
{
  size_t room = MAX_BATCH_BYTES - (output->batch ? output->batch->size : 0);
  if (bytes.len > room || is_blocked(output) || output->has_failed)
    return false;
  if (!output->batch && !(output->batch = new_batch(output))) return false;
  struct dqn_batch *batch = output->batch;
  if (bytes.len > 0) memcpy(batch->bytes + batch->size, bytes.base, bytes.len);
  batch->size += bytes.len;
  batch->n_responses++;
  return true;
}

/* Nothing may follow a gap, so an error makes the next write fail as well. */
static void on_batch_written(uv_write_t *request, int status)
{
  struct dqn_output *output = ((struct dqn_batch *)request)->output;
  uv_os_fd_t fd;
  free(request);
  if (status == 0) return;
  output->has_failed = true;
  if (uv_fileno((uv_handle_t *)output->handle, &fd) == 0)
    shutdown(fd, SHUT_RDWR);
}

int dqn_output_waiting(const struct dqn_output *output)
{
  return output->batch ? output->batch->n_responses : 0;
}

void dqn_output_flush(struct dqn_output *output)
{
  struct dqn_batch *batch = output->batch;
  if (!batch) return;
  output->batch = NULL;
  *batch->link = batch->next;
  if (batch->next) batch->next->link = batch->link;
  uv_buf_t rest = try_write(output, (uv_buf_t){batch->bytes, batch->size});
  int rc = rest.len == 0 ? 0
                         : uv_write(&batch->request, output->handle, &rest, 1,
                                    on_batch_written);
  if (rest.len == 0 || rc) on_batch_written(&batch->request, rc);
}

void dqn_flush_overdue(struct dqn_node *node)
{
  if (!node->batches || uv_hrtime() < node->batches_due_ns) return;
  while (node->batches) dqn_output_flush(node->batches->output);
}

/* ---- writing ---- */

/* Flushes the batch after an iteration of the loop that adds no response. */
static void on_idle(uv_idle_t *idle)
{
  struct dqn_output *output = (struct dqn_output *)idle;
  uv_write_t *request = output->request;
  output->request = NULL;
  if (!request) dqn_output_flush(output);
  if (!output->batch) uv_idle_stop(idle);
  if (request) output->written(request, 0);
}

int dqn_output_write(struct dqn_output *output, uv_write_t *request,
                     uv_buf_t bytes, bool may_wait, uv_write_cb written)
{
  DQN_ASSERT(!output->request);
  if (uv_is_closing((uv_handle_t *)&output->idle))
    return uv_write(request, output->handle, &bytes, 1, written);
  bool is_batched = (may_wait || output->batch) && add_to_batch(output, bytes);
  if (is_batched) bytes.len = 0;
  if (!is_batched || !may_wait ||
      output->batch->n_responses == MAX_BATCH_RESPONSES)
    dqn_output_flush(output);
  dqn_flush_overdue(dqn_loop_node);
  bytes = try_write(output, bytes);
  /* The caller has to wait for a client that does not read. */
  if (bytes.len > 0 || is_blocked(output))
    return uv_write(request, output->handle, &bytes, 1, written);
  request->handle = output->handle;
  output->request = request;
  output->written = written;
  return uv_idle_start(&output->idle, on_idle);
}

void dqn_output_init(struct dqn_output *output, uv_stream_t *handle)
{
  output->handle = handle;
  uv_idle_init(handle->loop, &output->idle);
}

/* libuv makes the last callback, so that it precedes that of uv_close. */
void dqn_output_close(struct dqn_output *output)
{
  uv_buf_t none = {NULL, 0};
  dqn_output_flush(output);
  if (output->request)
    uv_write(output->request, output->handle, &none, 1, output->written);
  output->request = NULL;
  uv_close((uv_handle_t *)&output->idle, NULL);
}
