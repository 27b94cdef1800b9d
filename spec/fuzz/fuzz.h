/* Shared by the fuzz targets. Each target is a file NAME_fuzz.c with the
 * function that libFuzzer calls. The function returns if everything that must
 * hold does hold for the input; otherwise it ends the program. */
#ifndef FUZZ_H
#define FUZZ_H

#include <stdbool.h>

#include "core/buf.h"
#include "support/text.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Prints the condition that does not hold and aborts, even with NDEBUG. */
#define HOLDS(condition)                                                      \
  fuzz_holds((condition) ? 1 : 0, #condition, __FILE__, __LINE__)

void fuzz_holds(int ok, const char *what, const char *file, int line);

/* Removes and returns the first byte of the input; 0 if it is empty. */
uint8_t fuzz_byte(struct dqc_bytes *input);

/* Copies the bytes to a heap block of exactly their size, so that ASan
 * notices every read beyond the end. */
struct dqc_bytes fuzz_copy(struct dqc_bytes bytes);
void fuzz_drop(struct dqc_bytes copy);

bool fuzz_same(struct dqc_bytes one, struct dqc_bytes other);
bool fuzz_same_text(const struct text *one, const struct text *other);

/* Does the part lie within the whole? */
bool fuzz_within(struct dqc_bytes part, struct dqc_bytes whole);

#endif
