#include "support/check.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct checks {
  unsigned long good, bad;
  const char *reason_to_skip;
};

static struct checks in_case, outside, *current = &outside;
static unsigned long passed, failed; /* test cases */
static const char *about;

static void complain(const char *what, const char *file, int line)
{
  current->bad++;
  printf("FAIL %s:%d: %s", file, line, what);
  if (about) printf(" (%s)", about);
}

void check_begin(void)
{
  in_case = (struct checks){0, 0, NULL};
  current = &in_case;
}

void check_end(const char *name)
{
  if (in_case.bad > 0) {
    failed++;
  } else if (in_case.reason_to_skip) {
    printf("SKIP %s: %s\n", name, in_case.reason_to_skip);
  } else if (in_case.good > 0) {
    passed++;
  } else {
    printf("FAIL %s has no check\n", name);
    failed++;
  }
  current = &outside;
}

void check_skip(const char *reason)
{
  in_case.reason_to_skip = reason;
}

void check_that(int ok, const char *what, const char *file, int line)
{
  if (ok) {
    current->good++;
    return;
  }
  complain(what, file, line);
  printf("\n");
}

void check_equal(long long actual, long long expected, const char *what,
                 const char *file, int line)
{
  if (actual == expected) {
    current->good++;
    return;
  }
  complain(what, file, line);
  printf(" is %lld, not %lld\n", actual, expected);
}

void check_text(const char *actual, const char *expected, const char *what,
                const char *file, int line)
{
  if (actual && expected && strcmp(actual, expected) == 0) {
    current->good++;
    return;
  }
  complain(what, file, line);
  printf("\n  is  %s\n  not %s\n", actual ? actual : "NULL",
         expected ? expected : "NULL");
}

static void print_hex(const char *label, struct dqc_bytes bytes)
{
  printf("  %s", label);
  for (size_t i = 0; i < bytes.len; i++) {
    printf("%s%02x", i % 8 == 0 ? " " : "", bytes.ptr[i]);
  }
  printf("\n");
}

void check_bytes(struct dqc_bytes actual, struct dqc_bytes expected,
                 const char *what, const char *file, int line)
{
  if (actual.len == expected.len &&
      (actual.len == 0 || memcmp(actual.ptr, expected.ptr, actual.len) == 0)) {
    current->good++;
    return;
  }
  complain(what, file, line);
  printf("\n");
  print_hex("is ", actual);
  print_hex("not", expected);
}

void check_about(const char *subject)
{
  about = subject;
}

size_t check_scaled(size_t size)
{
  const char *factor = getenv("SCALE");
  double scaled = (double)size * (factor ? atof(factor) : 1);
  return scaled < 1 ? 1 : (size_t)scaled;
}

void check_fatal(const char *reason)
{
  printf("%s%s%s: %s\n", about ? about : "", about ? ": " : "",
         "the test cannot go on", reason);
  exit(2);
}

int check_done(void)
{
  if (outside.bad > 0) {
    failed++;
  } else if (outside.good > 0) {
    passed++;
  }
  printf("%lu passed, %lu failed\n", passed, failed);
  return failed ? 1 : 0;
}
