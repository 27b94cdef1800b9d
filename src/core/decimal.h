/* Makes formatted numbers independent of the program's locale. */
#ifndef DQC_DECIMAL_H
#define DQC_DECIMAL_H

#include <stdio.h>
#include <string.h>

typedef char dqc_decimal_text[48];

/* Replaces the decimal separator in the output of %f or %g by a point. The
 * separator may have several bytes. Returns `text`. */
static inline const char *dqc_use_decimal_point(char *text)
{
  static const char digits[] = "0123456789";
  char *separator = text + strspn(text, "-0123456789");
  char *fraction = separator + strcspn(separator, digits);
  if (*fraction && *separator != 'e') {
    *separator = '.';
    memmove(separator + 1, fraction, strlen(fraction) + 1);
  }
  return text;
}

/* Returns `text`, which becomes the number with that many decimal places. */
static inline const char *dqc_format_decimal(dqc_decimal_text text, int places,
                                             double number)
{
  snprintf(text, sizeof(dqc_decimal_text), "%.*f", places, number);
  return dqc_use_decimal_point(text);
}

#endif
