/* The methods of KeyTable that create keys without creating objects for their values.
   key_table.pyi documents them.

   Creating an object costs several times as much as writing the packed value (packed_builder.h),
   and keys that are created in bulk, from an RDB file or an append-only file, are rarely needed
   soon. Anything large, damaged or unusual is left to the caller, which also reports the errors. */

#ifndef SENTRIO_KEYSPACE_LOAD_H
#define SENTRIO_KEYSPACE_LOAD_H

#include "base/platform.h"

#include "keyspace/table.h"

/* load(data, offset, now, earliest, clock, entries) */
PyObject *load_records(KeyTable *self, PyObject *args);

/* create(type, argv, max_count, max_size, now) */
PyObject *load_from_command(KeyTable *self, PyObject *const *args, Py_ssize_t nargs);

#endif
