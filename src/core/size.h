/* Formats sizes for the log and for the command's output. */
#ifndef DQC_SIZE_H
#define DQC_SIZE_H

#include "core/decimal.h"

typedef char dqc_size_text[32];

/* Returns `text`, which becomes "512 bytes", "8.2 kB", "30.1 MB" or "2147 MB".
 * There is no larger unit, since the limits are documented in MB. */
static inline const char *dqc_format_size(dqc_size_text text, double bytes)
{
  static const char *const units[] = {"bytes", "kB", "MB"};
  int unit = 0;
  for (; unit < 2 && bytes >= 999.5; unit++) bytes /= 1000;
  dqc_decimal_text number;
  snprintf(text, sizeof(dqc_size_text), "%.24s %s",
           dqc_format_decimal(number, unit > 0 && bytes < 99.95, bytes),
           units[unit]);
  return text;
}

#endif
