/* The batches of an append-only file, as persistence/aof_checksums.py defines them:

       #CRC:<length>:<length>:<CRC-32, 8 hexadecimal digits>\r\n | <length> bytes

   For a client that does not pipeline, each command is a batch, so checking a batch must be
   cheap. */

#ifndef SENTRIO_FORMATS_AOF_BATCH_H
#define SENTRIO_FORMATS_AOF_BATCH_H

#include "base/platform.h"

/* Compute the lookup tables. Call this before aof_batch_check(). */
void aof_batch_init(void);

/* If a batch of under 1000 bytes with a matching checksum begins at `at` and ends by `end`, set
   `*start` to the offset after its header, and return the offset after the batch. Otherwise return
   0. */
Py_ssize_t aof_batch_check(const unsigned char *data, Py_ssize_t at, Py_ssize_t end,
                           Py_ssize_t *start);

#endif
