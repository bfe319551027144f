#include "types/elements.h"

#include "formats/listpack.h"
#include "formats/resp.h"
#include "types/quicklist.h"

/* Tracking the encoding that OBJECT ENCODING reports, which changes when Redis would convert the
   list. `fill` is list-max-listpack-size: a number of elements, or -1 to -5 for 4 to 64 kB. */

#define ELEMENTS_MAX_LISTPACK_BYTES 8192 /* the size limit if `fill` is a number of elements */

/* Return the maximum size of a listpack in bytes. `fill` is list-max-listpack-size. */
static int64_t
elements_listpack_limit(int64_t fill)
{
    return fill >= 0 ? ELEMENTS_MAX_LISTPACK_BYTES : 2048 << (fill < -5 ? 5 : -fill);
}

/* Switch the encoding that OBJECT ENCODING reports to quicklist, if adding `count` elements of
   `size` bytes in total would exceed `fill` (list-max-listpack-size). */
static void
elements_convert_if_large(Quicklist *self, int64_t size, Py_ssize_t count, int64_t fill)
{
    if (self->listpack_size + size > elements_listpack_limit(fill)
        || (fill >= 0 && self->count + count > (fill ? fill : 1)))
        self->compact = 0;
}

/* Switch the encoding that OBJECT ENCODING reports back to listpack, if the list has shrunk to half
   of the limit `fill` (list-max-listpack-size). */
static void
elements_convert_if_small(Quicklist *self, int64_t fill)
{
    if (!self->compact && self->count)
        self->compact = fill < 0 ? self->listpack_size <= elements_listpack_limit(fill) / 2
                                 : self->count <= (fill ? fill : 1) / 2;
}

/* Reading arguments. */

/* Read `fill`, the value of list-max-listpack-size. On failure, return 0 with an exception set. */
static int
elements_read_fill(PyObject *number, int64_t *fill)
{
    static PyIntCache cache;
    return py_read_cached_int(&cache, number, fill);
}

/* Read `start` and `stop`, which must be in order and within the list. On failure, return 0 with an
   exception set. */
static int
elements_read_range(const Quicklist *self, PyObject *const *args, Py_ssize_t *start,
                    Py_ssize_t *stop)
{
    if (!py_read_ssize(args[0], start) || !py_read_ssize(args[1], stop))
        return 0;
    if (*start >= 0 && *start <= *stop && *stop <= self->count)
        return 1;
    PyErr_SetString(PyExc_IndexError, "no such range of elements");
    return 0;
}

/* Pushing and popping. */

/* Return the allocated size if it has changed since it was last returned to Python, or else None.
   This must not fail, because the list has already been modified. If out of memory, return None and
   let a later call report the size. */
static PyObject *
elements_report_allocated(Quicklist *self)
{
    if (self->allocated == self->reported)
        Py_RETURN_NONE;
    PyObject *allocated = PyLong_FromSsize_t(self->allocated);
    if (allocated == NULL) {
        PyErr_Clear();
        Py_RETURN_NONE;
    }
    self->reported = self->allocated;
    return allocated;
}

static FORCE_INLINE PyObject *
elements_push(Quicklist *self, PyObject *const *args, Py_ssize_t nargs, int is_left)
{
    int64_t fill;
    if (!py_check_nargs(nargs, 2) || !py_check_bytes("an element", args[0])
        || !elements_read_fill(args[1], &fill))
        return NULL;
    Item item = item_from_bytes(args[0]);
    elements_convert_if_large(self, item.size, 1, fill);
    return quicklist_push(self, &item, is_left) ? elements_report_allocated(self) : NULL;
}

static PyObject *
elements_push_left(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    return elements_push(self, args, nargs, 1);
}

static PyObject *
elements_push_right(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    return elements_push(self, args, nargs, 0);
}

