/* Keeps instances of acyclic classes out of CPython's trashcan. setup.py has the compiler include
   this before the C code that mypyc writes.

   To bound its recursion, CPython defers the deallocation of deeply nested objects, and links them
   through their GC headers. mypyc 2.4 also does that for a class with `acyclic=True`, whose
   instances have no such header, so the link would overwrite the memory before them. With this
   header, such instances are always freed immediately, so a chain of them must have a bounded
   length. */

#ifndef SENTRIO_CORE_TRASHCAN_H
#define SENTRIO_CORE_TRASHCAN_H

#include "base/platform.h"

#if __has_include(<CPy.h>)
#include <CPy.h>
#ifndef CPy_TRASHCAN_BEGIN
#error "mypyc no longer defines CPy_TRASHCAN_BEGIN. Adapt core/trashcan.h to this mypyc."
#endif
#endif

/* CPython defers an object only if its type has the given deallocator, so NULL disables
   deferral. */
#undef CPy_TRASHCAN_BEGIN
#define CPy_TRASHCAN_BEGIN(object, dealloc) \
    Py_TRASHCAN_BEGIN(object, (PyType_IS_GC(Py_TYPE(object)) ? (destructor)(dealloc) : NULL))

#endif
