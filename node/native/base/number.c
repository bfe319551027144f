#include "base/number.h"

#define NUMBER_MAX_INTEGER 0x1p62 /* Larger doubles are not printed as integers. */
/* An integer with up to this many digits is exact as a double, and so is 10 to this power. */
#define NUMBER_MAX_EXACT_DIGITS 15
/* Up to this magnitude, "%.17g" prints a multiple of 1/8 without rounding. */
#define NUMBER_MAX_EIGHTHS 1e9

FORCE_INLINE int
number_parse_int(const unsigned char *text, size_t size, int64_t *number)
{
    int is_negative = size > 1 && text[0] == '-';
    const unsigned char *at = text + is_negative, *end = text + size;
    if (!size || size > NUMBER_MAX_INT_BYTES || *at > '9' || *at < '0' || (*at == '0' && size > 1))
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

unsigned char *
number_write_int(unsigned char *to, int64_t number)
{
    unsigned char digits[NUMBER_MAX_INT_BYTES], *digit = digits + sizeof digits;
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

int
number_parse_decimal(const unsigned char *text, size_t size, double *found)
{
    static const double powers[NUMBER_MAX_EXACT_DIGITS + 1] = {
        1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15};
    const unsigned char *at = text, *end = text + size, *point = NULL;
    int64_t number = 0;
    if (size > NUMBER_MAX_EXACT_DIGITS + 2)
        return 0;
    if (size && *at == '-')
        at++;
    Py_ssize_t digits = end - at;
    for (; at < end; at++) {
        if (*at >= '0' && *at <= '9')
            number = number * 10 + *at - '0';
        else if (*at == '.' && point == NULL)
            point = at;
        else
            return 0;
    }
    digits -= point != NULL;
    if (digits < 1 || digits > NUMBER_MAX_EXACT_DIGITS)
        return 0;
    *found = point == NULL ? number : number / powers[end - point - 1];
    if (*text == '-')
        *found = -*found;
    return 1;
}

int
number_is_integer(double value, int64_t *number)
{
    *number = value >= -NUMBER_MAX_INTEGER && value <= NUMBER_MAX_INTEGER ? (int64_t)value : 0;
    return (double)*number == value && (*number || !signbit(value));
}

size_t
number_format_double(unsigned char *to, double value)
{
    static const char *fractions[] = {"", ".125", ".25", ".375", ".5", ".625", ".75", ".875"};
    unsigned char *begin = to;
    int64_t number;
    if (number_is_integer(value, &number))
        return number_write_int(to, number) - to;
    if (fabs(value) > NUMBER_MAX_EIGHTHS || !number_is_integer(fabs(value) * 8, &number))
        return snprintf((char *)to, NUMBER_MAX_DOUBLE_BYTES, "%.17g", value);
    if (value < 0)
        *to++ = '-';
    to = number_write_int(to, number >> 3);
    const char *fraction = fractions[number & 7];
    memcpy(to, fraction, strlen(fraction));
    return to + strlen(fraction) - begin;
}

/* Shellsort. For the few hundred items of an intset, qsort() is slower, because it spends most of
   its time calling the comparison function. */
void
number_sort(NumberedItem *items, size_t count)
{
    for (size_t gap = count; gap > 1;) {
        gap = gap < 10 ? 1 : gap * 3 / 10 | 1;
        for (size_t from = gap, to; from < count; from++) {
            NumberedItem item = items[from];
            for (to = from; to >= gap && items[to - gap].number > item.number; to -= gap)
                items[to] = items[to - gap];
            items[to] = item;
        }
    }
}
