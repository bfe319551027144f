/* Version 2 of MurmurHash, by Austin Appleby, which is in the public domain. Redis's HyperLogLogs,
   filters and sketches depend on its exact results. Input is read as little-endian words. */

#ifndef SENTRIO_FORMATS_MURMUR_H
#define SENTRIO_FORMATS_MURMUR_H

#include "base/platform.h"

/* Return MurmurHash2 of `size` bytes. */
uint32_t murmur_hash32(const unsigned char *data, size_t size, uint32_t seed);

/* Return MurmurHash64A of `size` bytes. */
uint64_t murmur_hash64(const unsigned char *data, size_t size, uint64_t seed);

#endif
