#include "formats/rdb.h"

#include "base/number.h"
#include "formats/lzf.h"

#define RDB_MIN_COMPRESSED_BYTES 21 /* Redis never compresses shorter strings. */

unsigned char *
rdb_write_length(unsigned char *to, size_t size)
{
    assert(size <= UINT32_MAX);
    if (size < 1 << 6) {
        *to++ = size;
    } else if (size < 1 << 14) {
        *to++ = 0x40 | size >> 8;
        *to++ = size;
    } else {
        *to++ = 0x80;
        to = number_write_uint(to, size, 4, 1);
    }
    return to;
}

unsigned char *
rdb_write_string(unsigned char *to, const unsigned char *text, size_t size, int may_compress)
{
    assert(size <= LZF_MAX_INPUT_BYTES);
    int64_t number;
    if (size <= 11 && number_parse_int(text, size, &number) && number == (int32_t)number) {
        int kind = number == (int8_t)number ? 0 : number == (int16_t)number ? 1 : 2;
        *to++ = 0xC0 | kind;
        return number_write_le(to, number, 1 << kind);
    }
    if (may_compress && size >= RDB_MIN_COMPRESSED_BYTES) {
        unsigned char compressed[LZF_MAX_INPUT_BYTES * 9 / 8];
        size_t compressed_size = lzf_compress(text, size, compressed);
        if (compressed_size) {
            *to++ = 0xC3;
            to = rdb_write_length(rdb_write_length(to, compressed_size), size);
            memcpy(to, compressed, compressed_size);
            return to + compressed_size;
        }
    }
    to = rdb_write_length(to, size);
    memcpy(to, text, size);
    return to + size;
}

const unsigned char *
rdb_read_length(const unsigned char *at, const unsigned char *end, size_t *size)
{
    assert(at <= end);
    int bytes = at == end || *at < 64 ? 1 : *at < 128 ? 2 : 5;
    if (end - at < bytes || *at > 128)
        return NULL;
    if (bytes < 5)
        *size = bytes == 1 ? *at : (*at & 63) << 8 | at[1];
    else
        *size = number_read_uint(at + 1, 4, 1);
    return at + bytes;
}

const unsigned char *
rdb_read_string(const unsigned char *at, const unsigned char *end, unsigned char *buffer,
                Slice *string)
{
    assert(at <= end);
    if (end - at < 2)
        return NULL;
    if (*at < 128) {
        at = rdb_read_length(at, end, &string->size);
        if (at == NULL || string->size > RDB_MAX_STRING_BYTES || string->size > (size_t)(end - at))
            return NULL;
        string->data = at;
        return at + string->size;
    }
    string->data = buffer;
    int kind = *at++ - 0xC0;
    if (kind >= 0 && kind < 3) {
        int bytes = 1 << kind;
        if (end - at < bytes)
            return NULL;
        string->size = number_write_int(buffer, number_read_le(at, bytes)) - buffer;
        return at + bytes;
    }
    size_t compressed;
    if (kind != 3 || (at = rdb_read_length(at, end, &compressed)) == NULL
        || (at = rdb_read_length(at, end, &string->size)) == NULL || compressed > (size_t)(end - at)
        || !string->size
        || lzf_decompress(at, at + compressed, buffer, RDB_MAX_STRING_BYTES) != string->size)
        return NULL;
    return at + compressed;
}
