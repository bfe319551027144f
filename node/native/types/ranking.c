#include "types/ranking.h"

#include "base/alloc.h"
#include "base/cow.h"
#include "base/number.h"
#include "types/score_map.h"
#include "types/sorted_list.h"
#include "types/zset_args.h"

/* Adding, moving and removing members. */

static PyObject *
ranking_fill(SortedList *self, PyObject *source)
{
    if (!PyDict_Check(source) || self->count) {
        PyErr_SetString(PyExc_TypeError, "fill takes a dict, and no members must be there");
        return NULL;
    }
    Py_ssize_t count = 0;
    SortedListEntry *entries = PyMem_Malloc(PyDict_GET_SIZE(source) * sizeof *entries);
    if (entries == NULL)
        return PyErr_NoMemory();
    PyObject *member, *score;
    int ok = 1;
    for (Py_ssize_t at = 0; ok && PyDict_Next(source, &at, &member, &score); count++) {
        ok = zset_args_check_item(member, score);
        if (ok)
            entries[count] = (SortedListEntry){PyFloat_AS_DOUBLE(score), member};
    }
    ok = ok && sorted_list_fill(self, entries, count);
    PyMem_Free(entries);
    return ok ? Py_NewRef(Py_None) : NULL;
}

static PyObject *
ranking_insert(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score)
        || !sorted_list_insert(self, score, args[1]))
        return NULL;
    Py_RETURN_TRUE;
}

static PyObject *
ranking_take(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score)
        || !sorted_list_remove(self, score, args[1]))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
ranking_move(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double scores[2];
    if (!zset_args_read_scores(args, nargs, 2, 1, scores)
        || !sorted_list_update(self, scores[0], scores[1], args[2]))
        return NULL;
    Py_RETURN_NONE;
}

/* Set the score of a member in both the ranking and the sorted set's ScoreMap, with one lookup in
   the map. zset_args.h lists the results. */
static PyObject *
ranking_put(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    Py_ssize_t at;
    unsigned char *entry;
    if (nargs != 3 || !Py_IS_TYPE(args[0], &score_map_type)) {
        PyErr_SetString(PyExc_TypeError, "put takes a map, a score and a member");
        return NULL;
    }
    Buckets *map = (Buckets *)args[0];
    PyObject *member = args[2];
    if (!zset_args_read_scores(args + 1, 2, 1, 1, &score)
        || !score_map_find(map, member, &at, &entry))
        return NULL;
    if (entry == NULL) {
        if (!score_map_append(map, at, score, member))
            return NULL;
        if (!sorted_list_insert(self, score, member)) {
            score_map_remove(map, member);
            return NULL;
        }
        return PyLong_FromSsize_t(map->allocated + self->overhead);
    }
    if (score_map_entry_score(entry) == score)
        return PyLong_FromLong(ZSET_PUT_UNCHANGED);
    if (!sorted_list_update(self, score_map_entry_score(entry), score,
                            score_map_entry_member(entry)))
        return NULL;
    score_map_set_entry_score(entry, score);
    return PyLong_FromLong(ZSET_PUT_UPDATED);
}

static PyObject *
ranking_drop_last(SortedList *self, PyObject *number)
{
    Py_ssize_t count;
    if (!py_read_ssize(number, &count))
        return NULL;
    if (count > 0 && self->count)
        sorted_list_remove_range(self, Py_MAX(self->count - count, 0), self->count);
    Py_RETURN_NONE;
}

