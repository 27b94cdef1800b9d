/* Test cases and their checks. A test program ends with `return
 * check_done();`, which prints the line `N passed, N failed`. */
#ifndef CHECK_H
#define CHECK_H

#include "core/buf.h"

/* Runs a call as one test case, which fails if any of its checks does. All
 * checks outside of such calls count as one more. */
#define TEST(call) (check_begin(), (void)(call), check_end(#call))

#define CHECK(condition)                                                      \
  check_that((condition) ? 1 : 0, #condition, __FILE__, __LINE__)

/* Integers of any size, printed as signed numbers. */
#define CHECK_EQ(actual, expected)                                            \
  check_equal((long long)(actual), (long long)(expected), #actual, __FILE__,  \
              __LINE__)

/* C strings; NULL differs from every string. */
#define CHECK_TEXT(actual, expected)                                          \
  check_text((actual), (expected), #actual, __FILE__, __LINE__)

/* struct dqc_bytes */
#define CHECK_BYTES(actual, expected)                                         \
  check_bytes((actual), (expected), #actual, __FILE__, __LINE__)

void check_begin(void);
void check_end(const char *name);
void check_that(int ok, const char *what, const char *file, int line);
void check_equal(long long actual, long long expected, const char *what,
                 const char *file, int line);
void check_text(const char *actual, const char *expected, const char *what,
                const char *file, int line);
void check_bytes(struct dqc_bytes actual, struct dqc_bytes expected,
                 const char *what, const char *file, int line);

/* Names the subject of the checks that follow, for the message of a
 * failure. The string must stay valid; NULL for no subject. */
void check_about(const char *subject);

/* Reports the current test case as skipped, unless one of its checks fails.
 * The caller must return from it. */
void check_skip(const char *reason);

/* Multiplies a default size by SCALE (spec/support/scale.lua); at least 1. */
size_t check_scaled(size_t size);

/* Ends the program without counts, because the test cannot continue. */
void check_fatal(const char *reason);

/* Prints the counts and returns the exit status of the program. */
int check_done(void);

#endif
