/* The type of small sorted sets' members with their scores: short_scores.py describes it. */

#include "score_block.h"

/* What `put` returns. For a new member it is the room of all, which is larger. */
enum { NO_ROOM = -1, SAME, MOVED };

/* Arguments. */

/* Read scores, and check that a member follows them if the method takes one. Return 0 with an
   exception. */
static int
read_scores(PyObject *const *arguments, Py_ssize_t count, int most, int has_member, double *scores)
{
    if (count != most + has_member || (has_member && !PyBytes_Check(arguments[most]))) {
        PyErr_Format(PyExc_TypeError,
                     has_member ? "expected %d scores and a member, which is bytes"
                                : "expected %d scores",
                     most);
        return 0;
    }
    for (int at = 0; at < most; at++) {
        scores[at] = PyFloat_AsDouble(arguments[at]);
        if (scores[at] == -1.0 && PyErr_Occurred())
            return 0;
        if (isnan(scores[at])) {
            PyErr_SetString(PyExc_ValueError, "NaN is no score");
            return 0;
        }
    }
    return 1;
}

/* Read a range of ranks, without those that do not exist. Return 0 with an exception. */
static int
read_range(size_t total, PyObject *const *arguments, Py_ssize_t count, size_t *start, size_t *stop)
{
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected two ranks");
        return 0;
    }
    Py_ssize_t first = PyLong_AsSsize_t(arguments[0]);
    if (first == -1 && PyErr_Occurred())
        return 0;
    Py_ssize_t end = PyLong_AsSsize_t(arguments[1]);
    if (end == -1 && PyErr_Occurred())
        return 0;
    *stop = Py_MIN((size_t)Py_MAX(end, 0), total);
    *start = Py_MIN((size_t)Py_MAX(first, 0), *stop);
    return 1;
}

static const unsigned char *
member_text(PyObject *member)
{
    return (const unsigned char *)PyBytes_AS_STRING(member);
}

/* Return the rank of an existing entry, or -1 with an exception. */
static Py_ssize_t
require_scored(const Scores *self, double score, PyObject *member)
{
    size_t size = PyBytes_GET_SIZE(member), at = find_rank(self, score, member_text(member), size);
    if (at < self->count && get_score(self, at) == score
        && !compare_member(self, at, member_text(member), size))
        return at;
    PyErr_SetObject(PyExc_KeyError, member);
    return -1;
}

/* The type. */

static PyObject *
scores_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    return type->tp_alloc(type, 0);
}

static void
scores_dealloc(Scores *self)
{
    PyMem_Free(self->heads);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

static Py_ssize_t
scores_length(Scores *self)
{
    return self->count;
}

static int
check_scored(PyObject *member)
{
    if (PyBytes_Check(member))
        return 1;
    PyErr_SetString(PyExc_TypeError, "a member must be bytes");
    return 0;
}

static int
scores_contains(Scores *self, PyObject *member)
{
    return check_scored(member) ? find_scored(self, member) >= 0 : -1;
}

static PyObject *
scores_get(Scores *self, PyObject *member)
{
    if (!check_scored(member))
        return NULL;
    Py_ssize_t at = find_scored(self, member);
    return at < 0 ? Py_NewRef(Py_None) : PyFloat_FromDouble(get_score(self, at));
}

static PyObject *
scores_subscript(Scores *self, PyObject *member)
{
    PyObject *score = scores_get(self, member);
    if (score == Py_None) {
        Py_CLEAR(score);
        PyErr_SetObject(PyExc_KeyError, member);
    }
    return score;
}

static int
has_room(const Scores *self, PyObject *member)
{
    return self->count < MOST_SCORED
           && find_scored_text(self, self->count) + PyBytes_GET_SIZE(member) <= MOST_SCORED_TEXT;
}

/* Add a member, which must be new. Return 0 with an exception. */
static int
add_scored(Scores *self, double score, PyObject *member)
{
    const unsigned char *text = member_text(member);
    size_t size = PyBytes_GET_SIZE(member);
    return insert_scored(self, find_rank(self, score, text, size), score, text, size);
}

/* Change the score of the member at a rank. */
static void
change_score(Scores *self, size_t at, double score, PyObject *member)
{
    const unsigned char *text = member_text(member);
    move_scored(self, at, find_rank(self, score, text, PyBytes_GET_SIZE(member)), score, text);
}

static PyObject *
scores_insert(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score))
        return NULL;
    if (!has_room(self, arguments[1]))
        Py_RETURN_FALSE;
    return add_scored(self, score, arguments[1]) ? Py_NewRef(Py_True) : NULL;
}

