/* Reading stored strings in a forked child without triggering copy-on-write.

   A snapshot's child shares its memory with the server, and the kernel copies every page that
   either of them writes to. Taking a reference to an object writes to its reference count, so the
   child makes a copy of a string instead. Each extension has its own switch. */

#ifndef SENTRIO_BASE_COW_H
#define SENTRIO_BASE_COW_H

#include "base/platform.h"

#define COW_MAX_COPIED_BYTES (1 << 16) /* Beyond this, copying one page is cheaper. */

extern int cow_is_child;

/* Return a new reference to a stored bytes object, or, in a child, to a copy. On failure, return
   NULL with an exception set. */
static inline PyObject *
cow_bytes_ref(PyObject *bytes)
{
    if (UNLIKELY(cow_is_child) && PyBytes_GET_SIZE(bytes) <= COW_MAX_COPIED_BYTES)
        return PyBytes_FromStringAndSize(PyBytes_AS_STRING(bytes), PyBytes_GET_SIZE(bytes));
    return Py_NewRef(bytes);
}

/* enter_fork_child() in Python: make cow_bytes_ref() return copies from now on. */
PyObject *cow_enter_child(PyObject *module, PyObject *ignored);

#endif
