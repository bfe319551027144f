/* The checksum of RDB files, CRC-64/Jones. rdb/crc64.py has the Python fallback. */

#ifndef SENTRIO_FORMATS_CRC64_H
#define SENTRIO_FORMATS_CRC64_H

#include "base/platform.h"

/* Compute the lookup tables. Call this before crc64_update(). */
void crc64_init(void);

/* Update the checksum `crc` with `size` more bytes, and return the new checksum. */
uint64_t crc64_update(uint64_t crc, const unsigned char *data, size_t size);

#endif