static FORCE_INLINE PyObject *
elements_pop(Quicklist *self, PyObject *number, int is_left)
{
    int64_t fill;
    if (!elements_read_fill(number, &fill))
        return NULL;
    if (!self->count) {
        PyErr_SetString(PyExc_IndexError, "there are no elements");
        return NULL;
    }
    size_t at = is_left ? 0 : quicklist_node_count(self) - 1;
    const Buffer *buffer = quicklist_nodes(self)[at].buffer;
    const unsigned char *begin = buffer_begin(buffer), *entry = begin;
    if (!is_left)
        entry = buffer_end(buffer) - quicklist_previous_entry_size(buffer_end(buffer));
    PyObject *element = item_entry_to_bytes(entry);
    if (element == NULL)
        return NULL;
    quicklist_delete(self, at, entry - begin);
    elements_convert_if_small(self, fill);
    PyObject *allocated = elements_report_allocated(self);
    PyObject *pair = allocated == Py_None ? NULL : PyTuple_Pack(2, element, allocated);
    if (allocated != Py_None && pair == NULL) {
        PyErr_Clear();
        self->reported = -1;
    }
    Py_DECREF(allocated);
    if (pair == NULL)
        return element;
    Py_DECREF(element);
    return pair;
}

static PyObject *
elements_pop_left(Quicklist *self, PyObject *fill)
{
    return elements_pop(self, fill, 1);
}

static PyObject *
elements_pop_right(Quicklist *self, PyObject *fill)
{
    return elements_pop(self, fill, 0);
}

static PyObject *
elements_extend(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    int64_t fill;
    if (!py_check_nargs(nargs, 3) || !elements_read_fill(args[2], &fill))
        return NULL;
    PyObject *source = PySequence_Fast(args[0], "expected a sequence of elements");
    if (source == NULL)
        return NULL;
    int64_t size = 0;
    Py_ssize_t total = PySequence_Fast_GET_SIZE(source);
    int ok = 1;
    for (Py_ssize_t at = 0; ok && at < total; at++) {
        PyObject *element = PySequence_Fast_GET_ITEM(source, at);
        ok = py_check_bytes("an element", element);
        size += ok ? PyBytes_GET_SIZE(element) : 0;
    }
    if (ok)
        elements_convert_if_large(self, size, total, fill);
    for (Py_ssize_t at = 0; ok && at < total; at++) {
        Item item = item_from_bytes(PySequence_Fast_GET_ITEM(source, at));
        ok = quicklist_push(self, &item, args[1] == Py_True);
    }
    Py_DECREF(source);
    return ok ? Py_NewRef(Py_None) : NULL;
}

/* Access by index. */

static PyObject *
elements_get(Quicklist *self, PyObject *number)
{
    Py_ssize_t index;
    if (!py_read_ssize(number, &index))
        return NULL;
    if (index < 0)
        index += self->count;
    if (index < 0 || index >= self->count)
        Py_RETURN_NONE;
    return item_entry_to_bytes(quicklist_iterate_from(self, quicklist_find(self, index)).at);
}

static PyObject *
elements_set(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    int64_t fill;
    if (!py_check_nargs(nargs, 3) || !py_check_bytes("an element", args[1])
        || !elements_read_fill(args[2], &fill))
        return NULL;
    Py_ssize_t index;
    if (!py_read_ssize(args[0], &index))
        return NULL;
    if (index < 0)
        index += self->count;
    if (index < 0 || index >= self->count)
        Py_RETURN_FALSE;
    Item item = item_from_bytes(args[1]);
    elements_convert_if_large(self, item.size, 1, fill);
    QuicklistPosition position = quicklist_find(self, index);
    if (!quicklist_insert(self, position.node, position.offset, &item))
        return NULL;
    position = quicklist_find(self, index + 1);
    quicklist_delete(self, position.node, position.offset);
    elements_convert_if_small(self, fill);
    Py_RETURN_TRUE;
}

/* Add an element so that it gets this index. On failure, return 0 with an exception set. */
static int
elements_insert_at(Quicklist *self, Py_ssize_t index, PyObject *element)
{
    Item item = item_from_bytes(element);
    if (index == 0 || index == self->count)
        return quicklist_push(self, &item, index == 0);
    QuicklistPosition position = quicklist_find(self, index);
    return quicklist_insert(self, position.node, position.offset, &item);
}

