#include "types/members.h"

#include "base/number.h"
#include "types/set.h"
#include "types/set_ops.h"

/* Operations on one member. */

static int
members_contains(Buckets *self, PyObject *member)
{
    if (!py_check_bytes("a member", member))
        return -1;
    Item item = item_from_bytes(member);
    Py_ssize_t index;
    return set_find(self, &item, &index) != NULL;
}

static PyObject *
members_add(Buckets *self, PyObject *member)
{
    if (!py_check_bytes("a member", member))
        return NULL;
    Item item = item_from_bytes(member);
    Py_ssize_t index;
    if (set_find(self, &item, &index) != NULL)
        return PyLong_FromLong(-1);
    return set_append(self, &item, index) ? PyLong_FromLong(self->encoding) : NULL;
}

static PyObject *
members_remove(Buckets *self, PyObject *member)
{
    if (!py_check_bytes("a member", member))
        return NULL;
    Item item = item_from_bytes(member);
    Py_ssize_t index;
    const unsigned char *entry = set_find(self, &item, &index);
    if (entry != NULL)
        buckets_remove(self, &set_layout, index, entry);
    return PyBool_FromLong(entry != NULL);
}

static PyObject *
members_draw(Buckets *self, PyObject *number)
{
    return buckets_sample_key(self, &set_layout, number);
}

static PyObject *
members_pop(Buckets *self, PyObject *number)
{
    Py_ssize_t index;
    unsigned char *entry;
    if (!buckets_sample(self, &set_layout, number, &index, &entry))
        return NULL;
    if (entry == NULL)
        Py_RETURN_NONE;
    PyObject *name = item_entry_to_bytes(entry);
    if (name != NULL)
        buckets_remove(self, &set_layout, index, entry);
    return name;
}

/* Operations on the whole set. */

static PyObject *
members_add_all(Buckets *self, PyObject *members)
{
    if (!PyList_Check(members)) {
        PyErr_SetString(PyExc_TypeError, "add_all takes a list");
        return NULL;
    }
    Py_ssize_t count = PyList_GET_SIZE(members), index;
    Item items[BUCKETS_MAX_SINGLE_ENTRIES];
    int is_small =
        count <= BUCKETS_MAX_SINGLE_ENTRIES && self->single == NULL && self->table == NULL;
    buckets_reserve(self, count);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *member = PyList_GET_ITEM(members, i);
        if (!py_check_bytes("a member", member))
            return NULL;
        Item item = item_from_bytes(member);
        if (is_small)
            items[i] = item;
        else if (set_find(self, &item, &index) == NULL && !set_append(self, &item, index))
            return NULL;
    }
    if (is_small && !set_fill_small(self, items, count))
        return NULL;
    buckets_shrink(self);
    Py_RETURN_NONE;
}

/* Return the size of the longest member, and how many members precede the first non-integer. */
static PyObject *
members_summarize(Buckets *self, PyObject *Py_UNUSED(ignored))
{
    Py_ssize_t max_size = 0, integers = 0;
    int are_integers = 1;
    int64_t number;
    const unsigned char *entry;
    for (BucketIterator iterator = {.buckets = self};
         (entry = buckets_next(&iterator, &set_layout)) != NULL;) {
        Item item = item_from_entry(entry);
        max_size = Py_MAX(max_size, (Py_ssize_t)item.size);
        are_integers = are_integers && number_parse_int(item.data, item.size, &number);
        integers += are_integers;
    }
    return Py_BuildValue("nn", max_size, integers);
}

static PyObject *
members_names(Buckets *self, PyObject *number)
{
    BucketIterator iterator;
    Py_ssize_t count = buckets_select(self, number, &iterator);
    if (count < 0)
        return NULL;
    int is_whole_set = buckets_size(self) == 1 || PyLong_AsSsize_t(number) == -1;
    if (self->encoding != SET_INTSET || !is_whole_set)
        return buckets_keys(self, &set_layout, number);
    SetOpsResult result = {.max_count = SET_OPS_UNLIMITED};
    PyObject *names = set_ops_sorted(self, &result) ? set_ops_to_list(&result) : NULL;
    PyMem_Free(result.entries);
    return names;
}

static PyObject *
members_unpack(Buckets *self, PyObject *packed)
{
    return buckets_unpack(self, packed, set_codec.load);
}