static PyObject *
ranking_defragment(SortedList *self, PyObject *args)
{
    size_t at, size = self->size, groups = self->capacity / SORTED_LIST_GROUP_NODES + 1;
    Buckets *map = NULL;
    if (!PyArg_ParseTuple(args, "n|O!", &at, &score_map_type, &map))
        return NULL;
    if (!at) {
        self->nodes = heap_api->move_block(self->nodes, self->capacity * sizeof *self->nodes);
        self->last = heap_api->move_block(self->last, self->capacity * sizeof *self->last);
        self->groups = heap_api->move_block(self->groups, groups * sizeof *self->groups);
    }
    if (at >= size)
        return PyLong_FromLong(0);
    SortedListNode *node = &self->nodes[at];
    node->entries = heap_api->move_block(node->entries, node->capacity * sizeof *node->entries);
    for (SortedListEntry *each = node->entries; each < node->entries + node->count; each++) {
        PyObject *old = each->member;
        Py_ssize_t bucket;
        unsigned char *entry = NULL;
        if (map != NULL && Py_REFCNT(old) == 2 && PyBytes_CheckExact(old))
            score_map_find(map, old, &bucket, &entry);
        /* If only this node and the ScoreMap refer to the member, move it and update both
           references. */
        if (entry != NULL && score_map_entry_member(entry) == old) {
            each->member = heap_api->move_block(old, ALLOC_BYTES_OVERHEAD + Py_SIZE(old));
            memcpy(entry + SCORE_MAP_MEMBER_OFFSET, &each->member, sizeof old);
        } else
            heap_api->move_object(&each->member);
    }
    self->last[at] = node->entries[node->count - 1];
    return PyLong_FromSize_t((at + 1) % size);
}

/* Ranks. */

static Py_ssize_t
ranking_length(SortedList *self)
{
    return self->count;
}

static PyObject *
ranking_rank(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score))
        return NULL;
    return PyLong_FromSsize_t(sorted_list_rank(self, sorted_list_search(self, score, args[1])));
}

static PyObject *
ranking_count_below(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 0, &score))
        return NULL;
    return PyLong_FromSsize_t(sorted_list_rank(self, sorted_list_lower_bound(self, score, "", 0)));
}

static PyObject *
ranking_count_through(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 0, &score))
        return NULL;
    return PyLong_FromSsize_t(
        sorted_list_rank(self, sorted_list_lower_bound(self, score, NULL, 0)));
}

static PyObject *
ranking_first_score(SortedList *self, PyObject *Py_UNUSED(ignored))
{
    if (self->count)
        return PyFloat_FromDouble(self->nodes[0].entries[0].score);
    PyErr_SetString(PyExc_IndexError, "there are no members");
    return NULL;
}

static PyObject *
ranking_last_score(SortedList *self, PyObject *unused)
{
    return self->count ? PyFloat_FromDouble(self->last[self->size - 1].score)
                       : ranking_first_score(self, unused);
}

/* Ranges. */

static PyObject *
ranking_member_of(const SortedListEntry *entry)
{
    return cow_bytes_ref(entry->member);
}

/* Return (score, member). */
static PyObject *
ranking_pair_of(const SortedListEntry *entry)
{
    return py_pair_new(PyFloat_FromDouble(entry->score), cow_bytes_ref(entry->member));
}

/* Return a list of the results of `load` for a range of ranks. On failure, return NULL with an
   exception set. */
static FORCE_INLINE PyObject *
ranking_to_list(SortedList *self, size_t start, size_t stop,
                PyObject *(*load)(const SortedListEntry *))
{
    PyObject *list = PyList_New(stop - start);
    if (list == NULL || start == stop)
        return list;
    SortedListIterator iterator = sorted_list_iterate(self, start);
    for (size_t done = 0, count; done < stop - start; done += count) {
        const SortedListEntry *entries = sorted_list_next(&iterator, stop - start - done, &count);
        for (size_t i = 0; i < count; i++) /* Members are scattered in memory. */
            PREFETCH(entries[i].member);
        for (size_t i = 0; i < count; i++)
            if (!py_list_fill(&list, done + i, load(&entries[i])))
                return NULL;
    }
    return list;
}

static PyObject *
ranking_members(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    return ranking_to_list(self, start, stop, ranking_member_of);
}

/* Return the member at each rank in the list `ranks`. */
static PyObject *
ranking_members_at(SortedList *self, PyObject *ranks)
{
    if (!PyList_Check(ranks))
        return PyErr_Format(PyExc_TypeError, "expected a list of ranks");
    PyObject *list = PyList_New(PyList_GET_SIZE(ranks));
    /* The first pass only prefetches, so that the cache misses overlap. */
    for (int pass = 0; list != NULL && pass < 2; pass++)
        for (Py_ssize_t at = 0, rank; at < PyList_GET_SIZE(list); at++) {
            PyObject *item = PyList_GET_ITEM(ranks, at);
            if (!PyLong_CheckExact(item) || !py_read_ssize(item, &rank) || rank < 0
                || rank >= (Py_ssize_t)self->count) {
                Py_DECREF(list);
                return PyErr_Format(PyExc_IndexError, "no member has the rank %R", item);
            }
            const SortedListEntry *entry = sorted_list_iterate(self, rank).entry;
            if (pass == 0)
                PREFETCH(entry->member);
            else if (!py_list_fill(&list, at, ranking_member_of(entry)))
                return NULL;
        }
    return list;
}