static PyObject *
elements_splice(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    Py_ssize_t start, stop;
    if (!py_check_nargs(nargs, 3) || !elements_read_range(self, args, &start, &stop))
        return NULL;
    PyObject *values = args[2];
    if (!PyList_Check(values))
        return PyErr_Format(PyExc_TypeError, "expected a list of elements");
    Py_ssize_t total = PyList_GET_SIZE(values);
    for (Py_ssize_t at = 0; at < total; at++)
        if (!py_check_bytes("an element", PyList_GET_ITEM(values, at)))
            return NULL;
    if (start < stop && (start == 0 || stop == self->count))
        quicklist_drop(self, stop - start, start == 0, 1);
    else
        for (; stop > start; stop--) {
            QuicklistPosition position = quicklist_find(self, start);
            quicklist_delete(self, position.node, position.offset);
        }
    /* At the head, insert the values in reverse order, so that each insertion is a push. */
    for (Py_ssize_t at = 0; at < total; at++) {
        PyObject *element = PyList_GET_ITEM(values, start ? at : total - 1 - at);
        if (!elements_insert_at(self, start ? start + at : 0, element))
            return NULL;
    }
    Py_RETURN_NONE;
}

/* Return a list of the next `count` elements. On failure, return NULL with an exception set. */
static PyObject *
elements_to_list(QuicklistIterator iterator, Py_ssize_t count)
{
    PyObject *list = PyList_New(count);
    for (Py_ssize_t at = 0; list != NULL && at < count; at++)
        py_list_fill(&list, at, item_entry_to_bytes(quicklist_next(&iterator, 0)));
    return list;
}

static PyObject *
elements_range(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    Py_ssize_t start, stop;
    if (!py_check_nargs(nargs, 2) || !elements_read_range(self, args, &start, &stop))
        return NULL;
    if (start == stop)
        return PyList_New(0);
    return elements_to_list(quicklist_iterate_from(self, quicklist_find(self, start)),
                            stop - start);
}

static PyObject *
elements_node_values(Quicklist *self, PyObject *number)
{
    Py_ssize_t at;
    if (!py_read_ssize(number, &at))
        return NULL;
    if (at < 0 || (size_t)at >= quicklist_node_count(self)) {
        PyErr_SetString(PyExc_IndexError, "no such part");
        return NULL;
    }
    QuicklistIterator iterator = quicklist_iterate_node(quicklist_nodes(self) + at, 0);
    return elements_to_list(iterator, iterator.node->count);
}

/* Write the next `count` elements as bulk strings. This may overwrite up to RESP_PADDING_BYTES
   after the output. Return the end of the output. */
static unsigned char *
elements_write_bulks(unsigned char *to, QuicklistIterator iterator, Py_ssize_t count)
{
    while (count) {
        const unsigned char *at = iterator.at, *last = iterator.end - RESP_PADDING_BYTES;
        size_t size;
        for (; count && at < last && (size = *at) <= RESP_PADDING_BYTES; count--) {
            to = resp_write_short_bulk(to, at + 1, size);
            at += size + 2;
        }
        iterator.at = at;
        if (!count)
            break;
        Item item = item_from_entry(quicklist_next(&iterator, 0));
        to = resp_write_padded_bulk(to, item.data, item.size, item.size);
        count--;
    }
    return to;
}

static PyObject *
elements_encode(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    Py_ssize_t start, stop;
    if (!py_check_nargs(nargs, 2) || !elements_read_range(self, args, &start, &stop))
        return NULL;
    if (start == stop)
        return PyBytes_FromString("*0\r\n");
    QuicklistPosition position = quicklist_find(self, start);
    QuicklistIterator iterator = quicklist_iterate_from(self, position), ahead = iterator;
    /* Compute an upper bound on the reply's size. A stored element has two bytes of overhead and a
       bulk string up to eight, so add six bytes per element. */
    size_t capacity = 24 + 6 * (stop - start) + RESP_PADDING_BYTES + (iterator.end - iterator.at);
    const QuicklistNode *node = iterator.node;
    for (Py_ssize_t left = stop - start - position.remaining; left > 0; left -= node->count)
        capacity += buffer_size((++node)->buffer);
    for (Py_ssize_t at = start; self->external_count && at < stop; at++) {
        Item item = item_from_entry(quicklist_next(&ahead, 0));
        capacity += item.size < ITEM_EXTERNAL ? 0 : item.size + 24;
    }
    /* Build a small reply on the stack. Copying it is faster than allocating a bytes object for the
       upper bound and then shrinking that object. */
    unsigned char small[8192], *begin = small;
    PyObject *reply = NULL;
    if (capacity > sizeof small) {
        reply = PyBytes_FromStringAndSize(NULL, capacity);
        if (reply == NULL)
            return NULL;
        begin = py_bytes_data(reply);
    }
    unsigned char *end =
        elements_write_bulks(resp_write_header(begin, '*', stop - start), iterator, stop - start);
    if (reply == NULL)
        return PyBytes_FromStringAndSize((char *)small, end - small);
    _PyBytes_Resize(&reply, end - begin);
    return reply;
}

