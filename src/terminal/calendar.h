/* The command's calendar. */
#ifndef DQL_CALENDAR_H
#define DQL_CALENDAR_H

#include <stdint.h>

/* Returns the days since 1970 of a Gregorian date from the year -399 on. Month
 * 13 is January of the next year, and a day may lie outside its month. */
[[nodiscard]] static inline int64_t dql_day_number(int year, int month,
                                                   int day)
{
  /* The years begin in March, so that a leap day is the last of its year, and
   * are counted from -400, so that each division rounds down. */
  constexpr int DAYS_BEFORE_1970 = 865'565;
  int64_t years = (int64_t)year + 400 - (month < 3);
  int64_t months = ((int64_t)month + 9) % 12;
  int64_t leap_days = years / 4 - years / 100 + years / 400;
  int64_t day_of_year = (153 * months + 2) / 5 + day - 1;
  return 365 * years + leap_days + day_of_year - DAYS_BEFORE_1970;
}

#endif
