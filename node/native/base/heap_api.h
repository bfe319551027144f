/* What the extension `heap` offers the other extensions: moving data, and copying it in a child. */

#ifndef SENTRIO_BASE_HEAP_API_H
#define SENTRIO_BASE_HEAP_API_H

#include "base/platform.h"

#define HEAP_MODULE "sentrio.node.native.heap"
#define HEAP_IMPORT_API() \
    (PyImport_ImportModule(HEAP_MODULE) ? PyCapsule_Import(HEAP_MODULE ".api", 0) : NULL)
#define HEAP_MAX_VISITS 64 /* about how many blocks one call of a method `defragment` visits */

typedef struct {
    /* Move a block, which may be NULL, if it lies in a sparse slab. Return its address. */
    void *(*move_block)(void *block, size_t size);
    /* Move an object likewise, if the pointer at this unaligned address is its only reference. */
    void (*move_object)(const void *address);
    /* Return a new reference to a read-only copy, made without writing to the object or its parts.
       A large object is returned itself. On failure, return NULL with an exception set. */
    PyObject *(*copy)(PyObject *object);
    int is_child; /* whether this process is a forked child (cow.h) */
} HeapApi;

/* An extension is one translation unit, and imports the capsule into this when it is loaded. */
static __attribute__((unused)) HeapApi *heap_api;

#endif