static PyObject *
elements_trim(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    Py_ssize_t start, stop;
    int64_t fill;
    if (!py_check_nargs(nargs, 3) || !elements_read_range(self, args, &start, &stop)
        || !elements_read_fill(args[2], &fill))
        return NULL;
    quicklist_trim(self, start, stop);
    self->compact = self->compact || !self->count;
    elements_convert_if_small(self, fill);
    Py_RETURN_NONE;
}

/* Access by value. */

static PyObject *
elements_insert(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    int64_t fill;
    if (!py_check_nargs(nargs, 4) || !py_check_bytes("an element", args[0])
        || !py_check_bytes("an element", args[1]) || !elements_read_fill(args[3], &fill))
        return NULL;
    Item pivot = item_from_bytes(args[0]), item = item_from_bytes(args[1]);
    /* As in Redis, the encoding may change even if the pivot is not found. */
    elements_convert_if_large(self, item.size, 1, fill);
    for (size_t at = 0; at < quicklist_node_count(self); at++) {
        QuicklistIterator iterator = quicklist_iterate_node(quicklist_nodes(self) + at, 0);
        const unsigned char *begin = iterator.at;
        while (iterator.at < iterator.end) {
            const unsigned char *entry = quicklist_next(&iterator, 0);
            if (!quicklist_entry_matches(entry, &pivot))
                continue;
            size_t offset = (args[2] == Py_True ? entry : iterator.at) - begin;
            return quicklist_insert(self, at, offset, &item) ? Py_NewRef(Py_True) : NULL;
        }
    }
    Py_RETURN_FALSE;
}

static PyObject *
elements_remove(Quicklist *self, PyObject *const *args, Py_ssize_t nargs)
{
    int64_t fill;
    if (!py_check_nargs(nargs, 3) || !py_check_bytes("an element", args[0])
        || !elements_read_fill(args[2], &fill))
        return NULL;
    Py_ssize_t wanted;
    if (!py_read_ssize(args[1], &wanted))
        return NULL;
    size_t max_count = wanted < 0 ? -(size_t)wanted : (size_t)(wanted ? wanted : self->count);
    Item item = item_from_bytes(args[0]);
    size_t removed = quicklist_remove(self, &item, max_count, wanted < 0);
    elements_convert_if_small(self, fill);
    return PyLong_FromSize_t(removed);
}

static PyObject *
elements_find(Quicklist *self, PyObject *args)
{
    PyObject *element;
    Py_ssize_t rank, max_count, max_compared;
    if (!PyArg_ParseTuple(args, "Snnn", &element, &rank, &max_count, &max_compared))
        return NULL;
    PyObject *found = PyList_New(0);
    if (found == NULL || !self->count)
        return found;
    Item item = item_from_bytes(element);
    int reverse = rank < 0;
    size_t skipped = (reverse ? -(size_t)rank : (size_t)rank) - 1;
    size_t first = reverse ? quicklist_node_count(self) - 1 : 0;
    QuicklistIterator iterator = quicklist_iterate_node(quicklist_nodes(self) + first, reverse);
    max_compared = max_compared ? Py_MIN(max_compared, self->count) : self->count;
    for (Py_ssize_t at = 0; at < max_compared; at++) {
        const unsigned char *entry =
            reverse ? quicklist_next(&iterator, 1) : quicklist_next(&iterator, 0);
        if (!quicklist_entry_matches(entry, &item) || (skipped && skipped--))
            continue;
        if (!py_list_append_new(found, PyLong_FromSsize_t(reverse ? self->count - 1 - at : at))) {
            Py_DECREF(found);
            return NULL;
        }
        if (PyList_GET_SIZE(found) == max_count)
            break;
    }
    return found;
}

