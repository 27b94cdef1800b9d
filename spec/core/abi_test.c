/* The node declares the part of libmicrohttpd that it looks up at run time.
 * These declarations must agree with the library's own header. */
#define _GNU_SOURCE

#include <dlfcn.h>
#include <microhttpd.h>

#include "node/lua/microhttpd.h"
#include "support/check.h"

#define CHECK_TYPE(ours, theirs)                                              \
  CHECK(__builtin_types_compatible_p(__typeof__(ours), __typeof__(theirs)))
#define CHECK_MHD_CONSTANT(name) CHECK_EQ(name, MHD_##name)

static void microhttpd_constants_agree(void)
{
  CHECK_MHD_CONSTANT(USE_INTERNAL_POLLING_THREAD);
  CHECK_MHD_CONSTANT(USE_ITC);
  CHECK_MHD_CONSTANT(USE_AUTO);
  CHECK_MHD_CONSTANT(OPTION_END);
  CHECK_MHD_CONSTANT(OPTION_CONNECTION_MEMORY_LIMIT);
  CHECK_MHD_CONSTANT(OPTION_CONNECTION_LIMIT);
  CHECK_MHD_CONSTANT(OPTION_CONNECTION_TIMEOUT);
  CHECK_MHD_CONSTANT(OPTION_LISTEN_SOCKET);
  CHECK_MHD_CONSTANT(OPTION_NOTIFY_CONNECTION);
  CHECK_MHD_CONSTANT(CONNECTION_NOTIFY_STARTED);
  CHECK_MHD_CONSTANT(CONNECTION_INFO_CONNECTION_FD);
  CHECK_MHD_CONSTANT(RESPMEM_MUST_COPY);
  CHECK_EQ(0, MHD_NO);
  CHECK_EQ(1, MHD_YES);
}

static void microhttpd_types_agree(void)
{
  struct library mhd;
  union MHD_ConnectionInfo info;
  CHECK_TYPE(mhd.start_daemon, &MHD_start_daemon);
  CHECK_TYPE(mhd.stop_daemon, &MHD_stop_daemon);
  CHECK_TYPE(mhd.get_connection_info, &MHD_get_connection_info);
  CHECK_TYPE(mhd.create_response_from_buffer,
             &MHD_create_response_from_buffer);
  CHECK_TYPE(mhd.add_response_header, &MHD_add_response_header);
  CHECK_TYPE(mhd.queue_response, &MHD_queue_response);
  CHECK_TYPE(mhd.destroy_response, &MHD_destroy_response);
  CHECK_TYPE(connection_handler *, MHD_NotifyConnectionCallback);
  CHECK_TYPE(int, info.connect_fd);
}

static void microhttpd_soname_is_that_of_the_header(void)
{
  CHECK(MHD_get_version()); /* keeps the library linked */
  CHECK(dlopen(LIBRARY, RTLD_NOW | RTLD_NOLOAD));
}

int main(void)
{
  TEST(microhttpd_constants_agree());
  TEST(microhttpd_types_agree());
  TEST(microhttpd_soname_is_that_of_the_header());
  return check_done();
}
