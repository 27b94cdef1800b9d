/* The events that a node logs once a day, with a simulated clock. */
#define _GNU_SOURCE

#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "node/os/log.h"
#include "node/os/thread.h"
#include "support/check.h"

#define DAY_MS (24 * 3600 * 1000)

static int64_t now;
static int sockets[2];
static char line[DQN_EVENT_SIZE];

int64_t dqn_now(void)
{
  return now;
}

int64_t dqn_wall_clock(void)
{
  return 0;
}

static bool receive(void)
{
  memset(line, 0, sizeof line);
  return recv(sockets[1], line, sizeof line - 1, MSG_DONTWAIT) > 0;
}

/* Returns true if the log has received anything. */
static bool warn(int client)
{
  char name[16];
  snprintf(name, sizeof name, "%d", client);
  dqn_log_daily(DQN_WARNING("certificates", .certificate = name), "soon");
  return receive();
}

static void each_name_has_its_own_day(void)
{
  CHECK(warn(1) && !warn(1));
  now += DAY_MS - 1;
  CHECK(!warn(1) && warn(10));
  now++;
  CHECK(!warn(10) && warn(1) && !warn(1));
}

static void too_many_names_cause_no_repetition(void)
{
  now += DAY_MS;
  CHECK(warn(0));
  now++;
  for (int i = 1; i < DQN_DAILY_NAMES; i++)
    CHECK(warn(i) && !strstr(line, "too many"));
  CHECK(warn(-1) && strstr(line, "too many"));
  for (int i = 0; i < 2 * DQN_DAILY_NAMES; i++) CHECK(!warn(i));
  now += DAY_MS - 1;
  CHECK(!warn(-1) && warn(-2) && !warn(-3));
}

static void a_dropped_event_does_not_count(void)
{
  now += DAY_MS;
  while (send(sockets[0], "x", 1, MSG_DONTWAIT) > 0) continue;
  warn(1);
  while (receive()) continue;
  CHECK(warn(1));
}

int main(void)
{
  if (socketpair(AF_UNIX, SOCK_STREAM, 0, sockets)) return 1;
  dqn_log_open(sockets[0], "");
  TEST(each_name_has_its_own_day());
  TEST(too_many_names_cause_no_repetition());
  TEST(a_dropped_event_does_not_count());
  return check_done();
}
