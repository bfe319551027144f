/* Shortcuts from the compiled core into types that are written in C, such as KeyTable and bytes.

   mypyc calls the methods of such types through the generic functions of Python's API, which cost
   more than most of the methods themselves. The interpreter avoids that cost with inline caches,
   and this unit does the same for the core: setup.py has the compiler substitute these functions
   for Python's, on tested versions of Python. Each function has the contract of the Python function
   that it replaces, and falls back to the Python function for all but the simplest cases. */

#ifndef SENTRIO_CORE_CALLS_H
#define SENTRIO_CORE_CALLS_H

#include "base/platform.h"

/* Replaces PyObject_GetAttr(). */
PyObject *calls_get_attribute(PyObject *object, PyObject *name);

/* Replaces PyObject_Vectorcall(). */
PyObject *calls_call(PyObject *callable, PyObject *const *args, size_t nargsf, PyObject *keywords);

/* Replaces PyObject_VectorcallMethod(). */
PyObject *calls_call_method(PyObject *name, PyObject *const *args, size_t nargsf,
                            PyObject *keywords);

#endif
