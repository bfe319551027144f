#include "types/set_ops.h"

#include "base/number.h"

typedef struct {
    Buckets *set;
    SetIndex index; /* an optional index, which lookups use instead of the buckets */
} SetOpsOperand;

static int
set_ops_contains(const SetOpsOperand *operand, Item *item)
{
    Py_ssize_t at;
    if (operand->index.slots != NULL)
        return *set_index_find(&operand->index, item) != NULL;
    return set_find(operand->set, item, &at) != NULL;
}

/* Add members of `set` to the result: if `in_all`, the members that are in all operands, and
   otherwise the members that are in no operand. If `seen` is not NULL, use it to skip duplicates,
   and add each selected member to it. */
static void
set_ops_select(Buckets *set, const SetOpsOperand *operands, Py_ssize_t count, int in_all,
               SetIndex *seen, SetOpsResult *result)
{
    const unsigned char *entry;
    BucketIterator iterator = {.buckets = set};
    while (result->count != result->max_count
           && (entry = buckets_next(&iterator, &set_layout)) != NULL) {
        Item item = item_from_entry(entry);
        Py_ssize_t at = 0;
        while (at < count && set_ops_contains(&operands[at], &item) == in_all)
            at++;
        if (at < count)
            continue;
        if (seen != NULL) {
            const unsigned char **slot = set_index_find(seen, &item);
            if (*slot != NULL)
                continue;
            *slot = entry;
        }
        if (result->entries != NULL)
            result->entries[result->count] = entry;
        result->count++;
    }
}

/* Build one index of the members of several sets, which have `total` members together. On failure,
   return 0 with an exception set. */
static int
set_ops_index_all(SetIndex *index, const SetOpsOperand *sets, Py_ssize_t count, Py_ssize_t total)
{
    SetOpsResult ignored = {.max_count = SET_OPS_UNLIMITED};
    if (!set_index_init(index, total))
        return 0;
    for (Py_ssize_t at = 0; at < count; at++)
        set_ops_select(sets[at].set, NULL, 0, 1, index, &ignored);
    return 1;
}

/* Build a hash index for each operand that has a single bucket and would be searched linearly, if
   its size and the expected number of lookups make that worthwhile. On failure, return 0 with an
   exception set. */
static int
set_ops_index_small(SetOpsOperand *operands, Py_ssize_t count, Py_ssize_t lookups)
{
    for (Py_ssize_t at = 0; at < count && lookups > SET_MAX_UNINDEXED; at++) {
        Py_ssize_t size = buckets_count(operands[at].set);
        if (operands[at].set->table == NULL && size > SET_MAX_UNINDEXED
            && !set_ops_index_all(&operands[at].index, &operands[at], 1, size))
            return 0;
    }
    return 1;
}

/* Compute a union. `total` is the number of members of `others`. On failure, return 0 with an
   exception set. */
static int
set_ops_union(SetOpsOperand *self, const SetOpsOperand *others, Py_ssize_t count, Py_ssize_t total,
              SetOpsResult *result)
{
    SetIndex seen = {0};
    if (!set_ops_index_small(self, 1, total) || (count > 1 && !set_index_init(&seen, total)))
        return 0;
    set_ops_select(self->set, NULL, 0, 1, NULL, result);
    for (Py_ssize_t at = 0; at < count; at++)
        set_ops_select(others[at].set, self, 1, 0, count > 1 ? &seen : NULL, result);
    PyMem_Free(seen.slots);
    return 1;
}

/* Compute an intersection if `in_all`, or else a difference. On failure, return 0 with an exception
   set. */
static int
set_ops_filter(SetOpsOperand *self, SetOpsOperand *others, Py_ssize_t count, Py_ssize_t total,
               int in_all, SetOpsResult *result)
{
    Py_ssize_t size = buckets_count(self->set);
    if (!in_all && size + total < size * count) {
        /* Building one index of all other sets is faster than looking up each member in each
           set. */
        if (!set_ops_index_all(&others[0].index, others, count, total))
            return 0;
        count = 1;
    } else if (!set_ops_index_small(others, count, size)) {
        return 0;
    }
    set_ops_select(self->set, others, count, in_all, NULL, result);
    return 1;
}

