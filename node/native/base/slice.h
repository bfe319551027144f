/* A view of bytes that someone else owns. */

#ifndef SENTRIO_BASE_SLICE_H
#define SENTRIO_BASE_SLICE_H

#include "base/platform.h"

#include "base/pyutil.h"

typedef struct {
    const unsigned char *data;
    size_t size;
} Slice;

/* Return a view of a bytes object. It is valid as long as the object lives. */
static inline Slice
slice_of(PyObject *bytes)
{
    return (Slice){py_bytes_data(bytes), PyBytes_GET_SIZE(bytes)};
}

/* Return a copy as a new bytes object. On failure, return NULL with an exception set. */
static inline PyObject *
slice_to_bytes(Slice slice)
{
    return PyBytes_FromStringAndSize((const char *)slice.data, slice.size);
}

/* Return whether two slices have the same contents. */
static inline int
slice_equal(Slice a, Slice b)
{
    return a.size == b.size && !memcmp(a.data, b.data, a.size);
}

/* Compare lexicographically, and return a negative number, zero, or a positive number. */
static inline int
slice_compare(Slice a, Slice b)
{
    int order = memcmp(a.data, b.data, Py_MIN(a.size, b.size));
    return order ? order : (a.size > b.size) - (a.size < b.size);
}

#endif
