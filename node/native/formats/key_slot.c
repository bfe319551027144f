#include "formats/key_slot.h"

#define KEY_SLOT_POLYNOMIAL 0x1021

/* Slicing-by-4: key_slot_tables[n][byte] is the CRC of a byte that is followed by n zeros. */
static uint16_t key_slot_tables[4][256];

void
key_slot_init(void)
{
    for (unsigned byte = 0; byte < 256; byte++) {
        uint16_t crc = (uint16_t)(byte << 8);
        for (int zeros = 0; zeros < 4; zeros++) {
            for (int bit = 0; bit < 8; bit++)
                crc = (uint16_t)(crc & 0x8000 ? crc << 1 ^ KEY_SLOT_POLYNOMIAL : crc << 1);
            key_slot_tables[zeros][byte] = crc;
        }
    }
}

int
key_slot_of(Slice key)
{
    assert(key_slot_tables[0][1] != 0);
    const unsigned char *at = key.data, *end = at + key.size;
    const unsigned char *opening = memchr(at, '{', end - at);
    const unsigned char *closing = opening == NULL ? NULL : memchr(opening, '}', end - opening);
    if (closing != NULL && closing > opening + 1) {
        at = opening + 1;
        end = closing;
    }
    uint16_t crc = 0;
    for (; end - at >= 4; at += 4)
        crc = key_slot_tables[3][at[0] ^ crc >> 8] ^ key_slot_tables[2][at[1] ^ (crc & 0xFF)]
              ^ key_slot_tables[1][at[2]] ^ key_slot_tables[0][at[3]];
    for (; at < end; at++)
        crc = (uint16_t)(crc << 8 ^ key_slot_tables[0][*at ^ crc >> 8]);
    return crc % KEY_SLOT_COUNT;
}
