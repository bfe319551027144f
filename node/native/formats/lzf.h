/* LZF compression of short strings, as in RDB files. rdb/lzf.py handles strings of any size.

   The compressed data is a sequence of:

       | 000LLLLL | bytes ... |             L + 1 literal bytes
       | LLLddddd | dddddddd |              a copy of L + 2 bytes from d + 1 bytes back
       | 111ddddd | LLLLLLLL | dddddddd |   the same for L + 9 bytes */

#ifndef SENTRIO_FORMATS_LZF_H
#define SENTRIO_FORMATS_LZF_H

#include "base/platform.h"

#define LZF_MAX_INPUT_BYTES 4096 /* the longest input that lzf_compress() accepts */

/* Compress `size` bytes. `to` must have space for `size` bytes plus an eighth. Return the
   compressed size, or 0 if compression saves too little. */
size_t lzf_compress(const unsigned char *from, size_t size, unsigned char *to);

/* Decompress the bytes from `from` to `end`. Return the size of the output, or 0 if the input is
   damaged or the output would exceed `capacity`. */
size_t lzf_decompress(const unsigned char *from, const unsigned char *end, unsigned char *to,
                      size_t capacity);

#endif