static PyObject *
scores_put(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score))
        return NULL;
    PyObject *member = arguments[1];
    Py_ssize_t at = find_scored(self, member);
    if (at < 0) {
        if (!has_room(self, member))
            return PyLong_FromLong(NO_ROOM);
        return add_scored(self, score, member) ? PyLong_FromSsize_t(weigh(self->size)) : NULL;
    }
    if (get_score(self, at) == score)
        return PyLong_FromLong(SAME);
    change_score(self, at, score, member);
    return PyLong_FromLong(MOVED);
}

static PyObject *
scores_take(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score))
        return NULL;
    Py_ssize_t at = require_scored(self, score, arguments[1]);
    if (at < 0)
        return NULL;
    cut_scored(self, at, at + 1);
    Py_RETURN_NONE;
}

static PyObject *
scores_move(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double scores[2];
    if (!read_scores(arguments, count, 2, 1, scores))
        return NULL;
    PyObject *member = arguments[2];
    Py_ssize_t from = require_scored(self, scores[0], member);
    if (from < 0)
        return NULL;
    change_score(self, from, scores[1], member);
    Py_RETURN_NONE;
}

static PyObject *
scores_rank(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score))
        return NULL;
    PyObject *member = arguments[1];
    return PyLong_FromSize_t(find_rank(self, score, member_text(member), PyBytes_GET_SIZE(member)));
}

static PyObject *
scores_count_below(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 0, &score))
        return NULL;
    return PyLong_FromSize_t(find_rank(self, score, "", 0));
}

static PyObject *
scores_count_through(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 0, &score))
        return NULL;
    return PyLong_FromSize_t(find_rank(self, score, NULL, 0));
}

static PyObject *
load_score(const Scores *self, size_t at)
{
    return PyFloat_FromDouble(get_score(self, at));
}

static PyObject *
load_member(const Scores *self, size_t at)
{
    size_t begin = find_scored_text(self, at);
    return PyBytes_FromStringAndSize((char *)scored_texts(self) + begin,
                                     self->heads[at].end - begin);
}

/* Return a pair, and take over its parts. */
static PyObject *
make_pair(PyObject *one, PyObject *other)
{
    PyObject *pair = one == NULL || other == NULL ? NULL : PyTuple_New(2);
    if (pair == NULL) {
        Py_XDECREF(one);
        Py_XDECREF(other);
        return NULL;
    }
    PyTuple_SET_ITEM(pair, 0, one);
    PyTuple_SET_ITEM(pair, 1, other);
    return pair;
}

static PyObject *
load_entry(const Scores *self, size_t at)
{
    return make_pair(load_score(self, at), load_member(self, at));
}

static PyObject *
load_item(const Scores *self, size_t at)
{
    return make_pair(load_member(self, at), load_score(self, at));
}

/* Return a list with what `load` returns for each rank. */
static PyObject *
list_range(const Scores *self, size_t start, size_t stop, PyObject *(*load)(const Scores *, size_t))
{
    PyObject *found = PyList_New(stop - start);
    for (size_t at = start; found != NULL && at < stop; at++) {
        PyObject *item = load(self, at);
        if (item == NULL)
            Py_CLEAR(found);
        else
            PyList_SET_ITEM(found, at - start, item);
    }
    return found;
}

static PyObject *
scores_members(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    return list_range(self, start, stop, load_member);
}

static PyObject *
scores_keys(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    PyObject *keys = PyBytes_FromStringAndSize(NULL, (stop - start) * sizeof(double));
    for (size_t at = start; keys != NULL && at < stop; at++)
        memcpy(PyBytes_AS_STRING(keys) + (at - start) * sizeof(double), self->heads[at].score,
               sizeof(double));
    return keys;
}