/* Operations on the whole list. */

static Py_ssize_t
elements_length(Quicklist *self)
{
    return self->count;
}

static PyObject *
elements_drain(Quicklist *self, PyObject *number)
{
    Py_ssize_t budget;
    if (!py_read_ssize(number, &budget))
        return NULL;
    quicklist_drop(self, Py_MIN(Py_MAX(budget, 0), self->count), 0, 0);
    self->compact = !self->count;
    if (!self->count)
        self->listpack_size = LISTPACK_EMPTY_BYTES;
    Py_RETURN_NONE;
}

static PyObject *
elements_unpack(Quicklist *self, PyObject *packed)
{
    if (!PyBytes_Check(packed) || self->count) {
        PyErr_SetString(PyExc_TypeError, "unpack takes bytes, and there must be no elements yet");
        return NULL;
    }
    const unsigned char *from = py_bytes_data(packed);
    if (!quicklist_codec.load((PyObject *)self, from, PyBytes_GET_SIZE(packed)))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
elements_sizeof(Quicklist *self, PyObject *Py_UNUSED(ignored))
{
    return PyLong_FromSsize_t(Py_TYPE(self)->tp_basicsize + self->allocated);
}

static PyObject *
elements_get_allocated(Quicklist *self, void *Py_UNUSED(closure))
{
    self->reported = self->allocated;
    return PyLong_FromSsize_t(self->allocated);
}

static PyObject *
elements_get_node_count(Quicklist *self, void *Py_UNUSED(closure))
{
    return PyLong_FromSize_t(quicklist_node_count(self));
}

static PyMethodDef elements_methods[] = {
    PY_METHOD("push_left", elements_push_left, METH_FASTCALL),
    PY_METHOD("push_right", elements_push_right, METH_FASTCALL),
    PY_METHOD("pop_left", elements_pop_left, METH_O),
    PY_METHOD("pop_right", elements_pop_right, METH_O),
    PY_METHOD("extend", elements_extend, METH_FASTCALL),
    PY_METHOD("get", elements_get, METH_O),
    PY_METHOD("set", elements_set, METH_FASTCALL),
    PY_METHOD("range", elements_range, METH_FASTCALL),
    PY_METHOD("node_values", elements_node_values, METH_O),
    PY_METHOD("encode", elements_encode, METH_FASTCALL),
    PY_METHOD("trim", elements_trim, METH_FASTCALL),
    PY_METHOD("splice", elements_splice, METH_FASTCALL),
    PY_METHOD("insert", elements_insert, METH_FASTCALL),
    PY_METHOD("remove", elements_remove, METH_FASTCALL),
    PY_METHOD("find", elements_find, METH_VARARGS),
    PY_METHOD("defragment", quicklist_defragment, METH_O),
    PY_METHOD("copy", quicklist_copy, METH_NOARGS),
    PY_METHOD("drain", elements_drain, METH_O),
    PY_METHOD("unpack", elements_unpack, METH_O),
    PY_METHOD("__sizeof__", elements_sizeof, METH_NOARGS),
    {0},
};

static PyMemberDef elements_members[] = {
    {"compact", T_BOOL, offsetof(Quicklist, compact), 0, NULL},
    {"listpack_size", T_LONGLONG, offsetof(Quicklist, listpack_size), READONLY, NULL},
    {0},
};

static PyGetSetDef elements_getters[] = {
    PY_GETTER("allocated", elements_get_allocated),
    PY_GETTER("size", elements_get_node_count),
    {0},
};

static PySequenceMethods elements_sequence = {
    .sq_length = (lenfunc)elements_length,
};

PyTypeObject elements_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Elements",
    .tp_basicsize = sizeof(Quicklist),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = quicklist_new,
    .tp_dealloc = (destructor)quicklist_dealloc,
    .tp_as_sequence = &elements_sequence,
    .tp_methods = elements_methods,
    .tp_members = elements_members,
    .tp_getset = elements_getters,
};
