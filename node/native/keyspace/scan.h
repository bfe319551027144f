/* The methods of KeyTable that iterate, sample, scan and defragment. See key_table.pyi.

   A SCAN cursor is a position in the order of bit-reversed hashes. In that order a slot is one
   interval whatever the size of the table, and a split divides it in two:

       0                                                         2**32
       |   slot 0   |   slot 4   |     slot 2     |     slot 1     | ...

   So a scan misses no key, even if the table is resized between calls. */

#ifndef SENTRIO_KEYSPACE_SCAN_H
#define SENTRIO_KEYSPACE_SCAN_H

#include "base/platform.h"

#include "keyspace/table.h"

/* Return the tuple (key, value, deadline or None, clock). The value is for reading only. On
   failure, return NULL with an exception set. */
PyObject *scan_describe_row(KeyTable *self, Entry *entry);

/* expiring_key(position) */
PyObject *scan_expiring(KeyTable *self, PyObject *number);

/* random_key(random) */
PyObject *scan_random_key(KeyTable *self, PyObject *random);

/* rows(slot, max_count) */
PyObject *scan_rows(KeyTable *self, PyObject *args);

/* keys(slot, max_count) */
PyObject *scan_keys(KeyTable *self, PyObject *args);

/* prefetch_slots(slot, count) */
PyObject *scan_prefetch(KeyTable *self, PyObject *const *args, Py_ssize_t nargs);

/* clocks(slot, count) */
PyObject *scan_clocks(KeyTable *self, PyObject *args);

/* scan(cursor, count) */
PyObject *scan_from_cursor(KeyTable *self, PyObject *const *args, Py_ssize_t nargs);

/* defragment(slot, lists, values) */
PyObject *scan_defragment(KeyTable *self, PyObject *args);

#endif
