/* The client declares the leading members of some structures of libuv and luv.
 * These declarations must agree with the libraries' own headers. */
#define _GNU_SOURCE

#include "lua/os/luv.h"

#include <luv/lhandle.h>
#include <luv/lreq.h>
#include <stddef.h>

#include "support/check.h"

/* luv's headers declare static functions that only luv defines. */
#pragma GCC diagnostic ignored "-Wunused-function"

#define CHECK_MEMBER(ours, member, theirs, original)                          \
  CHECK(offsetof(struct ours, member) == offsetof(theirs, original) &&        \
        sizeof((struct ours *)0)->member == sizeof((theirs *)0)->original)

static void libuv_structures_agree(void)
{
  CHECK_MEMBER(dql_uv_loop, active_requests, uv_loop_t, active_reqs.count);
  CHECK_MEMBER(dql_uv_handle, data, uv_handle_t, data);
  CHECK_MEMBER(dql_uv_handle, loop, uv_handle_t, loop);
  CHECK_MEMBER(dql_uv_handle, type, uv_handle_t, type);
  CHECK_MEMBER(dql_uv_handle, close_cb, uv_handle_t, close_cb);
  CHECK_MEMBER(dql_uv_handle, flags, uv_handle_t, flags);
  CHECK_MEMBER(dql_uv_poll, callback, uv_poll_t, poll_cb);
  CHECK_EQ(0, offsetof(uv_req_t, data));
  CHECK_EQ(DQL_UV_POLL, UV_POLL);
  CHECK_EQ(DQL_UV_TIMER, UV_TIMER);
}

/* The flags are in no public header. */
static void libuv_flags_agree(void)
{
  const unsigned both = DQL_UV_CLOSING | DQL_UV_CLOSED;
  uv_loop_t loop;
  uv_timer_t timer;
  CHECK_EQ(0, uv_loop_init(&loop));
  uv_timer_init(&loop, &timer);
  CHECK_EQ(0, timer.flags & both);
  uv_close((uv_handle_t *)&timer, NULL);
  CHECK_EQ(DQL_UV_CLOSING, timer.flags & both);
  uv_run(&loop, UV_RUN_DEFAULT);
  CHECK_EQ(both, timer.flags & both);
  CHECK_EQ(0, uv_loop_close(&loop));
}

static void luv_structures_agree(void)
{
  CHECK_MEMBER(dql_luv_context, loop, luv_ctx_t, loop);
  CHECK_MEMBER(dql_luv_context, L, luv_ctx_t, L);
  CHECK_MEMBER(dql_luv_context, pcall, luv_ctx_t, cb_pcall);
  CHECK_MEMBER(dql_luv_handle, context, luv_handle_t, ctx);
  CHECK_MEMBER(dql_luv_request, callback_ref, luv_req_t, callback_ref);
  CHECK(__builtin_types_compatible_p(dql_luv_pcall *, luv_CFpcall));
}

int main(void)
{
  TEST(libuv_structures_agree());
  TEST(libuv_flags_agree());
  TEST(luv_structures_agree());
  return check_done();
}
