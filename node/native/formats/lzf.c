#include "formats/lzf.h"

#define LZF_MIN_SAVED_BYTES 4
#define LZF_MAX_LITERAL_BYTES 32
#define LZF_MAX_MATCH_BYTES 264
#define LZF_HASH_BITS 12

/* Write the bytes from `from` to `end` as literals, and return the end of the output. */
static unsigned char *
lzf_write_literals(unsigned char *to, const unsigned char *from, const unsigned char *end)
{
    while (from < end) {
        size_t size = Py_MIN(end - from, LZF_MAX_LITERAL_BYTES);
        *to++ = size - 1;
        memcpy(to, from, size);
        to += size;
        from += size;
    }
    return to;
}

size_t
lzf_compress(const unsigned char *from, size_t size, unsigned char *to)
{
    assert(size <= LZF_MAX_INPUT_BYTES);
    /* The last position of each three-byte sequence, by hash. Positions keep counting from one call
       to the next, and this call's input starts at `origin`. So stale positions are recognized, and
       the table need not be cleared for each call. */
    static uint32_t positions[1 << LZF_HASH_BITS], origin = 1;
    if (origin > UINT32_MAX - 2 * LZF_MAX_INPUT_BYTES) {
        memset(positions, 0, sizeof positions);
        origin = 1;
    }
    const unsigned char *end = from + size, *at = from, *literal = from;
    unsigned char *next = to;
    while (at + 2 < end) {
        uint32_t bytes = at[0] << 16 | at[1] << 8 | at[2];
        uint32_t *position = &positions[bytes * 2654435761u >> (32 - LZF_HASH_BITS)];
        uint32_t earlier = *position;
        *position = origin + (at - from);
        const unsigned char *back = from + (earlier - origin);
        if (earlier < origin || memcmp(back, at, 3)) {
            at++;
            continue;
        }
        size_t length = 3, distance = at - back - 1;
        while (at + length < end && length < LZF_MAX_MATCH_BYTES && back[length] == at[length])
            length++;
        next = lzf_write_literals(next, literal, at);
        at += length;
        literal = at;
        length -= 2;
        *next++ = (length < 7 ? length : 7) << 5 | distance >> 8;
        if (length >= 7)
            *next++ = length - 7;
        *next++ = distance;
    }
    origin += size;
    next = lzf_write_literals(next, literal, end);
    return next - to + LZF_MIN_SAVED_BYTES <= (ptrdiff_t)size ? next - to : 0;
}

size_t
lzf_decompress(const unsigned char *from, const unsigned char *end, unsigned char *to,
               size_t capacity)
{
    assert(from <= end);
    size_t size = 0;
    while (from < end) {
        size_t length = *from >> 5, distance = (*from & 31) << 8;
        if (!length) {
            length = *from++ + 1;
            if (length > (size_t)(end - from) || size + length > capacity)
                return 0;
            memcpy(to + size, from, length);
            from += length;
            size += length;
            continue;
        }
        from++;
        if (length == 7 && from < end)
            length += *from++;
        if (from == end)
            return 0;
        distance += *from++ + 1;
        length += 2;
        if (distance > size || size + length > capacity)
            return 0;
        if (length <= distance) {
            memcpy(to + size, to + size - distance, length);
            size += length;
            continue;
        }
        for (; length; length--, size++) /* The source overlaps the bytes that are being written. */
            to[size] = to[size - distance];
    }
    return size;
}
