/* The methods of KeyTable for the marks of keys (table.h). key_table.pyi documents them. */

#ifndef SENTRIO_KEYSPACE_MARKS_H
#define SENTRIO_KEYSPACE_MARKS_H

#include "base/platform.h"

#include "keyspace/table.h"

/* KeyTable.invert_marks() */
PyObject *marks_invert(KeyTable *self, PyObject *ignored);

/* KeyTable.mark(key) */
PyObject *marks_set(KeyTable *self, PyObject *key);

/* KeyTable.find_marked(key) */
PyObject *marks_find(KeyTable *self, PyObject *key);

/* KeyTable.clear_marks(start, stop) */
PyObject *marks_clear(KeyTable *self, PyObject *args);

/* KeyTable.clear_marks_in_cluster_slot(cluster_slot, start, stop) */
PyObject *marks_clear_in_cluster_slot(KeyTable *self, PyObject *args);

#endif
