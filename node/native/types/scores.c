#include "types/scores.h"

#include "base/alloc.h"
#include "base/heap_api.h"
#include "base/number.h"
#include "formats/resp.h"
#include "types/score_array.h"
#include "types/zset_args.h"

static Py_ssize_t
scores_allocated(const ScoreArray *self)
{
    return self->size ? alloc_size(self->size) : 0;
}

/* Operations on one member. */

/* Return the rank of the entry with this score and member, or -1 with KeyError set. */
static Py_ssize_t
scores_require(const ScoreArray *self, double score, PyObject *member)
{
    size_t size = PyBytes_GET_SIZE(member),
           rank = score_array_rank(self, score, py_bytes_data(member), size);
    if (rank < self->count && score_array_score(self, rank) == score
        && slice_equal(score_array_member(self, rank), slice_of(member)))
        return rank;
    PyErr_SetObject(PyExc_KeyError, member);
    return -1;
}

static int
scores_contains(ScoreArray *self, PyObject *member)
{
    return py_check_bytes("a member", member) ? score_array_find(self, slice_of(member)) >= 0 : -1;
}

static PyObject *
scores_get(ScoreArray *self, PyObject *member)
{
    if (!py_check_bytes("a member", member))
        return NULL;
    Py_ssize_t rank = score_array_find(self, slice_of(member));
    return rank < 0 ? Py_NewRef(Py_None) : PyFloat_FromDouble(score_array_score(self, rank));
}

static PyObject *
scores_subscript(ScoreArray *self, PyObject *member)
{
    PyObject *score = scores_get(self, member);
    if (score == Py_None) {
        Py_CLEAR(score);
        PyErr_SetObject(PyExc_KeyError, member);
    }
    return score;
}

static PyObject *
scores_insert(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score))
        return NULL;
    if (!score_array_has_space(self, PyBytes_GET_SIZE(args[1])))
        Py_RETURN_FALSE;
    return score_array_insert(self, score, slice_of(args[1])) ? Py_NewRef(Py_True) : NULL;
}

static PyObject *
scores_put(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score))
        return NULL;
    Slice member = slice_of(args[1]);
    Py_ssize_t rank = score_array_find(self, member);
    if (rank < 0) {
        if (!score_array_has_space(self, member.size))
            return PyLong_FromLong(ZSET_PUT_FULL);
        if (!score_array_insert(self, score, member))
            return NULL;
        return PyLong_FromSsize_t(scores_allocated(self));
    }
    if (score_array_score(self, rank) == score)
        return PyLong_FromLong(ZSET_PUT_UNCHANGED);
    score_array_update(self, rank, score, member);
    return PyLong_FromLong(ZSET_PUT_UPDATED);
}

static PyObject *
scores_take(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score))
        return NULL;
    Py_ssize_t rank = scores_require(self, score, args[1]);
    if (rank < 0)
        return NULL;
    score_array_remove(self, rank, rank + 1);
    Py_RETURN_NONE;
}

static PyObject *
scores_move(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double scores[2];
    if (!zset_args_read_scores(args, nargs, 2, 1, scores))
        return NULL;
    PyObject *member = args[2];
    Py_ssize_t from = scores_require(self, scores[0], member);
    if (from < 0)
        return NULL;
    score_array_update(self, from, scores[1], slice_of(member));
    Py_RETURN_NONE;
}

/* Ranks and ranges. */

static PyObject *
scores_rank(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score))
        return NULL;
    Slice member = slice_of(args[1]);
    return PyLong_FromSize_t(score_array_rank(self, score, member.data, member.size));
}

static PyObject *
scores_count_below(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 0, &score))
        return NULL;
    return PyLong_FromSize_t(score_array_rank(self, score, "", 0));
}

static PyObject *
scores_count_through(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 0, &score))
        return NULL;
    return PyLong_FromSize_t(score_array_rank(self, score, NULL, 0));
}

static PyObject *
scores_score_at(const ScoreArray *self, size_t rank)
{
    return PyFloat_FromDouble(score_array_score(self, rank));
}

static PyObject *
scores_member_at(const ScoreArray *self, size_t rank)
{
    return slice_to_bytes(score_array_member(self, rank));
}

/* Return (score, member). */
static PyObject *
scores_entry_at(const ScoreArray *self, size_t rank)
{
    return py_pair_new(scores_score_at(self, rank), scores_member_at(self, rank));
}

/* Return (member, score). */
static PyObject *
scores_item_at(const ScoreArray *self, size_t rank)
{
    return py_pair_new(scores_member_at(self, rank), scores_score_at(self, rank));
}

/* Return a list of the results of `load` for a range of ranks. On failure, return NULL with an
   exception set. */
