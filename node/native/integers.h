/* Texts of integers. */

#include <stdint.h>
#include <stdlib.h>

typedef struct {
    int64_t number;
    const unsigned char *entry; /* which has the text */
} Numbered;

/* Return whether a text is how an integer is written, and set it. */
static inline int
parse_integer(const unsigned char *text, size_t size, int64_t *number)
{
    int is_negative = size > 1 && text[0] == '-';
    const unsigned char *at = text + is_negative, *end = text + size;
    if (!size || size > 20 || *at > '9' || *at < '0' || (*at == '0' && size > 1))
        return 0;
    uint64_t found = 0;
    for (; at < end; at++) {
        unsigned digit = *at - '0';
        if (digit > 9 || found > (UINT64_MAX - digit) / 10)
            return 0;
        found = found * 10 + digit;
    }
    if (found > (uint64_t)INT64_MAX + is_negative)
        return 0;
    *number = is_negative ? -(int64_t)(found - 1) - 1 : (int64_t)found;
    return 1;
}

/* Write an integer in digits. Return the place behind it. */
static inline unsigned char *
write_integer(unsigned char *to, int64_t number)
{
    unsigned char digits[20], *digit = digits + sizeof digits;
    uint64_t rest = number < 0 ? -(uint64_t)number : (uint64_t)number;
    do
        *--digit = '0' + rest % 10;
    while (rest /= 10);
    if (number < 0)
        *to++ = '-';
    while (digit < digits + sizeof digits)
        *to++ = *digit++;
    return to;
}

static inline int
compare_numbers(const void *one, const void *other)
{
    int64_t a = ((const Numbered *)one)->number, b = ((const Numbered *)other)->number;
    return (a > b) - (a < b);
}
