/* The members of a large sorted set, ordered by score and then by member: a B-tree of two levels.

       last     | last entry of node 0 | last entry of node 1 | ...      searched first
       nodes    | node 0               | node 1               | ...
                    |
                    v
                  | score, member | score, member | ...                  a few dozen entries

       groups   | entries in nodes 0 to 63 | entries in nodes 64 to 127 | ...

   A change moves entries within one node, and occasionally splits or merges nodes. Nodes get larger
   as their number grows, so that neither a node nor the array of nodes becomes slow to shift.
   `groups` converts between ranks and positions, and is recomputed lazily after the nodes have
   shifted.

   Invariants: no node is empty, and each entry in a node owns a reference to its member. Any change
   invalidates all positions. ranking.h is the Python type. */

#ifndef SENTRIO_TYPES_SORTED_LIST_H
#define SENTRIO_TYPES_SORTED_LIST_H

#include "base/platform.h"

#define SORTED_LIST_GROUP_NODES 64

typedef struct {
    double score;
    PyObject *member; /* bytes */
} SortedListEntry;

typedef struct {
    SortedListEntry *entries;
    uint32_t count;
    uint32_t capacity;
} SortedListNode;

typedef struct {
    PyObject_HEAD
    SortedListNode *nodes;
    SortedListEntry *last;
    Py_ssize_t *groups;
    Py_ssize_t valid_groups;     /* how many of `groups` are up to date */
    Py_ssize_t size;             /* the number of nodes */
    Py_ssize_t capacity;         /* the allocated length of `nodes` and `last` */
    Py_ssize_t count;            /* the number of entries */
    Py_ssize_t max_node_entries; /* A node with more entries is split. */
    Py_ssize_t overhead;         /* bytes allocated for the structure */
    Py_ssize_t member_bytes;     /* bytes allocated for the members */
} SortedList;

typedef struct {
    Py_ssize_t node;
    Py_ssize_t index; /* the index of the entry in its node */
} SortedListPosition;

typedef struct {
    const SortedListNode *node;
    const SortedListEntry *entry, *end; /* the next entry, and the end of the current node */
} SortedListIterator;

/* Searching. */

/* Return the position of the first entry that does not precede this score and member, or else the
   end of the last node. If `member` is NULL, all entries with this score precede it. */
SortedListPosition sorted_list_lower_bound(const SortedList *self, double score, const char *member,
                                           size_t size);

/* Like sorted_list_lower_bound(), for a member that is a bytes object. */
SortedListPosition sorted_list_search(const SortedList *self, double score, PyObject *member);

/* Return the number of entries before a position. */
Py_ssize_t sorted_list_rank(SortedList *self, SortedListPosition position);

/* Return an iterator whose next entry is the one with a rank, from 0 to `count` - 1. */
SortedListIterator sorted_list_iterate(SortedList *self, Py_ssize_t rank);

/* Return the next run of contiguous entries, and store its length, from 1 to `max_count`, in
   `*count`. At least one entry must remain. */
static inline const SortedListEntry *
sorted_list_next(SortedListIterator *iterator, size_t max_count, size_t *count)
{
    if (iterator->entry == iterator->end) {
        const SortedListNode *node = ++iterator->node;
        iterator->entry = node->entries;
        iterator->end = node->entries + node->count;
    }
    assert(iterator->entry < iterator->end && max_count > 0);
    const SortedListEntry *entries = iterator->entry;
    *count = Py_MIN(max_count, (size_t)(iterator->end - entries));
    iterator->entry += *count;
    return entries;
}

/* Adding, updating and removing members. */

/* Add a new member, and take a reference to it. On failure, return 0 with an exception set. */
int sorted_list_insert(SortedList *self, double score, PyObject *member);

/* Change the score of a member from `old` to `score`. Raise KeyError if there is no such entry. On
   failure, return 0 with an exception set. */
int sorted_list_update(SortedList *self, double old, double score, PyObject *member);

/* Remove the entry with this score and member. Return 0 with KeyError set if there is none. */
int sorted_list_remove(SortedList *self, double score, PyObject *member);

/* Remove the entries with ranks from `start` to before `stop`. */
void sorted_list_remove_range(SortedList *self, Py_ssize_t start, Py_ssize_t stop);

/* Fill an empty list with distinct members, and take references to them. This sorts `entries` in
   place. On failure, return 0 with an exception set. */
int sorted_list_fill(SortedList *self, SortedListEntry *entries, Py_ssize_t count);

/* The Python object. */

/* tp_new: return an empty list. */
PyObject *sorted_list_new(PyTypeObject *type, PyObject *args, PyObject *kwargs);

/* Implement tp_dealloc. */
void sorted_list_dealloc(SortedList *self);

/* Implement copy(). On failure, return NULL with an exception set. */
PyObject *sorted_list_copy(SortedList *self, PyObject *ignored);

#endif
