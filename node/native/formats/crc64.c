#include "formats/crc64.h"

#ifdef __x86_64__
#include <wmmintrin.h>
#endif

#define CRC64_POLYNOMIAL 0x95AC9329AC4BC9B5 /* reflected */

/* Slicing-by-8: crc64_tables[n][byte] is the CRC of a byte that is followed by n zeros. */
static uint64_t crc64_tables[8][256];

void
crc64_init(void)
{
    for (int byte = 0; byte < 256; byte++) {
        uint64_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (crc & 1 ? CRC64_POLYNOMIAL : 0);
        crc64_tables[0][byte] = crc;
    }
    for (int zeros = 1; zeros < 8; zeros++)
        for (int byte = 0; byte < 256; byte++) {
            uint64_t crc = crc64_tables[zeros - 1][byte];
            crc64_tables[zeros][byte] = crc >> 8 ^ crc64_tables[0][crc & 255];
        }
}

static uint64_t
crc64_update_by_table(uint64_t crc, const unsigned char *data, size_t size)
{
    assert(crc64_tables[0][1] != 0);
    const unsigned char *at = data, *end = data + size;
    for (; end - at >= 8; at += 8) {
        uint32_t low = crc ^ (at[0] | at[1] << 8 | at[2] << 16 | (uint32_t)at[3] << 24);
        uint32_t high = crc >> 32 ^ (at[4] | at[5] << 8 | at[6] << 16 | (uint32_t)at[7] << 24);
        crc = crc64_tables[7][low & 255] ^ crc64_tables[6][low >> 8 & 255]
              ^ crc64_tables[5][low >> 16 & 255] ^ crc64_tables[4][low >> 24]
              ^ crc64_tables[3][high & 255] ^ crc64_tables[2][high >> 8 & 255]
              ^ crc64_tables[1][high >> 16 & 255] ^ crc64_tables[0][high >> 24];
    }
    for (; at < end; at++)
        crc = crc >> 8 ^ crc64_tables[0][(crc ^ *at) & 255];
    return crc;
}

#ifdef __x86_64__

#define CRC64_BLOCK_BYTES 16
/* Powers of x modulo the polynomial, reflected. A product of reflected numbers gains a factor x. */
#define CRC64_X_127 0x381D0015C96F4444
#define CRC64_X_191 0xD9D7BE7D505DA32C

/* Fold the data into one block with the same checksum: carry-less multiplication moves both halves
   of a block 128 bits forward, where they are added to the next block. */
__attribute__((target("pclmul"))) static uint64_t
crc64_update_by_folding(uint64_t crc, const unsigned char *data, size_t size)
{
    assert(size >= CRC64_BLOCK_BYTES);
    const __m128i factors = _mm_set_epi64x(CRC64_X_127, CRC64_X_191);
    __m128i sum = _mm_loadu_si128((const void *)data) ^ _mm_set_epi64x(0, crc);
    size_t at = CRC64_BLOCK_BYTES;
    for (; size - at >= CRC64_BLOCK_BYTES; at += CRC64_BLOCK_BYTES)
        sum = _mm_loadu_si128((const void *)(data + at)) ^ _mm_clmulepi64_si128(sum, factors, 0x00)
              ^ _mm_clmulepi64_si128(sum, factors, 0x11);
    unsigned char block[CRC64_BLOCK_BYTES];
    _mm_storeu_si128((void *)block, sum);
    crc = crc64_update_by_table(0, block, sizeof block);
    return crc64_update_by_table(crc, data + at, size - at);
}

#endif

uint64_t
crc64_update(uint64_t crc, const unsigned char *data, size_t size)
{
#ifdef __x86_64__
    if (size >= 2 * CRC64_BLOCK_BYTES && __builtin_cpu_supports("pclmul"))
        return crc64_update_by_folding(crc, data, size);
#endif
    return crc64_update_by_table(crc, data, size);
}
