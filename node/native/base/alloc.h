/* The number of bytes that Python's allocator really uses for a block, for memory accounting.

   Small blocks come from pools with a granularity of 16 bytes. Larger ones come from malloc, which
   adds a header of 8 bytes. structures/collection.py uses the same model. */

#ifndef SENTRIO_BASE_ALLOC_H
#define SENTRIO_BASE_ALLOC_H

#include "base/platform.h"

#define ALLOC_MAX_SMALL_BYTES 512 /* the largest block that comes from a pool */
#define ALLOC_BYTES_OVERHEAD 33   /* the header and the terminator of a bytes object */

/* Round a size up to the allocator's granularity. */
static inline size_t
alloc_round_up(size_t size)
{
    return (size + 15) & ~(size_t)15;
}

/* Return the allocated size of a block of `size` bytes. */
static inline Py_ssize_t
alloc_size(size_t size)
{
    return size <= ALLOC_MAX_SMALL_BYTES ? alloc_round_up(size) : alloc_round_up(size + 8);
}

/* Return the allocated size of a bytes object. */
static inline Py_ssize_t
alloc_bytes_size(PyObject *object)
{
    return alloc_size(PyBytes_GET_SIZE(object) + ALLOC_BYTES_OVERHEAD);
}

#endif
