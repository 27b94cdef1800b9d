/* A thread with a libuv loop of its own; see loop_thread.h.
 *
 * Sockets are poll handles rather than streams, because OpenSSL does its own
 * I/O and because uv_listen drops all pending connections when descriptors run
 * out. The loop uses neither signals nor the thread pool, which libuv's
 * destructor tears down, so it may keep running while the process exits. */
#define _GNU_SOURCE /* accept4 */

#include "node/os/loop_thread.h"

#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/eventfd.h>

#include "node/os/assert.h"
#include "node/os/net.h"
#include "node/os/thread.h"

#define ACCEPT_RETRY_MS 10

/* epoll, io_uring, an eventfd, a pipe, and another pipe for the first loop */
#define LOOP_DESCRIPTORS 7

/* ---- watchers ---- */

struct dqn_watcher_handles {
  uv_poll_t poll;
  uv_timer_t timer;
};

static bool is_loop_user(const uv_loop_t *loop)
{
  const struct dqn_loop_thread *thread = loop->data;
  return pthread_equal(thread->user, pthread_self());
}

/* libuv stops the handle after a socket error, but data that arrived before
 * the error can still be read. The owner finds the error when it reads or
 * writes. */
static void on_poll(uv_poll_t *poll, int status, int events)
{
  struct dqn_watcher *watcher = poll->data;
  (void)events;
  if (status < 0) uv_poll_start(poll, watcher->events, on_poll);
  watcher->on_ready(watcher->data);
}

static void on_timer(uv_timer_t *timer)
{
  struct dqn_watcher *watcher = timer->data;
  watcher->on_timeout(watcher->data);
}

int dqn_watcher_attach(struct dqn_watcher *watcher,
                       struct dqn_loop_thread *thread, int events)
{
  DQN_ASSERT(!watcher->handles);
  struct dqn_watcher_handles *handles = malloc(sizeof *handles);
  if (!handles) return ENOMEM;
  int error = -uv_poll_init(&thread->loop, &handles->poll, watcher->fd);
  if (error) {
    free(handles);
    return error;
  }
  uv_timer_init(&thread->loop, &handles->timer);
  handles->poll.data = handles->timer.data = watcher;
  watcher->handles = handles;
  watcher->events = 0;
  dqn_watcher_set_events(watcher, events);
  return 0;
}

void dqn_watcher_set_events(struct dqn_watcher *watcher, int events)
{
  DQN_ASSERT(is_loop_user(watcher->handles->poll.loop));
  if (watcher->events == events) return; /* saves two system calls */
  watcher->events = events;
  uv_poll_start(&watcher->handles->poll, events, on_poll); /* 0 stops it */
}

void dqn_watcher_set_timeout(struct dqn_watcher *watcher, int timeout_ms)
{
  uv_timer_t *timer = &watcher->handles->timer;
  DQN_ASSERT(is_loop_user(timer->loop));
  uv_timer_stop(timer);
  if (timeout_ms) uv_timer_start(timer, on_timer, (uint64_t)timeout_ms, 0);
}

static void on_timer_closed(uv_handle_t *timer)
{
  free(timer->data);
}

static void on_poll_closed(uv_handle_t *poll)
{
  struct dqn_watcher_handles *handles = poll->data;
  uv_close((uv_handle_t *)&handles->timer, on_timer_closed);
}

void dqn_watcher_detach(struct dqn_watcher *watcher)
{
  struct dqn_watcher_handles *handles = watcher->handles;
  if (!handles) return;
  dqn_watcher_set_timeout(watcher, 0);
  handles->poll.data = handles->timer.data = handles;
  uv_close((uv_handle_t *)&handles->poll, on_poll_closed);
  watcher->handles = NULL;
}

void dqn_watcher_close(struct dqn_watcher *watcher)
{
  dqn_watcher_detach(watcher);
  dqn_close_socket(&watcher->fd);
}

/* ---- the thread ---- */

/* Accepts one connection per loop iteration, so that a flood of them cannot
 * starve the others. Without a free descriptor, connections stay in the
 * backlog. */
static void accept_connection(void *data)
{
  struct dqn_loop_thread *thread = data;
  struct dqn_watcher *listener = &thread->listener;
  int fd = accept4(listener->fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
  bool has_failed = fd < 0 && errno != EAGAIN;
  dqn_watcher_set_events(listener, has_failed ? 0 : UV_READABLE);
  if (has_failed) dqn_watcher_set_timeout(listener, ACCEPT_RETRY_MS);
  if (fd >= 0) thread->on_accept(thread->data, fd);
}

static void on_wakeup(uv_async_t *async)
{
  struct dqn_loop_thread *thread = async->loop->data;
  thread->on_wakeup(thread->data);
}

/* Closes all handles, which makes uv_run return. */
static void on_stop(uv_async_t *async)
{
  struct dqn_loop_thread *thread = async->loop->data;
  thread->on_stop(thread->data);
  dqn_watcher_detach(&thread->listener);
  uv_close((uv_handle_t *)&thread->wakeup, NULL);
  uv_close((uv_handle_t *)&thread->stop, NULL);
}

static void *run(void *data)
{
  struct dqn_loop_thread *thread = data;
  thread->user = pthread_self();
  uv_run(&thread->loop, UV_RUN_DEFAULT);
  return NULL;
}

static void close_loop(struct dqn_loop_thread *thread)
{
  int status = uv_loop_close(&thread->loop);
  DQN_ASSERT(status == 0);
}

/* Returns 0 if this many descriptors can be opened, or an errno. If they run
 * out in uv_loop_init, it aborts the process (the first loop) or leaks one
 * (1.44). */
static int probe_descriptors(int count)
{
  int fd = eventfd(0, EFD_CLOEXEC);
  if (fd < 0) return errno;
  int error = count > 1 ? probe_descriptors(count - 1) : 0;
  dqn_close(&fd);
  return error;
}

int dqn_loop_thread_start(struct dqn_loop_thread *thread, int listener)
{
  int error = probe_descriptors(LOOP_DESCRIPTORS);
  if (error || (error = -uv_loop_init(&thread->loop))) return error;
  thread->loop.data = thread;
  thread->user = pthread_self();
  /* These cannot fail: they share the eventfd that the loop already has. */
  uv_async_init(&thread->loop, &thread->wakeup, on_wakeup);
  uv_async_init(&thread->loop, &thread->stop, on_stop);
  thread->listener = (struct dqn_watcher){.fd = listener,
                                          .on_ready = accept_connection,
                                          .on_timeout = accept_connection,
                                          .data = thread};
  if (listener >= 0)
    error = dqn_watcher_attach(&thread->listener, thread, UV_READABLE);
  if (!error) error = dqn_start_thread(&thread->id, run, thread);
  if (!error) return 0;
  on_stop(&thread->stop);
  run(thread); /* only finishes closing the handles */
  close_loop(thread);
  return error;
}

void dqn_loop_thread_stop(struct dqn_loop_thread *thread)
{
  uv_async_send(&thread->stop);
  pthread_join(thread->id, NULL);
  close_loop(thread);
}
