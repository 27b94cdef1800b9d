/* A periodic thread (ticker.h). One other thread starts and stops it. */
#define _DEFAULT_SOURCE

#include "node/os/ticker.h"

#include "node/os/thread.h"

static void release(struct dqn_ticker *ticker)
{
  uv_cond_destroy(&ticker->stopped);
  uv_mutex_destroy(&ticker->lock);
  ticker->is_started = false;
}

int dqn_ticker_start(struct dqn_ticker *ticker, void *(*run)(void *),
                     void *data)
{
  *ticker = (struct dqn_ticker){.is_started = true};
  uv_mutex_init(&ticker->lock);
  uv_cond_init(&ticker->stopped);
  int error = dqn_start_thread(&ticker->thread, run, data);
  if (error) release(ticker);
  return error;
}

bool dqn_ticker_wait(struct dqn_ticker *ticker, unsigned ms)
{
  uv_mutex_lock(&ticker->lock);
  if (!ticker->is_stopped)
    uv_cond_timedwait(&ticker->stopped, &ticker->lock, ms * UINT64_C(1000000));
  bool is_stopped = ticker->is_stopped;
  uv_mutex_unlock(&ticker->lock);
  return !is_stopped;
}

void dqn_ticker_stop(struct dqn_ticker *ticker)
{
  if (!ticker->is_started) return;
  uv_mutex_lock(&ticker->lock);
  ticker->is_stopped = true;
  uv_cond_signal(&ticker->stopped);
  uv_mutex_unlock(&ticker->lock);
  pthread_join(ticker->thread, NULL);
  release(ticker);
}
