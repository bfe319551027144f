/* Arrays of strings, as RESP has them. */

/* Write the beginning of an element, which is a character and a number. */
static char *
write_resp_head(char *to, char kind, size_t number)
{
    char digits[20], *digit = digits + sizeof digits;
    do
        *--digit = '0' + number % 10;
    while (number /= 10);
    *to++ = kind;
    while (digit < digits + sizeof digits)
        *to++ = *digit++;
    *to++ = '\r';
    *to++ = '\n';
    return to;
}

#define BULK_SPARE 16 /* bytes behind a reply that may be overwritten */

/* Write a string of up to BULK_SPARE bytes, where so many may be read: most strings are short, and
   copying a fixed size takes two instructions. */
static inline char *
write_short_bulk(char *to, const unsigned char *text, size_t size)
{
    if (size < 10) {
        memcpy(to, "$0\r\n", 4);
        to[1] += size;
        to += 4;
    } else {
        memcpy(to, "$10\r\n", 5);
        to[2] += size - 10;
        to += 5;
    }
    memcpy(to, text, BULK_SPARE);
    memcpy(to + size, "\r\n", 2);
    return to + size + 2;
}

/* Write a string. The memory from which it comes may be read up to `end`. */
static inline char *
write_bulk(char *to, const unsigned char *text, size_t size, const unsigned char *end)
{
    if (size <= BULK_SPARE && end - text >= BULK_SPARE)
        return write_short_bulk(to, text, size);
    if (size >= 10 && size < 100) {
        memcpy(to, "$00\r\n", 5);
        to[1] += size / 10;
        to[2] += size % 10;
        to += 5;
    } else {
        to = write_resp_head(to, '$', size);
    }
    memcpy(to, text, size);
    to += size;
    memcpy(to, "\r\n", 2);
    return to + 2;
}