static PyObject *
members_copy(Buckets *self, PyObject *Py_UNUSED(ignored))
{
    return buckets_copy(self, &set_layout);
}

static PyObject *
members_drain(Buckets *self, PyObject *number)
{
    return buckets_drain(self, &set_layout, number);
}

static PyObject *
members_defragment(Buckets *self, PyObject *number)
{
    return buckets_defragment(self, &set_layout, number);
}

static void
members_dealloc(Buckets *self)
{
    buckets_dealloc(self, &set_layout);
}

/* Operations on several sets. */

/* Compute a union, intersection or difference, given the Python arguments (operation, others). On
   failure, return 0 with an exception set. */
static int
members_compute(Buckets *self, PyObject *const *args, Py_ssize_t nargs, SetOpsResult *result)
{
    if (nargs < 2 || !PyList_Check(args[1])) {
        PyErr_SetString(PyExc_TypeError, "expected an operation and a list of Members");
        return 0;
    }
    Py_ssize_t operation;
    return py_read_ssize(args[0], &operation) && set_ops_compute(self, operation, args[1], result);
}

static PyObject *
members_combine(Buckets *self, PyObject *const *args, Py_ssize_t nargs)
{
    SetOpsResult result = {.max_count = SET_OPS_UNLIMITED};
    PyObject *names = members_compute(self, args, nargs, &result) ? set_ops_to_list(&result) : NULL;
    PyMem_Free(result.entries);
    return names;
}

static PyObject *
members_merge(Buckets *self, PyObject *const *args, Py_ssize_t nargs)
{
    SetOpsResult result = {.max_count = SET_OPS_UNLIMITED};
    PyObject *merged = NULL;
    if (members_compute(self, args, nargs, &result))
        merged = members_type.tp_alloc(&members_type, 0);
    if (merged != NULL && !set_fill_from_entries((Buckets *)merged, result.entries, result.count))
        Py_CLEAR(merged);
    PyMem_Free(result.entries);
    return merged;
}

static PyObject *
members_count(Buckets *self, PyObject *const *args, Py_ssize_t nargs)
{
    Py_ssize_t max_count = nargs == 3 ? PyLong_AsSsize_t(args[2]) : 0;
    if (max_count < 1) {
        if (!PyErr_Occurred())
            PyErr_SetString(PyExc_TypeError, "expected a limit above 0");
        return NULL;
    }
    SetOpsResult result = {.max_count = max_count};
    return members_compute(self, args, nargs, &result) ? PyLong_FromSsize_t(result.count) : NULL;
}

static PyMethodDef members_methods[] = {
    PY_METHOD("add", members_add, METH_O),
    PY_METHOD("add_all", members_add_all, METH_O),
    PY_METHOD("remove", members_remove, METH_O),
    PY_METHOD("pop", members_pop, METH_O),
    PY_METHOD("draw", members_draw, METH_O),
    PY_METHOD("names", members_names, METH_O),
    PY_METHOD("combine", members_combine, METH_FASTCALL),
    PY_METHOD("merge", members_merge, METH_FASTCALL),
    PY_METHOD("count", members_count, METH_FASTCALL),
    PY_METHOD("summarize", members_summarize, METH_NOARGS),
    PY_METHOD("defragment", members_defragment, METH_O),
    PY_METHOD("copy", members_copy, METH_NOARGS),
    PY_METHOD("unpack", members_unpack, METH_O),
    PY_METHOD("drain", members_drain, METH_O),
    PY_METHOD("__sizeof__", buckets_sizeof, METH_NOARGS),
    {0},
};

static PyMemberDef members_members[] = {
    {"allocated", T_PYSSIZET, offsetof(Buckets, allocated), READONLY, NULL},
    {"encoding", T_INT, offsetof(Buckets, encoding), 0, NULL},
    {0},
};

static PySequenceMethods members_sequence = {
    .sq_length = (lenfunc)buckets_length,
    .sq_contains = (objobjproc)members_contains,
};

PyTypeObject members_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Members",
    .tp_basicsize = sizeof(Buckets),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = PyType_GenericNew,
    .tp_dealloc = (destructor)members_dealloc,
    .tp_as_sequence = &members_sequence,
    .tp_methods = members_methods,
    .tp_members = members_members,
    .tp_getset = buckets_getters,
};