static PyObject *
scores_to_list(const ScoreArray *self, size_t start, size_t stop,
               PyObject *(*load)(const ScoreArray *, size_t))
{
    PyObject *result = PyList_New(stop - start);
    for (size_t rank = start; result != NULL && rank < stop; rank++)
        py_list_fill(&result, rank - start, load(self, rank));
    return result;
}

static PyObject *
scores_members(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    return scores_to_list(self, start, stop, scores_member_at);
}

static PyObject *
scores_packed_scores(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    PyObject *keys = PyBytes_FromStringAndSize(NULL, (stop - start) * sizeof(double));
    for (uint64_t rank = start, bits; keys != NULL && rank < stop; rank++) {
        memcpy(&bits, self->headers[rank].score, sizeof bits);
        number_write_uint(py_bytes_data(keys) + (rank - start) * sizeof bits, bits, sizeof bits, 0);
    }
    return keys;
}

static PyObject *
scores_entries(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    return scores_to_list(self, start, stop, scores_entry_at);
}

static PyObject *
scores_items(ScoreArray *self, PyObject *Py_UNUSED(ignored))
{
    return scores_to_list(self, 0, self->count, scores_item_at);
}

static PyObject *
scores_as_dict(ScoreArray *self, PyObject *Py_UNUSED(ignored))
{
    PyObject *result = PyDict_New();
    for (size_t rank = 0; result != NULL && rank < self->count; rank++) {
        PyObject *member = scores_member_at(self, rank), *score = scores_score_at(self, rank);
        if (member == NULL || score == NULL || PyDict_SetItem(result, member, score) < 0)
            Py_CLEAR(result);
        Py_XDECREF(member);
        Py_XDECREF(score);
    }
    return result;
}

static PyObject *
scores_encode(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs - 1, &start, &stop))
        return NULL;
    size_t total = score_array_offset(self, stop) - score_array_offset(self, start);
    /* Allow 10 bytes of RESP framing for each member, whose size has at most five digits. */
    PyObject *reply =
        PyBytes_FromStringAndSize(NULL, 8 + (stop - start) * 10 + total + RESP_PADDING_BYTES);
    if (reply == NULL)
        return NULL;
    unsigned char *begin = py_bytes_data(reply), *to = resp_write_header(begin, '*', stop - start);
    for (size_t step = start; step < stop; step++) {
        /* Compute `end` inside the loop, because `headers` is NULL in an empty array. */
        const unsigned char *end = (unsigned char *)self->headers + self->size;
        size_t rank = args[2] == Py_True ? start + stop - 1 - step : step;
        Slice member = score_array_member(self, rank);
        to = resp_write_padded_bulk(to, member.data, member.size, end - member.data);
    }
    _PyBytes_Resize(&reply, to - begin);
    return reply;
}

static PyObject *
scores_first_score(ScoreArray *self, PyObject *Py_UNUSED(ignored))
{
    if (self->count)
        return scores_score_at(self, 0);
    PyErr_SetString(PyExc_IndexError, "there are no members");
    return NULL;
}

static PyObject *
scores_last_score(ScoreArray *self, PyObject *unused)
{
    return self->count ? scores_score_at(self, self->count - 1) : scores_first_score(self, unused);
}

static PyObject *
scores_cut(ScoreArray *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    PyObject *entries = scores_to_list(self, start, stop, scores_entry_at);
    if (entries != NULL && start < stop)
        score_array_remove(self, start, stop);
    return entries;
}

static PyObject *
scores_drop_last(ScoreArray *self, PyObject *number)
{
    Py_ssize_t count;
    if (!py_read_ssize(number, &count))
        return NULL;
    if (count > 0 && self->count)
        score_array_remove(self, count < self->count ? self->count - count : 0, self->count);
    Py_RETURN_NONE;
}

/* Operations on the whole sorted set. */

static PyObject *
scores_defragment(ScoreArray *self, PyObject *Py_UNUSED(cursor))
{
    self->headers = heap_api->move_block(self->headers, self->size);
    return PyLong_FromLong(0);
}

