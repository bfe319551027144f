/* Writing RESP arrays of bulk strings:

       *<count>\r\n   then, for each string,   $<size>\r\n<bytes>\r\n

   The caller provides enough space. Each writer returns the end of its output. */

#ifndef SENTRIO_FORMATS_RESP_H
#define SENTRIO_FORMATS_RESP_H

#include "base/platform.h"

/* resp_write_short_bulk() and resp_write_padded_bulk() copy this many bytes even for a shorter
   string, because that takes only two instructions. So they may overwrite up to this many bytes
   after their output. */
#define RESP_PADDING_BYTES 16

/* Return the size of a header line with this count or size. */
static inline Py_ssize_t
resp_header_size(size_t number)
{
    Py_ssize_t size = 4;
    for (; number > 9; number /= 10)
        size++;
    return size;
}

/* Write a header line. `type` is '*' or '$'. */
static inline unsigned char *
resp_write_header(unsigned char *to, char type, size_t number)
{
    unsigned char *end = to + resp_header_size(number);
    *to = type;
    for (unsigned char *digit = end - 3; digit > to; digit--, number /= 10)
        *digit = '0' + number % 10;
    memcpy(end - 2, "\r\n", 2);
    return end;
}

/* Write a bulk string. */
static inline unsigned char *
resp_write_bulk(unsigned char *to, const void *data, size_t size)
{
    to = resp_write_header(to, '$', size);
    memcpy(to, data, size);
    memcpy(to + size, "\r\n", 2);
    return to + size + 2;
}

/* Write a bulk string of at most RESP_PADDING_BYTES. This always copies RESP_PADDING_BYTES bytes,
   so that many must be readable at `data`, and writable after the output. */
static inline unsigned char *
resp_write_short_bulk(unsigned char *to, const unsigned char *data, size_t size)
{
    assert(size <= RESP_PADDING_BYTES);
    if (size < 10) {
        memcpy(to, "$0\r\n", 4);
        to[1] += size;
        to += 4;
    } else {
        memcpy(to, "$10\r\n", 5);
        to[2] += size - 10;
        to += 5;
    }
    memcpy(to, data, RESP_PADDING_BYTES);
    memcpy(to + size, "\r\n", 2);
    return to + size + 2;
}

/* Write a bulk string of any size. This may overwrite up to RESP_PADDING_BYTES after the output.
   `readable` is the number of bytes that can safely be read at `data`. */
static inline unsigned char *
resp_write_padded_bulk(unsigned char *to, const unsigned char *data, size_t size, size_t readable)
{
    assert(readable >= size);
    if (size <= RESP_PADDING_BYTES && readable >= RESP_PADDING_BYTES)
        return resp_write_short_bulk(to, data, size);
    if (size < 10 || size >= 100)
        return resp_write_bulk(to, data, size);
    memcpy(to, "$00\r\n", 5);
    to[1] += size / 10;
    to[2] += size % 10;
    memcpy(to + 5, data, size);
    memcpy(to + 5 + size, "\r\n", 2);
    return to + size + 7;
}

#endif