/* Sort a result of integers by value. On failure, return 0 with an exception set. */
static int
set_ops_sort(SetOpsResult *result)
{
    NumberedItem *numbers = PyMem_Malloc((result->count + 1) * sizeof *numbers);
    if (numbers == NULL)
        return PyErr_NoMemory() != NULL;
    Py_ssize_t at = 0;
    for (; at < result->count; at++) {
        const unsigned char *entry = numbers[at].item = result->entries[at];
        if (!number_parse_int(entry + 1, *entry, &numbers[at].number))
            break;
    }
    int ok = at == result->count;
    if (ok) {
        number_sort(numbers, result->count);
        while (at--)
            result->entries[at] = numbers[at].item;
    } else {
        PyErr_SetString(PyExc_ValueError, "a member of an intset is no integer");
    }
    PyMem_Free(numbers);
    return ok;
}

/* Allocate a result for up to `count` members. On failure, return 0 with an exception set. */
static int
set_ops_reserve(SetOpsResult *result, Py_ssize_t count)
{
    result->entries = PyMem_Malloc((count + 1) * sizeof *result->entries);
    return result->entries != NULL || PyErr_NoMemory();
}

/* Store the sets of the list `others` in `operands`, starting at index 1, and add their sizes to
   `*total`. Clear `*are_integers` unless they are all intsets. On failure, return 0 with an
   exception set. */
static int
set_ops_read_operands(PyObject *others, SetOpsOperand *operands, Py_ssize_t *total,
                      int *are_integers)
{
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(others); at++) {
        PyObject *other = PyList_GET_ITEM(others, at);
        if (Py_TYPE(other) != Py_TYPE(operands[0].set)) {
            PyErr_SetString(PyExc_TypeError, "expected a list of Members");
            return 0;
        }
        operands[at + 1].set = (Buckets *)other;
        *total += buckets_count((Buckets *)other);
        *are_integers &= ((Buckets *)other)->encoding == SET_INTSET;
    }
    return 1;
}

int
set_ops_compute(Buckets *self, long operation, PyObject *others, SetOpsResult *result)
{
    assert(PyList_Check(others) && result->entries == NULL && result->count == 0);
    Py_ssize_t total = 0, count = PyList_GET_SIZE(others);
    SetOpsOperand *operands = PyMem_Calloc(count + 1, sizeof *operands);
    if (operands == NULL)
        return PyErr_NoMemory() != NULL;
    operands[0].set = self;
    int are_integers = 1, collects = result->max_count == SET_OPS_UNLIMITED;
    int ok = set_ops_read_operands(others, operands, &total, &are_integers);
    are_integers = self->encoding == SET_INTSET && (are_integers || operation != SET_OPS_UNION);
    if (ok && collects)
        ok =
            set_ops_reserve(result, buckets_count(self) + (operation == SET_OPS_UNION ? total : 0));
    if (ok && operation == SET_OPS_UNION)
        ok = set_ops_union(operands, operands + 1, count, total, result);
    else if (ok)
        ok = set_ops_filter(operands, operands + 1, count, total, operation == SET_OPS_INTERSECTION,
                            result);
    for (; count >= 0; count--)
        PyMem_Free(operands[count].index.slots);
    PyMem_Free(operands);
    return ok && (!are_integers || !collects || set_ops_sort(result));
}

int
set_ops_sorted(Buckets *self, SetOpsResult *result)
{
    assert(self->encoding == SET_INTSET && result->max_count == SET_OPS_UNLIMITED);
    if (!set_ops_reserve(result, buckets_count(self)))
        return 0;
    set_ops_select(self, NULL, 0, 1, NULL, result);
    return set_ops_sort(result);
}

PyObject *
set_ops_to_list(const SetOpsResult *result)
{
    assert(result->entries != NULL);
    PyObject *list = PyList_New(result->count);
    for (Py_ssize_t at = 0; list != NULL && at < result->count; at++)
        py_list_fill(&list, at, item_entry_to_bytes(result->entries[at]));
    return list;
}