static PyObject *
ranking_entries(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    return ranking_to_list(self, start, stop, ranking_pair_of);
}

static PyObject *
ranking_packed_scores(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    PyObject *keys = PyBytes_FromStringAndSize(NULL, (stop - start) * sizeof(double));
    if (keys == NULL || start == stop)
        return keys;
    SortedListIterator iterator = sorted_list_iterate(self, start);
    unsigned char *to = py_bytes_data(keys);
    for (size_t rank = start, count; rank < stop; rank += count) {
        const SortedListEntry *entries = sorted_list_next(&iterator, stop - rank, &count);
        for (uint64_t i = 0, bits; i < count; i++) {
            memcpy(&bits, &entries[i].score, sizeof bits);
            to = number_write_uint(to, bits, sizeof bits, 0);
        }
    }
    return keys;
}

static PyObject *
ranking_cut(SortedList *self, PyObject *const *args, Py_ssize_t nargs)
{
    size_t start, stop;
    if (!zset_args_read_range(self->count, args, nargs, &start, &stop))
        return NULL;
    PyObject *entries = ranking_to_list(self, start, stop, ranking_pair_of);
    if (entries != NULL && start < stop)
        sorted_list_remove_range(self, start, stop);
    return entries;
}

static PyObject *
ranking_get_allocated(SortedList *self, void *Py_UNUSED(closure))
{
    return PyLong_FromSsize_t(self->overhead + self->member_bytes);
}

static PyObject *
ranking_sizeof(SortedList *self, PyObject *Py_UNUSED(ignored))
{
    return PyLong_FromSize_t(Py_TYPE(self)->tp_basicsize + self->overhead);
}

static PyMethodDef ranking_methods[] = {
    PY_METHOD("fill", ranking_fill, METH_O),
    PY_METHOD("defragment", ranking_defragment, METH_VARARGS),
    PY_METHOD("copy", sorted_list_copy, METH_NOARGS),
    PY_METHOD("insert", ranking_insert, METH_FASTCALL),
    PY_METHOD("take", ranking_take, METH_FASTCALL),
    PY_METHOD("move", ranking_move, METH_FASTCALL),
    PY_METHOD("put", ranking_put, METH_FASTCALL),
    PY_METHOD("cut", ranking_cut, METH_FASTCALL),
    PY_METHOD("drop_last", ranking_drop_last, METH_O),
    PY_METHOD("rank", ranking_rank, METH_FASTCALL),
    PY_METHOD("count_below", ranking_count_below, METH_FASTCALL),
    PY_METHOD("count_through", ranking_count_through, METH_FASTCALL),
    PY_METHOD("first_score", ranking_first_score, METH_NOARGS),
    PY_METHOD("last_score", ranking_last_score, METH_NOARGS),
    PY_METHOD("members", ranking_members, METH_FASTCALL),
    PY_METHOD("members_at", ranking_members_at, METH_O),
    PY_METHOD("entries", ranking_entries, METH_FASTCALL),
    PY_METHOD("packed_scores", ranking_packed_scores, METH_FASTCALL),
    PY_METHOD("__sizeof__", ranking_sizeof, METH_NOARGS),
    {0},
};

static PyMemberDef ranking_attributes[] = {
    {"overhead", T_PYSSIZET, offsetof(SortedList, overhead), READONLY, NULL},
    {0},
};

static PyGetSetDef ranking_getters[] = {
    PY_GETTER("allocated", ranking_get_allocated),
    {0},
};

static PySequenceMethods ranking_sequence = {
    .sq_length = (lenfunc)ranking_length,
};

PyTypeObject ranking_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Ranking",
    .tp_basicsize = sizeof(SortedList),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = sorted_list_new,
    .tp_dealloc = (destructor)sorted_list_dealloc,
    .tp_as_sequence = &ranking_sequence,
    .tp_methods = ranking_methods,
    .tp_members = ranking_attributes,
    .tp_getset = ranking_getters,
};
