/* The union, intersection and difference of sets (set.h).

   A result is an array of pointers to the operands' entries, so nothing is copied before the caller
   knows what it needs: a reply, a new set, or just the count. */

#ifndef SENTRIO_TYPES_SET_OPS_H
#define SENTRIO_TYPES_SET_OPS_H

#include "base/platform.h"

#include "types/set.h"

/* The operations, numbered as in types/set/members.py. */
enum { SET_OPS_UNION, SET_OPS_INTERSECTION, SET_OPS_DIFFERENCE };

#define SET_OPS_UNLIMITED (-1)

/* The result of an operation. Initialize `max_count`, and zero the other fields. The result is
   valid as long as no operand changes. Free it with PyMem_Free(entries), even after a failure. */
typedef struct {
    const unsigned char **entries; /* NULL if the members are only counted */
    Py_ssize_t count;
    /* SET_OPS_UNLIMITED to collect the members. With any other value, the members are only counted,
       up to this limit. */
    Py_ssize_t max_count;
} SetOpsResult;

/* Combine a set with the sets in the list `others`, in that order. The result is sorted by value if
   `self` is an intset and, for a union, all other sets are too. Raise TypeError if the list
   contains anything but sets. On failure, return 0 with an exception set. */
int set_ops_compute(Buckets *self, long operation, PyObject *others, SetOpsResult *result);

/* Collect the members of an intset in ascending order. On failure, return 0 with an exception
   set. */
int set_ops_sorted(Buckets *self, SetOpsResult *result);

/* Return the members of a result as a new list. On failure, return NULL with an exception set. */
PyObject *set_ops_to_list(const SetOpsResult *result);

#endif
