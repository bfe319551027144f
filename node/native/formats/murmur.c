#include "formats/murmur.h"

#include "base/number.h"

uint32_t
murmur_hash32(const unsigned char *data, size_t size, uint32_t seed)
{
    const uint32_t factor = 0x5bd1e995;
    uint32_t hash = seed ^ (uint32_t)size;
    for (; size >= 4; data += 4, size -= 4) {
        uint32_t word = (uint32_t)number_read_uint(data, 4, 0) * factor;
        word ^= word >> 24;
        hash = hash * factor ^ word * factor;
    }
    if (size > 0)
        hash = (hash ^ (uint32_t)number_read_uint(data, size, 0)) * factor;
    hash = (hash ^ hash >> 13) * factor;
    return hash ^ hash >> 15;
}

uint64_t
murmur_hash64(const unsigned char *data, size_t size, uint64_t seed)
{
    const uint64_t factor = 0xc6a4a7935bd1e995;
    uint64_t hash = seed ^ (uint64_t)size * factor;
    for (; size >= 8; data += 8, size -= 8) {
        uint64_t word = number_read_uint(data, 8, 0) * factor;
        word ^= word >> 47;
        hash = (hash ^ word * factor) * factor;
    }
    if (size > 0)
        hash = (hash ^ number_read_uint(data, size, 0)) * factor;
    hash = (hash ^ hash >> 47) * factor;
    return hash ^ hash >> 47;
}
