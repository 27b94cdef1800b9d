/* Preloaded into a process, this makes libdqlite report version 1.19.0, or the
 * number in REPORTED_VERSION. */
#include <stdlib.h>

int dqlite_version_number(void);

int dqlite_version_number(void)
{
  const char *number = getenv("REPORTED_VERSION");
  return number ? atoi(number) : 11900;
}
