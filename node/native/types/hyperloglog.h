/* The hot paths of HyperLogLog, in Redis's format. types/string/bitwise.py documents the functions
   and has the fallbacks.

       | "HYLL" | encoding: 1 | unused: 3 | cached estimate: 8 | registers |

       dense    16384 registers of 6 bits, least significant bits first
       sparse   | 00xxxxxx | or | 01xxxxxx | xxxxxxxx |   a run of x + 1 zeros
                | 1vvvvvxx |                              a run of x + 1 registers with v + 1

   The estimate is little-endian, and is stale if its top bit is set. */

#ifndef SENTRIO_TYPES_HYPERLOGLOG_H
#define SENTRIO_TYPES_HYPERLOGLOG_H

#include "base/platform.h"

/* locate(element): return the index of the element's register, shifted left by 6, plus the value
   that the register must at least have. */
PyObject *hll_locate(PyObject *module, PyObject *element);

/* add_dense(value, element): add an element, and return whether a register has changed. */
PyObject *hll_add_dense(PyObject *module, PyObject *const *args, Py_ssize_t nargs);

/* merge_registers(registers, value): set each register to the maximum of itself and the same
   register of the HyperLogLog `value`. Return False if `value` is corrupt. */
PyObject *hll_merge_registers(PyObject *module, PyObject *const *args, Py_ssize_t nargs);

/* count_registers(value, is_raw): return a histogram of the registers' values, or None if the
   HyperLogLog is corrupt. If `is_raw`, `value` has no header, and one byte per register. */
PyObject *hll_count_registers(PyObject *module, PyObject *const *args, Py_ssize_t nargs);

/* read_estimate(value): return the cached estimate, -1 if it is stale, or -2 if the value is not a
   HyperLogLog. */
PyObject *hll_read_estimate(PyObject *module, PyObject *value);

#endif
