#include "types/buffer.h"

#include "base/alloc.h"

static Py_ssize_t
buffer_allocated_size(const Buffer *buffer)
{
    return buffer == NULL ? 0 : alloc_size(sizeof(Buffer) + buffer->capacity);
}

/* Allocate an empty buffer for `size` bytes plus spare capacity. Return NULL if out of memory. */
static Buffer *
buffer_new(size_t size)
{
    size_t capacity = size + size / 8 + 16;
    if (size <= BUFFER_TARGET_BYTES && capacity > BUFFER_TARGET_BYTES)
        capacity = BUFFER_TARGET_BYTES;
    capacity = alloc_round_up(capacity);
    Buffer *buffer = capacity > UINT32_MAX ? NULL : PyMem_Malloc(sizeof(Buffer) + capacity);
    if (buffer != NULL)
        *buffer = (Buffer){capacity, 0, 0};
    return buffer;
}

void
buffer_free(Buffer **slot, Py_ssize_t *allocated)
{
    *allocated -= buffer_allocated_size(*slot);
    PyMem_Free(*slot);
    *slot = NULL;
}

/* Move the contents to the offset `begin` in `target`. If `target` is a different buffer, it
   replaces the old buffer, which is freed. */
static void
buffer_move(Buffer **slot, Buffer *target, size_t begin, Py_ssize_t *allocated)
{
    assert(begin + buffer_size(*slot) <= target->capacity);
    Buffer *buffer = *slot;
    size_t used = buffer_size(buffer);
    if (used)
        memmove(target->data + begin, buffer_begin(buffer), used);
    target->begin = begin;
    target->end = begin + used;
    if (target != buffer) {
        *allocated += buffer_allocated_size(target);
        buffer_free(slot, allocated);
        *slot = target;
    }
}

unsigned char *
buffer_insert(Buffer **slot, size_t offset, size_t size, Py_ssize_t *allocated)
{
    assert(size > 0 && offset <= buffer_size(*slot));
    Buffer *buffer = *slot;
    size_t used = buffer_size(buffer), rest = used - offset, needed = used + size;
    int is_left = offset < rest;
    if (buffer == NULL || (is_left ? buffer->begin : buffer->capacity - buffer->end) < size) {
        if (buffer != NULL && buffer->capacity >= needed + needed / 16) {
            /* There is enough space at the other end. Divide the free space between both ends. */
            size_t spare = (buffer->capacity - needed) / 2 & ~(size_t)15;
            buffer_move(slot, buffer, is_left ? size + spare : spare, allocated);
        } else {
            buffer = buffer_new(needed);
            if (buffer == NULL) {
                PyErr_NoMemory();
                return NULL;
            }
            buffer_move(slot, buffer, is_left ? buffer->capacity - used : 0, allocated);
        }
    }
    unsigned char *begin = buffer_begin(buffer);
    if (is_left) {
        if (offset)
            memmove(begin - size, begin, offset);
        buffer->begin -= size;
        return begin - size + offset;
    }
    if (rest)
        memmove(begin + offset + size, begin + offset, rest);
    buffer->end += size;
    return begin + offset;
}

void
buffer_remove(Buffer **slot, size_t offset, size_t size, Py_ssize_t *allocated)
{
    assert(*slot != NULL && offset + size <= buffer_size(*slot));
    Buffer *buffer = *slot;
    unsigned char *begin = buffer_begin(buffer);
    size_t used = buffer_size(buffer) - size, rest = used - offset;
    if (offset < rest) {
        if (offset)
            memmove(begin + size, begin, offset);
        buffer->begin += size;
    } else {
        if (rest)
            memmove(begin + offset, begin + offset + size, rest);
        buffer->end -= size;
    }
    if (!used) {
        buffer_free(slot, allocated);
    } else if (used + 32 < buffer->capacity / 2) {
        Buffer *smaller = buffer_new(used);
        if (smaller != NULL)
            buffer_move(slot, smaller, 0, allocated);
    }
}

Buffer *
buffer_copy(const Buffer *buffer)
{
    assert(buffer != NULL);
    Buffer *copy = PyMem_Malloc(sizeof(Buffer) + buffer->capacity);
    if (copy == NULL)
        return (Buffer *)PyErr_NoMemory();
    *copy = (Buffer){buffer->capacity, buffer->begin, buffer->end};
    memcpy(copy->data + copy->begin, buffer_begin(buffer), buffer_size(buffer));
    return copy;
}
