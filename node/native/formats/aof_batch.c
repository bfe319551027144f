#include "formats/aof_batch.h"

#define AOF_BATCH_POLYNOMIAL 0xEDB88320 /* reflected, as in zlib */
#define AOF_BATCH_TAG "#CRC:"
#define AOF_BATCH_TAG_BYTES 5
#define AOF_BATCH_CRC_DIGITS 8
#define AOF_BATCH_MAX_LENGTH_DIGITS 3 /* zlib is faster for longer batches */
#define AOF_BATCH_MAX_HEADER_BYTES 23

/* Slicing-by-4: aof_batch_tables[n][byte] is the CRC of a byte that is followed by n zeros. */
static uint32_t aof_batch_tables[4][256];

void
aof_batch_init(void)
{
    for (int byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (crc & 1 ? AOF_BATCH_POLYNOMIAL : 0);
        aof_batch_tables[0][byte] = crc;
    }
    for (int zeros = 1; zeros < 4; zeros++)
        for (int byte = 0; byte < 256; byte++) {
            uint32_t crc = aof_batch_tables[zeros - 1][byte];
            aof_batch_tables[zeros][byte] = crc >> 8 ^ aof_batch_tables[0][crc & 255];
        }
}

static uint32_t
aof_batch_crc(const unsigned char *at, const unsigned char *end)
{
    assert(aof_batch_tables[0][1] != 0);
    uint32_t crc = UINT32_MAX;
    for (; end - at >= 4; at += 4) {
        crc ^= at[0] | at[1] << 8 | at[2] << 16 | (uint32_t)at[3] << 24;
        crc = aof_batch_tables[3][crc & 255] ^ aof_batch_tables[2][crc >> 8 & 255]
              ^ aof_batch_tables[1][crc >> 16 & 255] ^ aof_batch_tables[0][crc >> 24];
    }
    for (; at < end; at++)
        crc = crc >> 8 ^ aof_batch_tables[0][(crc ^ *at) & 255];
    return ~crc;
}

Py_ssize_t
aof_batch_check(const unsigned char *data, Py_ssize_t at, Py_ssize_t end, Py_ssize_t *start)
{
    assert(at >= 0 && at <= end);
    if (end - at < AOF_BATCH_MAX_HEADER_BYTES
        || memcmp(data + at, AOF_BATCH_TAG, AOF_BATCH_TAG_BYTES))
        return 0;
    const unsigned char *number = data + at + AOF_BATCH_TAG_BYTES;
    Py_ssize_t digits = 0, length = 0;
    for (; digits < AOF_BATCH_MAX_LENGTH_DIGITS && (unsigned)(number[digits] - '0') <= 9; digits++)
        length = length * 10 + number[digits] - '0';
    if (!digits || number[0] == '0' || number[digits] != ':'
        || memcmp(number, number + digits + 1, digits + 1))
        return 0;
    const unsigned char *written = number + 2 * (digits + 1);
    const unsigned char *batch = written + AOF_BATCH_CRC_DIGITS + 2;
    if (batch[-2] != '\r' || batch[-1] != '\n' || length > data + end - batch)
        return 0;
    uint32_t crc = aof_batch_crc(batch, batch + length);
    for (int i = AOF_BATCH_CRC_DIGITS - 1; i >= 0; i--, crc >>= 4)
        if (written[i] != "0123456789abcdef"[crc & 15])
            return 0;
    *start = batch - data;
    return *start + length;
}
