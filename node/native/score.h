/* The members of a packed sorted set (score_block.h), one after the other, in order:

       size of the member, size of the score: a byte each
       the score: an integer with its lowest byte first, or a double if its size is FRACTION
       the member */

enum { FRACTION = 9 };

#define MOST_WHOLE 4611686018427387904.0 /* 2**62: larger numbers are not printed as integers */

/* A member somewhere in memory. */
typedef struct {
    double score;
    const unsigned char *text;
    size_t size;
} Scored;

/* Return whether a score is printed as an integer, and set it. */
static int
is_whole(double score, int64_t *number)
{
    *number = score >= -MOST_WHOLE && score <= MOST_WHOLE ? (int64_t)score : 0;
    return (double)*number == score && (*number || !signbit(score));
}

/* Read an entry. Return where it ends, or NULL if it is damaged. */
static const unsigned char *
read_scored(const unsigned char *from, const unsigned char *end, Scored *found)
{
    if (end - from < 2 || from[1] > FRACTION)
        return NULL;
    int is_fraction = from[1] == FRACTION;
    size_t size = is_fraction ? sizeof(double) : from[1];
    found->size = from[0];
    from += 2;
    if ((size_t)(end - from) < size + found->size)
        return NULL;
    if (is_fraction) {
        memcpy(&found->score, from, size);
    } else {
        uint64_t number = size && from[size - 1] & 0x80 ? -1 : 0;
        for (size_t at = size; at--;)
            number = number << 8 | from[at];
        found->score = (double)(int64_t)number;
    }
    found->text = from + size;
    return found->text + found->size;
}

/* Write a score and its size. */
static unsigned char *
write_score(unsigned char *to, double score)
{
    unsigned char *size = to++;
    int64_t number;
    if (!is_whole(score, &number)) {
        *size = FRACTION;
        memcpy(to, &score, sizeof score);
        return to + sizeof score;
    }
    for (; number != (int8_t)number; number >>= 8)
        *to++ = number;
    if (score != 0)
        *to++ = number;
    *size = to - size - 1;
    return to;
}

/* Return the order of two members: a number below, equal to, or above 0. */
static int
compare_scored(const void *one, const void *other)
{
    const Scored *first = one, *second = other;
    if (first->score != second->score)
        return first->score < second->score ? -1 : 1;
    size_t size = first->size < second->size ? first->size : second->size;
    int order = memcmp(first->text, second->text, size);
    return order ? order : (first->size > second->size) - (first->size < second->size);
}

#define MOST_DIGITS \
    15 /* of a number that is exact as a double, and so is the power of ten beside it */

/* Read a plain decimal of up to MOST_DIGITS digits. Return 0 for any other text (number.py). */
static inline int
parse_decimal(const unsigned char *text, size_t size, double *found)
{
    static const double powers[MOST_DIGITS + 1] = {1,   1e1, 1e2,  1e3,  1e4,  1e5,  1e6,  1e7,
                                                   1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15};
    const unsigned char *at = text, *end = text + size, *point = NULL;
    int64_t number = 0;
    if (size > MOST_DIGITS + 2)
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
    if (digits < 1 || digits > MOST_DIGITS)
        return 0;
    *found = point == NULL ? number : number / powers[end - point - 1];
    if (*text == '-')
        *found = -*found;
    return 1;
}

#define LONGEST_SCORE 32
#define MOST_EIGHTHS 1e9 /* Up to this, "%.17g" prints all digits of a multiple of 1/8. */

/* Write a score in C's "%.17g" format. Return its size. */
static inline size_t
print_score(unsigned char *to, double score)
{
    static const char *fractions[] = {"", ".125", ".25", ".375", ".5", ".625", ".75", ".875"};
    unsigned char *begin = to;
    int64_t number;
    if (is_whole(score, &number))
        return write_integer(to, number) - to;
    if (fabs(score) > MOST_EIGHTHS || !is_whole(fabs(score) * 8, &number))
        return snprintf((char *)to, LONGEST_SCORE, "%.17g", score);
    if (score < 0)
        *to++ = '-';
    to = write_integer(to, number >> 3);
    const char *fraction = fractions[number & 7];
    memcpy(to, fraction, strlen(fraction));
    return to + strlen(fraction) - begin;
}