static PyObject *
scores_entries(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    return list_range(self, start, stop, load_entry);
}

static PyObject *
scores_items(Scores *self, PyObject *unused)
{
    return list_range(self, 0, self->count, load_item);
}

static PyObject *
scores_as_dict(Scores *self, PyObject *unused)
{
    PyObject *found = PyDict_New();
    for (size_t at = 0; found != NULL && at < self->count; at++) {
        PyObject *member = load_member(self, at), *score = load_score(self, at);
        if (member == NULL || score == NULL || PyDict_SetItem(found, member, score) < 0)
            Py_CLEAR(found);
        Py_XDECREF(member);
        Py_XDECREF(score);
    }
    return found;
}

static PyObject *
scores_encode(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count - 1, &start, &stop))
        return NULL;
    size_t text = find_scored_text(self, stop) - find_scored_text(self, start);
    /* A size has up to five digits. */
    PyObject *reply = PyBytes_FromStringAndSize(NULL, 8 + (stop - start) * 10 + text + BULK_SPARE);
    if (reply == NULL)
        return NULL;
    char *begin = PyBytes_AS_STRING(reply), *to = write_resp_head(begin, '*', stop - start);
    for (size_t step = start; step < stop; step++) {
        /* Only here: without members, `heads` is NULL, to which nothing may be added. */
        const unsigned char *end = (unsigned char *)self->heads + self->size;
        size_t at = arguments[2] == Py_True ? start + stop - 1 - step : step;
        size_t from = find_scored_text(self, at), size = self->heads[at].end - from;
        to = write_bulk(to, scored_texts(self) + from, size, end);
    }
    _PyBytes_Resize(&reply, to - begin);
    return reply;
}

static PyObject *
scores_first_score(Scores *self, PyObject *unused)
{
    if (self->count)
        return load_score(self, 0);
    PyErr_SetString(PyExc_IndexError, "there are no members");
    return NULL;
}

static PyObject *
scores_last_score(Scores *self, PyObject *unused)
{
    return self->count ? load_score(self, self->count - 1) : scores_first_score(self, unused);
}

static PyObject *
scores_cut(Scores *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    PyObject *entries = list_range(self, start, stop, load_entry);
    if (entries != NULL && start < stop)
        cut_scored(self, start, stop);
    return entries;
}

static PyObject *
scores_drop_last(Scores *self, PyObject *number)
{
    Py_ssize_t count = PyLong_AsSsize_t(number);
    if (count == -1 && PyErr_Occurred())
        return NULL;
    if (count > 0 && self->count)
        cut_scored(self, count < self->count ? self->count - count : 0, self->count);
    Py_RETURN_NONE;
}

static PyObject *
scores_copy(Scores *self, PyObject *unused)
{
    Scores *other = (Scores *)scores_new(Py_TYPE(self), NULL, NULL);
    if (other == NULL || !resize_scores(other, self->size)) {
        Py_XDECREF(other);
        return NULL;
    }
    if (self->size)
        memcpy(other->heads, self->heads, self->size);
    other->count = self->count;
    return (PyObject *)other;
}

/* Return 0 with an exception unless an item of a dict is a member with a score. */
static int
check_item(PyObject *member, PyObject *score)
{
    if (!check_scored(member))
        return 0;
    if (PyFloat_Check(score) && !isnan(PyFloat_AS_DOUBLE(score)))
        return 1;
    PyErr_SetString(PyExc_ValueError, "a score must be a float other than NaN");
    return 0;
}

static PyObject *
scores_fill(Scores *self, PyObject *source)
{
    Scored items[MOST_SCORED];
    size_t count = 0, total = 0;
    int is_sorted = 1;
    PyObject *member, *score;
    if (!PyDict_Check(source) || self->count) {
        PyErr_SetString(PyExc_TypeError, "fill takes a dict, and no members must be there");
        return NULL;
    }
    if (PyDict_GET_SIZE(source) > MOST_SCORED)
        Py_RETURN_FALSE;
    for (Py_ssize_t at = 0; PyDict_Next(source, &at, &member, &score); count++) {
        if (!check_item(member, score))
            return NULL;
        Scored item = {PyFloat_AS_DOUBLE(score), member_text(member), PyBytes_GET_SIZE(member)};
        total += item.size;
        if (total > MOST_SCORED_TEXT)
            Py_RETURN_FALSE;
        items[count] = item;
        is_sorted = is_sorted && (!count || compare_scored(&items[count - 1], &item) < 0);
    }
    if (!is_sorted)
        qsort(items, count, sizeof(Scored), compare_scored);
    if (!store_scored(self, items, count, total))
        return NULL;
    Py_RETURN_TRUE;
}

