/* The inner loop of the index of keys by cluster slot (cluster/member/slot_keys.py).

       lists   [0] --> | entry | entry | ...      Each entry is at its `index_position`.
               [1] None

   Consecutive keys go to unrelated lists, so appending one costs two cache misses. In a batch,
   these misses overlap. key_table.pyi documents the functions. */

#ifndef SENTRIO_KEYSPACE_SLOT_LISTS_H
#define SENTRIO_KEYSPACE_SLOT_LISTS_H

#include "base/platform.h"

/* make_entry_list() */
PyObject *slot_lists_new(PyObject *module, PyObject *ignored);

/* append_by_slot(entries, lists, skipped_prefix) */
PyObject *slot_lists_append(PyObject *module, PyObject *args);

#endif
