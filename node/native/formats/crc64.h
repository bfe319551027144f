/* The checksum of RDB files, CRC-64/Jones. rdb/crc64.py has the fallback. */

#ifndef SENTRIO_FORMATS_CRC64_H
#define SENTRIO_FORMATS_CRC64_H

#include "base/platform.h"

/* Compute the lookup tables. Call this before crc64_update(). */
void crc64_init(void);

/* Return the checksum that results from `crc` after `size` more bytes. */
uint64_t crc64_update(uint64_t crc, const unsigned char *data, size_t size);

#endif
