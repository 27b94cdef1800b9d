/* The golden frames of spec/vectors; the format is in its README.md. */
#ifndef VECTORS_H
#define VECTORS_H

#include <stdbool.h>

#include "core/message.h"

enum vector_key {
  VECTOR_NAME,
  VECTOR_ORIGIN,
  VECTOR_DIRECTION,
  VECTOR_AFTER,
  VECTOR_HEX,
  VECTOR_TEXT,
  VECTOR_REENCODE,
  VECTOR_SERVERS,
  VECTOR_ERROR,
  VECTOR_BY,
  VECTOR_WHY,
  VECTOR_KEYS
};

struct vector {
  char *values[VECTOR_KEYS]; /* NULL if the block has no such line */
  uint8_t *bytes; /* from the line `hex`; the memory has just this size */
  size_t len;
};

struct vectors {
  struct vector *list;
  size_t count;
};

/* Reads a file, or ends the program. */
void vectors_load(struct vectors *vectors, const char *path);
void vectors_free(struct vectors *vectors);

/* Returns the vector with this name, or ends the program. */
const struct vector *vectors_find(const struct vectors *vectors,
                                  const char *name);

struct dqc_bytes vector_bytes(const struct vector *vector);
enum dqc_direction vector_direction(const struct vector *vector);

/* Does the line have this value? */
bool vector_is(const struct vector *vector, enum vector_key key,
               const char *value);

/* True if the name begins with the prefix. */
bool vector_is_kind(const struct vector *vector, const char *prefix);

/* Decodes hex digits, ignoring white space. The caller frees the result. */
uint8_t *hex_decode(const char *digits, size_t *len);

#endif