static PyObject *
scores_unpack(Scores *self, PyObject *packed)
{
    if (!PyBytes_Check(packed) || self->count) {
        PyErr_SetString(PyExc_TypeError, "unpack takes bytes, and no members must be there");
        return NULL;
    }
    if (!load_scores((PyObject *)self, member_text(packed), PyBytes_GET_SIZE(packed)))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
scores_sizeof(Scores *self, PyObject *unused)
{
    return PyLong_FromSsize_t(Py_TYPE(self)->tp_basicsize + (self->size ? weigh(self->size) : 0));
}

static PyMethodDef scores_methods[] = {
    {"get", (PyCFunction)scores_get, METH_O, NULL},
    {"insert", (PyCFunction)(void (*)(void))scores_insert, METH_FASTCALL, NULL},
    {"put", (PyCFunction)(void (*)(void))scores_put, METH_FASTCALL, NULL},
    {"take", (PyCFunction)(void (*)(void))scores_take, METH_FASTCALL, NULL},
    {"move", (PyCFunction)(void (*)(void))scores_move, METH_FASTCALL, NULL},
    {"rank", (PyCFunction)(void (*)(void))scores_rank, METH_FASTCALL, NULL},
    {"count_below", (PyCFunction)(void (*)(void))scores_count_below, METH_FASTCALL, NULL},
    {"count_through", (PyCFunction)(void (*)(void))scores_count_through, METH_FASTCALL, NULL},
    {"first_score", (PyCFunction)scores_first_score, METH_NOARGS, NULL},
    {"last_score", (PyCFunction)scores_last_score, METH_NOARGS, NULL},
    {"members", (PyCFunction)(void (*)(void))scores_members, METH_FASTCALL, NULL},
    {"keys", (PyCFunction)(void (*)(void))scores_keys, METH_FASTCALL, NULL},
    {"entries", (PyCFunction)(void (*)(void))scores_entries, METH_FASTCALL, NULL},
    {"items", (PyCFunction)scores_items, METH_NOARGS, NULL},
    {"as_dict", (PyCFunction)scores_as_dict, METH_NOARGS, NULL},
    {"encode", (PyCFunction)(void (*)(void))scores_encode, METH_FASTCALL, NULL},
    {"cut", (PyCFunction)(void (*)(void))scores_cut, METH_FASTCALL, NULL},
    {"drop_last", (PyCFunction)scores_drop_last, METH_O, NULL},
    {"copy", (PyCFunction)scores_copy, METH_NOARGS, NULL},
    {"fill", (PyCFunction)scores_fill, METH_O, NULL},
    {"unpack", (PyCFunction)scores_unpack, METH_O, NULL},
    {"__sizeof__", (PyCFunction)scores_sizeof, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyObject *
scores_room(Scores *self, void *closure)
{
    return PyLong_FromSsize_t(self->size ? weigh(self->size) : 0);
}

static PyGetSetDef scores_getters[] = {
    {"room", (getter)scores_room, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PySequenceMethods scores_sequence = {
    .sq_length = (lenfunc)scores_length,
    .sq_contains = (objobjproc)scores_contains,
};

static PyMappingMethods scores_mapping = {
    .mp_length = (lenfunc)scores_length,
    .mp_subscript = (binaryfunc)scores_subscript,
};

static PyTypeObject ScoresType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Scores",
    .tp_basicsize = sizeof(Scores),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = scores_new,
    .tp_dealloc = (destructor)scores_dealloc,
    .tp_as_sequence = &scores_sequence,
    .tp_as_mapping = &scores_mapping,
    .tp_methods = scores_methods,
    .tp_getset = scores_getters,
};
