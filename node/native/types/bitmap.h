/* BITCOUNT and BITOP on strings. types/string/bitwise.py documents the functions and has the
   fallbacks. */

#ifndef SENTRIO_TYPES_BITMAP_H
#define SENTRIO_TYPES_BITMAP_H

#include "base/platform.h"

/* count(value, start, stop): return the number of set bits in a range of bytes. */
PyObject *bitmap_count(PyObject *module, PyObject *args);

/* combine(operation, sources, length): return the result of BITOP. */
PyObject *bitmap_combine(PyObject *module, PyObject *args);

#endif
