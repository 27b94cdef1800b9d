/* The part of libmicrohttpd's ABI that http.c uses, so that the node builds
 * without that library. Enums are passed as unsigned. spec/core/abi_test.c
 * compares this file with the library's header. The handlers run in the
 * library's thread. */
#ifndef DQN_MICROHTTPD_H
#define DQN_MICROHTTPD_H

#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#define LIBRARY "libmicrohttpd.so.12"

enum { USE_INTERNAL_POLLING_THREAD = 8, USE_ITC = 1024, USE_AUTO = 65536 };
enum {
  OPTION_END = 0,
  OPTION_CONNECTION_MEMORY_LIMIT = 1,
  OPTION_CONNECTION_LIMIT = 2,
  OPTION_CONNECTION_TIMEOUT = 3,
  OPTION_LISTEN_SOCKET = 12,
  OPTION_NOTIFY_CONNECTION = 27
};
enum { CONNECTION_NOTIFY_STARTED = 0, CONNECTION_INFO_CONNECTION_FD = 6 };
enum { RESPMEM_MUST_COPY = 2 };

struct MHD_Connection;
struct MHD_Daemon;
struct MHD_Response;
union MHD_ConnectionInfo; /* For CONNECTION_FD, it holds an int. */

typedef unsigned accept_policy(void *data, const struct sockaddr *address,
                               socklen_t size);
typedef unsigned request_handler(void *data, struct MHD_Connection *connection,
                                 const char *path, const char *method,
                                 const char *version, const char *upload,
                                 size_t *upload_size, void **request_data);
typedef void connection_handler(void *data, struct MHD_Connection *connection,
                                void **slot, unsigned event);

struct library {
  struct MHD_Daemon *(*start_daemon)(unsigned flags, uint16_t port,
                                     accept_policy *policy, void *policy_data,
                                     request_handler *handler, void *data,
                                     ...);
  void (*stop_daemon)(struct MHD_Daemon *daemon);
  const union MHD_ConnectionInfo *(*get_connection_info)(
      struct MHD_Connection *connection, unsigned type, ...);
  struct MHD_Response *(*create_response_from_buffer)(size_t size, void *body,
                                                      unsigned mode);
  unsigned (*add_response_header)(struct MHD_Response *response,
                                  const char *name, const char *value);
  unsigned (*queue_response)(struct MHD_Connection *connection,
                             unsigned status, struct MHD_Response *response);
  void (*destroy_response)(struct MHD_Response *response);
};

#endif
