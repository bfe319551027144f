/* The inner loop of GEOSEARCH. types/zset/geohash.py documents it and has the fallback.

   A score is a geohash of 52 bits: the even bits are the latitude, and the odd bits the longitude.
   The arithmetic follows geohash.py step by step, so that the results are equal to the last digit.
   For the same reason, setup.py turns off fused multiply-add. */

#ifndef SENTRIO_TYPES_GEOHASH_H
#define SENTRIO_TYPES_GEOHASH_H

#include "base/platform.h"

/* find_near(packed_scores, members, longitude, latitude, radius, found, plain) */
PyObject *geohash_find_near(PyObject *module, PyObject *const *args, Py_ssize_t nargs);

#endif
