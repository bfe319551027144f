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

/* Set `max_count` and zero the rest. It is valid while no operand changes. Free it with
   PyMem_Free(entries), also after a failure. */
typedef struct {
    const unsigned char **entries; /* NULL if the members are only counted */
    Py_ssize_t count;
    Py_ssize_t max_count; /* SET_OPS_UNLIMITED, or else only count, and stop at this many */
} SetOpsResult;

/* Combine a set with a list of others, in that order. The result of intsets is sorted. Raise
   TypeError if the list has objects of another type. On failure, return 0 with an exception set. */
int set_ops_compute(Buckets *self, long operation, PyObject *others, SetOpsResult *result);

/* Collect the members of an intset in ascending order. On failure, return 0 with an exception
   set. */
int set_ops_sorted(Buckets *self, SetOpsResult *result);

/* Return the members of a result as a new list. On failure, return NULL with an exception set. */
PyObject *set_ops_to_list(const SetOpsResult *result);

#endif