static void
scores_dealloc(ScoreArray *self)
{
    PyMem_Free(self->headers);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

static Py_ssize_t
scores_length(ScoreArray *self)
{
    return self->count;
}

static PyObject *
scores_copy(ScoreArray *self, PyObject *Py_UNUSED(ignored))
{
    ScoreArray *other = (ScoreArray *)Py_TYPE(self)->tp_alloc(Py_TYPE(self), 0);
    if (other == NULL || !score_array_resize(other, self->size)) {
        Py_XDECREF(other);
        return NULL;
    }
    if (self->size)
        memcpy(other->headers, self->headers, self->size);
    other->count = self->count;
    return (PyObject *)other;
}

static PyObject *
scores_fill(ScoreArray *self, PyObject *source)
{
    ScoredMember items[SCORE_ARRAY_MAX_COUNT];
    size_t count = 0, total = 0;
    int is_sorted = 1;
    PyObject *member, *score;
    if (!PyDict_Check(source) || self->count) {
        PyErr_SetString(PyExc_TypeError, "fill takes a dict, and no members must be there");
        return NULL;
    }
    if (PyDict_GET_SIZE(source) > SCORE_ARRAY_MAX_COUNT)
        Py_RETURN_FALSE;
    for (Py_ssize_t position = 0; PyDict_Next(source, &position, &member, &score); count++) {
        if (!zset_args_check_item(member, score))
            return NULL;
        ScoredMember item = {PyFloat_AS_DOUBLE(score), py_bytes_data(member),
                             PyBytes_GET_SIZE(member)};
        total += item.size;
        if (total > SCORE_ARRAY_MAX_MEMBER_BYTES)
            Py_RETURN_FALSE;
        items[count] = item;
        is_sorted = is_sorted && (!count || packed_compare_scored(&items[count - 1], &item) < 0);
    }
    if (!is_sorted)
        qsort(items, count, sizeof(ScoredMember), packed_compare_scored);
    if (!score_array_assign(self, items, count, total))
        return NULL;
    Py_RETURN_TRUE;
}

static PyObject *
scores_unpack(ScoreArray *self, PyObject *packed)
{
    if (!PyBytes_Check(packed) || self->count) {
        PyErr_SetString(PyExc_TypeError, "unpack takes bytes, and no members must be there");
        return NULL;
    }
    if (!score_array_codec.load((PyObject *)self, py_bytes_data(packed), PyBytes_GET_SIZE(packed)))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
scores_sizeof(ScoreArray *self, PyObject *Py_UNUSED(ignored))
{
    return PyLong_FromSsize_t(Py_TYPE(self)->tp_basicsize + scores_allocated(self));
}

static PyObject *
scores_get_allocated(ScoreArray *self, void *Py_UNUSED(closure))
{
    return PyLong_FromSsize_t(scores_allocated(self));
}

static PyMethodDef scores_methods[] = {
    PY_METHOD("get", scores_get, METH_O),
    PY_METHOD("insert", scores_insert, METH_FASTCALL),
    PY_METHOD("put", scores_put, METH_FASTCALL),
    PY_METHOD("take", scores_take, METH_FASTCALL),
    PY_METHOD("move", scores_move, METH_FASTCALL),
    PY_METHOD("rank", scores_rank, METH_FASTCALL),
    PY_METHOD("count_below", scores_count_below, METH_FASTCALL),
    PY_METHOD("count_through", scores_count_through, METH_FASTCALL),
    PY_METHOD("first_score", scores_first_score, METH_NOARGS),
    PY_METHOD("last_score", scores_last_score, METH_NOARGS),
    PY_METHOD("members", scores_members, METH_FASTCALL),
    PY_METHOD("packed_scores", scores_packed_scores, METH_FASTCALL),
    PY_METHOD("entries", scores_entries, METH_FASTCALL),
    PY_METHOD("items", scores_items, METH_NOARGS),
    PY_METHOD("as_dict", scores_as_dict, METH_NOARGS),
    PY_METHOD("encode", scores_encode, METH_FASTCALL),
    PY_METHOD("cut", scores_cut, METH_FASTCALL),
    PY_METHOD("drop_last", scores_drop_last, METH_O),
    PY_METHOD("defragment", scores_defragment, METH_O),
    PY_METHOD("copy", scores_copy, METH_NOARGS),
    PY_METHOD("fill", scores_fill, METH_O),
    PY_METHOD("unpack", scores_unpack, METH_O),
    PY_METHOD("__sizeof__", scores_sizeof, METH_NOARGS),
    {0},
};

static PyGetSetDef scores_getters[] = {
    PY_GETTER("allocated", scores_get_allocated),
    {0},
};

static PySequenceMethods scores_sequence = {
    .sq_length = (lenfunc)scores_length,
    .sq_contains = (objobjproc)scores_contains,
};

static PyMappingMethods scores_mapping = {
    .mp_length = (lenfunc)scores_length,
    .mp_subscript = (binaryfunc)scores_subscript,
};

PyTypeObject scores_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Scores",
    .tp_basicsize = sizeof(ScoreArray),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = PyType_GenericNew,
    .tp_dealloc = (destructor)scores_dealloc,
    .tp_as_sequence = &scores_sequence,
    .tp_as_mapping = &scores_mapping,
    .tp_methods = scores_methods,
    .tp_getset = scores_getters,
};
