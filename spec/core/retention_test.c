/* When snapshots are due, and how much of the log is kept */
#include <stdbool.h>

#include "node/os/memory_model.h"
#include "node/storage/retention.h"
#include "support/check.h"

#define MIB (UINT64_C(1) << 20)
#define SPANS 100
#define AMPLE UINT64_MAX /* spare memory */

static struct dqn_log_span spans[SPANS];

/* Appends segments of 8 MiB with so many entries each. */
static void append(struct dqn_log_summary *log, size_t count, uint64_t entries)
{
  log->spans = spans;
  for (; count > 0; count--, log->n++) {
    uint64_t first = log->n > 0 ? spans[log->n - 1].last + 1 : 1;
    spans[log->n] = (struct dqn_log_span){first, first + entries - 1, 8 * MIB};
  }
}

static bool is_near(unsigned actual, unsigned expected)
{
  return actual + expected / 20 + 1 >= expected &&
         actual <= expected + expected / 20 + 1;
}

static void empty_directory_expects_small_entries(void)
{
  struct dqn_log_summary log = {0};
  struct dqn_retention plan = dqn_plan_retention(&log, AMPLE);
  CHECK(is_near(plan.threshold, 4000));
  CHECK(is_near(plan.trailing, 8000));
}

static void interval_grows_with_the_data(void)
{
  struct dqn_log_summary log = {.snapshot_index = 5, .data_bytes = 1024 * MIB};
  struct dqn_retention plan = dqn_plan_retention(&log, AMPLE);
  CHECK(is_near(plan.threshold, 85000));
  CHECK(plan.trailing > plan.threshold);
}

static void interval_shrinks_with_the_spare_memory(void)
{
  CHECK_EQ(dqn_snapshot_interval(960 * MIB, 1920 * MIB), 320 * MIB);
  CHECK_EQ(dqn_snapshot_interval(960 * MIB, 480 * MIB), 80 * MIB);
  CHECK_EQ(dqn_snapshot_interval(960 * MIB, 0), 60 * MIB);
  CHECK_EQ(dqn_snapshot_interval(100 * MIB, 0), 16 * MIB);
}

static void trailing_shrinks_to_an_interval_and_a_segment(void)
{
  struct dqn_log_summary log = {0};
  CHECK(is_near(dqn_plan_retention(&log, 174 * MIB).trailing, 7200));
  CHECK(is_near(dqn_plan_retention(&log, 0).trailing, 6500));
}

static void large_entries_count_by_their_size(void)
{
  struct dqn_log_summary log = {.snapshot_index = 64, .data_bytes = MIB};
  append(&log, 11, 8);
  struct dqn_retention plan = dqn_plan_retention(&log, AMPLE);
  CHECK(is_near(plan.threshold, 16));
  CHECK_EQ(plan.new_bytes / MIB, 24);
  CHECK(is_near(plan.trailing, 32));
}

/* Small writes have followed an import while its last snapshot was written. */
static void trailing_is_counted_from_the_snapshot(void)
{
  struct dqn_log_summary log = {.snapshot_index = 40, .data_bytes = MIB};
  append(&log, 10, 4);
  append(&log, 3, 2000);
  CHECK(is_near(dqn_plan_retention(&log, AMPLE).trailing, 16));
  log.snapshot_index = 7040;
  CHECK(is_near(dqn_plan_retention(&log, AMPLE).trailing, 7004));
}

static void files_reach_back_to_the_previous_snapshot(void)
{
  struct dqn_log_summary log = {.snapshot_index = 80, .data_bytes = MIB};
  append(&log, 10, 8);
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).obsolete_index, 0);
  log.previous_index = 10;
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).obsolete_index, 10);
  log.previous_index = 70;
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).obsolete_index,
           80 - dqn_plan_retention(&log, AMPLE).trailing);
}

static void counts_stay_in_range(void)
{
  struct dqn_log_span huge = {1, 1, 2000 * MIB};
  struct dqn_log_summary log = {.spans = &huge, .n = 1};
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).threshold, 1);
  log.snapshot_index = 1;
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).trailing, 4);
  log.data_bytes = UINT64_MAX;
  CHECK(dqn_plan_retention(&log, AMPLE).trailing <= INT32_MAX);
  CHECK(dqn_plan_retention(&log, AMPLE).threshold <= INT32_MAX);
}

static void an_entry_that_cannot_be_sent_is_left_to_a_snapshot(void)
{
  const struct dqn_log_span three[] = {
      {1, 100, 1 << 20}, {101, 101, 600 << 20}, {102, 110, 1 << 20}};
  struct dqn_log_summary log = {.snapshot_index = 90,
                                .data_bytes = UINT64_C(4) << 30,
                                .spans = three,
                                .n = 3};
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).threshold, 10);
  log.snapshot_index = 110;
  CHECK_EQ(dqn_plan_retention(&log, AMPLE).trailing, 9);
}

int main(void)
{
  TEST(empty_directory_expects_small_entries());
  TEST(interval_grows_with_the_data());
  TEST(interval_shrinks_with_the_spare_memory());
  TEST(trailing_shrinks_to_an_interval_and_a_segment());
  TEST(large_entries_count_by_their_size());
  TEST(trailing_is_counted_from_the_snapshot());
  TEST(files_reach_back_to_the_previous_snapshot());
  TEST(counts_stay_in_range());
  TEST(an_entry_that_cannot_be_sent_is_left_to_a_snapshot());
  return check_done();
}
