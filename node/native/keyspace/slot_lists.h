/* The keys of each cluster slot, for a table that is indexed (KeyTable.index_cluster_slots()).

       lists   [0] --> | hash | hash | hash | ...
               [1] NULL

   A list holds the `hash_bits` of its keys, which are half the size of pointers and stay valid when
   an entry is reallocated. They lead to a chain of the table, in which the key's position in the
   list (table_list_position()) tells it from others with the same bits.

   A list is dense and unordered. When a key is removed, the last one takes its position.
   key_table.pyi documents the methods. */

#ifndef SENTRIO_KEYSPACE_SLOT_LISTS_H
#define SENTRIO_KEYSPACE_SLOT_LISTS_H

#include "base/platform.h"

#include "keyspace/table.h"

#define SLOT_LISTS_BATCH_KEYS 64 /* the most that slot_lists_gather() returns */

/* Append an entry to the list of its cluster slot. On failure, return 0 with an exception set. */
int slot_lists_add(KeyTable *self, Entry *entry);

/* Remove an entry from its list. */
void slot_lists_remove(KeyTable *self, Entry *entry);

/* If an entry is the first of its list, move the list out of a sparse slab. */
void slot_lists_defragment(KeyTable *self, Entry *entry);

/* Stop indexing the table, and free up to `budget` lists. Return whether all are freed. */
int slot_lists_drain(KeyTable *self, Py_ssize_t budget);

/* Find the entries that the arguments (cluster_slot, start, stop) select, and return their number.
   On failure, return -1 with an exception set. */
Py_ssize_t slot_lists_gather(KeyTable *self, PyObject *args, Entry *entries[SLOT_LISTS_BATCH_KEYS]);

/* KeyTable.index_cluster_slots() */
PyObject *slot_lists_enable(KeyTable *self, PyObject *ignored);

/* KeyTable.count_in_cluster_slot(cluster_slot) */
PyObject *slot_lists_count(KeyTable *self, PyObject *number);

/* KeyTable.keys_in_cluster_slot(cluster_slot, start, stop, step) */
PyObject *slot_lists_keys(KeyTable *self, PyObject *args);

/* KeyTable.used_cluster_slots() */
PyObject *slot_lists_used(KeyTable *self, PyObject *ignored);

#endif
