/* Conversions between numbers and their decimal or binary forms. */

#ifndef SENTRIO_BASE_NUMBER_H
#define SENTRIO_BASE_NUMBER_H

#include "base/platform.h"

#define NUMBER_MAX_INT_BYTES 20    /* the longest int64_t in decimal, with its sign */
#define NUMBER_MAX_DOUBLE_BYTES 32 /* the longest output of number_format_double() */

/* An item with the number by which it is sorted. */
typedef struct {
    int64_t number;
    const void *item;
} NumberedItem;

/* Parse an int64_t in canonical form: no plus sign, leading zeros or "-0". Return 0, without an
   exception, for any other string. */
int number_parse_int(const unsigned char *text, size_t size, int64_t *number);

/* Write an integer in decimal, and return the end of the output. */
unsigned char *number_write_int(unsigned char *to, int64_t number);

/* Parse a plain decimal of up to 15 digits, such as "-1.5", exactly. Return 0, without an
   exception, for any other string. */
int number_parse_decimal(const unsigned char *text, size_t size, double *found);

/* Return whether a double is printed as an integer. If so, store the integer in `*number`. */
int number_is_integer(double value, int64_t *number);

/* Write a double as Redis writes a score: as an integer, or else with "%.17g". Return the size of
   the output. */
size_t number_format_double(unsigned char *to, double value);

/* Sort items by ascending number. */
void number_sort(NumberedItem *items, size_t count);

/* Read an unsigned integer of `size` bytes. Only its low 64 bits are kept. */
static inline uint64_t
number_read_uint(const unsigned char *from, size_t size, int big_endian)
{
    uint64_t bits = 0;
    for (size_t i = 0; i < size; i++)
        bits = bits << 8 | from[big_endian ? i : size - 1 - i];
    return bits;
}

/* Write an unsigned integer as `size` bytes, truncated or padded with zeros. Return the end of the
   output. */
static inline unsigned char *
number_write_uint(unsigned char *to, uint64_t bits, size_t size, int big_endian)
{
    for (size_t i = 0; i < size; i++, bits >>= 8)
        to[big_endian ? size - 1 - i : i] = bits;
    return to + size;
}

/* Read a signed little-endian integer of 1 to 8 bytes. */
static inline int64_t
number_read_le(const unsigned char *from, int bytes)
{
    assert(bytes >= 1 && bytes <= 8);
    uint64_t number = from[bytes - 1] & 0x80 ? -1 : 0;
    while (bytes--)
        number = number << 8 | from[bytes];
    return number;
}

/* Write a signed little-endian integer of 1 to 8 bytes, and return the end of the output. */
static inline unsigned char *
number_write_le(unsigned char *to, int64_t number, int bytes)
{
    assert(bytes >= 1 && bytes <= 8);
    return number_write_uint(to, number, bytes, 0);
}

#endif
