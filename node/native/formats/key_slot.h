/* The cluster slot of a key: CRC-16/XMODEM of the key or its hash tag, modulo 16384. */

#ifndef SENTRIO_FORMATS_KEY_SLOT_H
#define SENTRIO_FORMATS_KEY_SLOT_H

#include "base/platform.h"

#include "base/slice.h"

#define KEY_SLOT_COUNT 16384

/* Compute the lookup tables. Call this before key_slot_of(). */
void key_slot_init(void);

/* Return the slot of a key. If the key contains a non-empty "{tag}", only the tag is hashed. */
int key_slot_of(Slice key);

#endif
