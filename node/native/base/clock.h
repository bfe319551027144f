/* The monotonic clock. */

#ifndef SENTRIO_BASE_CLOCK_H
#define SENTRIO_BASE_CLOCK_H

#include "base/platform.h"

#include <time.h>

/* Return the time in nanoseconds. Compare it only with other results of this function: on macOS,
   Python's time.monotonic_ns() reads another clock. */
static inline long long
clock_monotonic_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

#endif
