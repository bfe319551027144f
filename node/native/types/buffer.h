/* A byte buffer with free space at both ends, so that it grows and shrinks there without moving.

       | capacity | begin | end |  free  | contents |  free  |
                                ^ data   ^ begin    ^ end    ^ capacity

   A change in the middle moves the shorter side. An empty buffer is NULL. Functions that may
   reallocate take the address of the pointer to the buffer, and add the change in its allocated
   size to `*allocated`. */

#ifndef SENTRIO_TYPES_BUFFER_H
#define SENTRIO_TYPES_BUFFER_H

#include "base/platform.h"

/* When a buffer is allocated for contents of up to this size, its capacity is limited to this
   size. */
#define BUFFER_TARGET_BYTES 4096

typedef struct {
    uint32_t capacity;
    uint32_t begin, end; /* offsets in `data` */
    _Alignas(16) unsigned char data[];
} Buffer;

/* Return the size of the contents. */
static inline size_t
buffer_size(const Buffer *buffer)
{
    assert(buffer == NULL || (buffer->begin <= buffer->end && buffer->end <= buffer->capacity));
    return buffer == NULL ? 0 : buffer->end - buffer->begin;
}

/* Return the start of the contents of a buffer that is not NULL. */
static inline unsigned char *
buffer_begin(const Buffer *buffer)
{
    return (unsigned char *)buffer->data + buffer->begin;
}

/* Return the end of the contents of a buffer that is not NULL. */
static inline unsigned char *
buffer_end(const Buffer *buffer)
{
    return (unsigned char *)buffer->data + buffer->end;
}

/* Insert `size` uninitialized bytes at an offset in the contents, and return their address. On
   failure, change nothing and return NULL with an exception set. */
unsigned char *buffer_insert(Buffer **slot, size_t offset, size_t size, Py_ssize_t *allocated);

/* Remove `size` bytes at an offset in the contents. This never fails. */
void buffer_remove(Buffer **slot, size_t offset, size_t size, Py_ssize_t *allocated);

/* Free a buffer, and set the pointer to NULL. */
void buffer_free(Buffer **slot, Py_ssize_t *allocated);

/* Return a copy with the same capacity. On failure, return NULL with an exception set. */
Buffer *buffer_copy(const Buffer *buffer);

#endif
