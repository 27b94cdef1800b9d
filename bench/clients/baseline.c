/* c WORKLOAD ADDRESS SECONDS COUNT: the workloads with as little work as the
 * protocol allows. Requests are encoded once per batch, and rows are not
 * decoded. run.lua describes the arguments and the output. */
#define _DEFAULT_SOURCE
#include <err.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "wire.h"

#define KEYS 10000
#define CONNECTIONS 8

#define SELECT_BY_KEY "SELECT id, name, score FROM point WHERE id = ?"
#define SELECT_STAR "SELECT * FROM point WHERE id = ?"
#define SELECT_ROWS                                                           \
  "SELECT id, name, score, size, data, note FROM wide LIMIT ?"
#define INSERT "INSERT INTO sink (n, m) VALUES (?, ?)"

/* Only the workload `pool` uses more than the first connection. */
static struct wire wires[CONNECTIONS];
static struct request request;

static int64_t next_key(void)
{
  static int64_t key;
  return key = key % KEYS + 1;
}

static void select_1(long count)
{
  encode_sql(&request, QUERY_SQL, "SELECT 1", 0);
  while (count--) wire_call(wires, &request);
}

static void look_up(const char *sql, long count)
{
  encode_sql(&request, QUERY_SQL, sql, 1);
  while (count--) {
    set_param(&request, 0, next_key());
    wire_call(wires, &request);
  }
}

static void select_by_key(long count)
{
  look_up(SELECT_BY_KEY, count);
}

static void select_star(long count)
{
  look_up(SELECT_STAR, count);
}

static void large_result(long count)
{
  encode_sql(&request, QUERY_SQL, SELECT_ROWS, 1);
  set_param(&request, 0, count);
  wire_call(wires, &request);
}

static void select_100_rows(long count)
{
  while (count--) large_result(100);
}

static void send_inserts(long count)
{
  for (long i = 0; i < count; i++) {
    set_param(&request, 0, i);
    set_param(&request, 1, i * 3);
    wire_call(wires, &request);
  }
}

static void insert(long count)
{
  encode_sql(&request, EXEC_SQL, INSERT, 2);
  send_inserts(count);
}

static void transaction(long count)
{
  encode_prepared(&request, EXEC, wire_prepare(wires, INSERT), 2);
  wire_call_sql(wires, EXEC_SQL, "BEGIN IMMEDIATE");
  send_inserts(count);
  wire_call_sql(wires, EXEC_SQL, "COMMIT");
}

static void import(long count)
{
  char sql[96];
  wire_call_sql(wires, EXEC_SQL, "BEGIN IMMEDIATE");
  for (long i = 0; i < count; i++) {
    snprintf(sql, sizeof sql, "INSERT INTO sink (n, m) VALUES (%ld, %ld)", i,
             i * 3);
    wire_call_sql(wires, EXEC_SQL, sql);
  }
  wire_call_sql(wires, EXEC_SQL, "COMMIT");
}

/* Keeps one request in flight on every connection. */
static void pool(long count)
{
  struct pollfd polls[CONNECTIONS];
  struct request requests[CONNECTIONS];
  long unsent = count;
  for (int i = 0; i < CONNECTIONS; i++) {
    polls[i] = (struct pollfd){wires[i].fd, POLLIN, 0};
    uint32_t id = wire_prepare(&wires[i], SELECT_BY_KEY);
    encode_prepared(&requests[i], QUERY, id, 1);
    set_param(&requests[i], 0, next_key());
    if (unsent-- > 0) wire_send(&wires[i], &requests[i]);
  }
  while (count > 0) {
    poll(polls, CONNECTIONS, -1);
    for (int i = 0; i < CONNECTIONS; i++) {
      if (!polls[i].revents) continue;
      wire_read_response(&wires[i]);
      count--;
      set_param(&requests[i], 0, next_key());
      if (unsent-- > 0) wire_send(&wires[i], &requests[i]);
    }
  }
}

/* `run` performs one batch of `count` operations. The baseline for
 * executemany is a client that waits for each response. */
static const struct workload {
  const char *name;
  void (*run)(long count);
} workloads[] = {
    {"select_1", select_1},
    {"select_by_key", select_by_key},
    {"select_star", select_star},
    {"select_100_rows", select_100_rows},
    {"large_result", large_result},
    {"insert", insert},
    {"transaction", transaction},
    {"executemany", transaction},
    {"import", import},
    {"pool", pool},
    {NULL, NULL},
};

static double now(void)
{
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (double)time.tv_sec + (double)time.tv_nsec * 1e-9;
}

/* Returns the operations per second. */
static double run_for(double seconds, const struct workload *w, long count)
{
  double start = now(), operations = 0;
  do {
    w->run(count);
    operations += (double)count;
  } while (now() - start < seconds);
  return operations / (now() - start);
}

int main(int argc, char **argv)
{
  const struct workload *w = workloads;
  if (argc != 5) errx(2, "usage: c WORKLOAD ADDRESS SECONDS COUNT");
  while (w->name && strcmp(w->name, argv[1]) != 0) w++;
  if (!w->name) errx(2, "no such workload: %s", argv[1]);
  for (int i = 0; i < (w->run == pool ? CONNECTIONS : 1); i++)
    wire_open(&wires[i], argv[2]);
  run_for(atof(argv[3]) / 5, w, atol(argv[4]));
  printf("%f\n", run_for(atof(argv[3]), w, atol(argv[4])));
  return 0;
}
