/* The lengths and strings of RDB files. rdb/format.py describes the whole format.

       length   | 00xxxxxx |   | 01xxxxxx | xxxxxxxx |   | 0x80 | 4 bytes, big-endian |

       string   | length | bytes |
                | 0xC0, 0xC1 or 0xC2 | little-endian integer of 1, 2 or 4 bytes |
                | 0xC3 | compressed length | length | LZF data |

   Writers return the end of their output. Readers return the end of what they have read, or NULL,
   without an exception, if the input is incomplete, damaged or too large for them. */

#ifndef SENTRIO_FORMATS_RDB_H
#define SENTRIO_FORMATS_RDB_H

#include "base/platform.h"

#include "base/slice.h"

#define RDB_MAX_STRING_BYTES 1024 /* the longest string that rdb_read_string() accepts */

enum {
    RDB_TYPE_STRING = 0,
    RDB_TYPE_SET = 2,
    RDB_TYPE_SET_INTSET = 11,
    RDB_TYPE_HASH_LISTPACK = 16,
    RDB_TYPE_ZSET_LISTPACK = 17,
    RDB_TYPE_LIST_QUICKLIST_2 = 18,
    RDB_TYPE_SET_LISTPACK = 20,
    RDB_OPCODE_IDLE = 248,
    RDB_OPCODE_EXPIRETIME_MS = 252,
};

/* Write a length of up to 32 bits. */
unsigned char *rdb_write_length(unsigned char *to, size_t size);

/* Write a string of up to LZF_MAX_INPUT_BYTES in its shortest form. */
unsigned char *rdb_write_string(unsigned char *to, const unsigned char *text, size_t size,
                                int may_compress);

/* Read a length of up to 32 bits. */
const unsigned char *rdb_read_length(const unsigned char *at, const unsigned char *end,
                                     size_t *size);

/* Read a string. The result points into the input, or into `buffer`, which must have space for
   RDB_MAX_STRING_BYTES. */
const unsigned char *rdb_read_string(const unsigned char *at, const unsigned char *end,
                                     unsigned char *buffer, Slice *string);

#endif
