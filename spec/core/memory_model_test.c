/* Examples of the estimates of memory. All sizes are in MB, rounded down. */
#include "node/os/memory_model.h"
#include "support/check.h"

#define MB INT64_C(1000000)

static void limits_follow_the_memory(void)
{
  /* clang-format off */
  static const struct {
    int memory,  quota,  small,  large,  value, rewrite, batch;
  } rows[] = {
      {     64,      4,      2,      3,      6,      6,     16},
      {    140,      8,      2,      5,      6,      6,     16},
      {    220,     35,      2,     14,     10,      6,     16},
      {    256,     48,      2,     19,     13,      6,     16},
      {    512,    125,      4,     46,     34,     11,     41},
      {   1100,    301,      8,    108,     83,     27,    100},
      {   2000,    571,     13,    203,    158,     51,    190},
      {   4000,   1171,     25,    415,    325,    105,    390},
      {   8000,   2371,     49,    839,    658,    214,    790},
  };
  /* clang-format on */
  for (unsigned i = 0; i < sizeof rows / sizeof *rows; i++) {
    int64_t memory = rows[i].memory * MB, quota = dqn_quota_for(memory);
    uint64_t spare = dqn_spare_memory(memory, (uint64_t)quota);
    CHECK_EQ(quota / MB, rows[i].quota);
    CHECK_EQ(dqn_small_reserve(quota) / MB, rows[i].small);
    CHECK_EQ(dqn_large_reserve(quota) / MB, rows[i].large);
    CHECK_EQ(dqn_max_value(memory) / MB, rows[i].value);
    CHECK_EQ(dqn_max_rewrite(memory, quota) / MB, rows[i].rewrite);
    CHECK_EQ(dqn_max_batch(spare) / MB, rows[i].batch);
  }
}

/* The commit and the VACUUM write 40 MB. The commit has added 10 MB of the data. */
static void limits_follow_the_use(void)
{
  /* clang-format off */
  static const struct {
    int memory, data, log, entry, checkpointed, copies;
    int free, burst, changes, heap, commit, vacuum;
  } rows[] = {
      {  220,    0,    0,    0,    0,    0,  190,   19,   61,   95,  200,  280},
      {  220,   35,   30,    5,   35,    0,   80,    8,   14,   62,  275,  355},
      {  220,   90,   30,    5,   90,    0,  -30,    3,   13,   45,  346,  410},
      { 1100,    0,    0,    0,    0,    0, 1070,  107,  475,  535,  200,  280},
      { 1100,  300,  120,   20,  300,    0,  310,   31,  113,  457,  888,  888},
      { 1100,  300,  120,   20,  300,    1,  310,   31,  113,  232,  960, 1040},
      { 1100,  100,  120,   20,  300,    0,  510,   51,  271,  457,  686,  740},
  };
  /* clang-format on */
  for (unsigned i = 0; i < sizeof rows / sizeof *rows; i++) {
    struct dqn_memory_use use = {rows[i].memory * MB,       rows[i].data * MB,
                                 rows[i].log * MB,          rows[i].entry * MB,
                                 rows[i].checkpointed * MB, rows[i].copies};
    int64_t growth = use.data ? 10 * MB : 0;
    CHECK_EQ(dqn_free_memory(use) / MB, rows[i].free);
    CHECK_EQ(dqn_max_burst(dqn_free_memory(use)) / MB, rows[i].burst);
    CHECK_EQ(dqn_max_changes(use) / MB, rows[i].changes);
    CHECK_EQ(dqn_max_heap(use) / MB, rows[i].heap);
    CHECK_EQ(dqn_memory_for_commit(use, 40 * MB, growth) / MB, rows[i].commit);
    CHECK_EQ(dqn_memory_for_vacuum(use, 40 * MB) / MB, rows[i].vacuum);
  }
}

static void files_fit_or_need_more(void)
{
  CHECK_EQ(dqn_memory_to_load(1100 * MB, 450 * MB, 150 * MB), 0);
  CHECK_EQ(dqn_memory_to_load(1100 * MB, 480 * MB, 0) / MB, 1725);
  CHECK_EQ(dqn_memory_to_load(1100 * MB, 300 * MB, 600 * MB) / MB, 3125);
}

int main(void)
{
  TEST(limits_follow_the_memory());
  TEST(limits_follow_the_use());
  TEST(files_fit_or_need_more());
  return check_done();
}
