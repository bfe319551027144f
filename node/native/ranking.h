/* The type of large sorted sets' rankings: ranking.py describes it. */

#include "ranked_parts.h"

static PyObject *
ranking_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    Ranking *self = (Ranking *)type->tp_alloc(type, 0);
    if (self != NULL)
        self->largest = FIRST_LARGEST;
    return (PyObject *)self;
}

static void
ranking_dealloc(Ranking *self)
{
    for (Py_ssize_t at = 0; at < self->size; at++)
        release_ranked(self, self->parts[at].entries, self->parts[at].count);
    drop_parts(self, 0, self->size);
    PyMem_Free(self->parts);
    PyMem_Free(self->last);
    PyMem_Free(self->groups);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

static Py_ssize_t
ranking_length(Ranking *self)
{
    return self->count;
}

/* Filling. */

static int
compare_ranked(const void *one, const void *other)
{
    const Ranked *first = one, *second = other;
    if (first->score != second->score)
        return first->score < second->score ? -1 : 1;
    PyObject *member = second->member;
    return is_before(first->member, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member)) ? -1 : 1;
}

/* Append entries in parts that are not full. Return 0 with an exception. */
static int
append_ranked(Ranking *self, const Ranked *entries, Py_ssize_t count)
{
    Py_ssize_t most = self->largest * 3 / 4;
    while (count) {
        Py_ssize_t parts = (count + most - 1) / most, many = (count + parts - 1) / parts;
        Py_ssize_t at = self->size;
        if (!insert_part(self, at, many))
            return 0;
        memcpy(self->parts[at].entries, entries, many * sizeof *entries);
        self->parts[at].count = many;
        self->count += many;
        note_last(self, at);
        for (Py_ssize_t step = 0; step < many; step++) {
            Py_INCREF(entries[step].member);
            self->held += weigh_object(entries[step].member);
        }
        entries += many;
        count -= many;
    }
    return 1;
}

static PyObject *
ranking_fill(Ranking *self, PyObject *source)
{
    if (!PyDict_Check(source) || self->count) {
        PyErr_SetString(PyExc_TypeError, "fill takes a dict, and no members must be there");
        return NULL;
    }
    Py_ssize_t count = 0;
    Ranked *entries = PyMem_Malloc(PyDict_GET_SIZE(source) * sizeof *entries);
    if (entries == NULL)
        return PyErr_NoMemory();
    PyObject *member, *score;
    int is_well = 1, is_sorted = 1;
    for (Py_ssize_t at = 0; is_well && PyDict_Next(source, &at, &member, &score); count++) {
        is_well = check_item(member, score);
        if (is_well)
            entries[count] = (Ranked){PyFloat_AS_DOUBLE(score), member};
        is_sorted = is_well && is_sorted
                    && (!count || compare_ranked(&entries[count - 1], &entries[count]) < 0);
    }
    if (is_well && !is_sorted)
        qsort(entries, count, sizeof *entries, compare_ranked);
    while (count / self->largest > self->largest * 32)
        self->largest *= 2;
    is_well = is_well && append_ranked(self, entries, count);
    PyMem_Free(entries);
    return is_well ? Py_NewRef(Py_None) : NULL;
}

static PyObject *
ranking_copy(Ranking *self, PyObject *unused)
{
    Ranking *other = (Ranking *)ranking_new(Py_TYPE(self), NULL, NULL);
    if (other == NULL)
        return NULL;
    other->largest = self->largest;
    for (Py_ssize_t at = 0; at < self->size; at++) {
        if (!append_ranked(other, self->parts[at].entries, self->parts[at].count)) {
            Py_DECREF(other);
            return NULL;
        }
    }
    return (PyObject *)other;
}

/* Changing. */

/* Add a member, which must be new. Return 0 with an exception. */
static int
insert_ranked(Ranking *self, double score, PyObject *member)
{
    if (!add_ranked(self, search_member(self, score, member), score, member))
        return 0;
    Py_INCREF(member);
    self->held += weigh_object(member);
    return 1;
}

static PyObject *
ranking_insert(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score) || !insert_ranked(self, score, arguments[1]))
        return NULL;
    Py_RETURN_TRUE;
}

static PyObject *
ranking_take(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score))
        return NULL;
    Spot spot = search_member(self, score, arguments[1]);
    Ranked *entry = require_ranked(self, spot, score, arguments[1]);
    if (entry == NULL)
        return NULL;
    release_ranked(self, entry, 1);
    remove_ranked(self, spot, 1);
    tidy_part(self, spot.part);
    Py_RETURN_NONE;
}

/* Change the score of a member. Return 0 with an exception. */
static int
move_ranked(Ranking *self, double old, double score, PyObject *member)
{
    Spot from = search_member(self, old, member);
    Ranked *entry = require_ranked(self, from, old, member);
    if (entry == NULL)
        return 0;
    Ranked moved = {score, entry->member}; /* Others share this object. */
    Spot to = search_member(self, score, member);
    if (from.part == to.part) {
        Ranked *entries = self->parts[to.part].entries;
        if (to.at > from.at) {
            to.at--;
            memmove(entry, entry + 1, (to.at - from.at) * sizeof *entry);
        } else {
            memmove(entries + to.at + 1, entries + to.at, (from.at - to.at) * sizeof *entry);
        }
        entries[to.at] = moved;
        note_last(self, to.part);
        return 1;
    }
    Py_ssize_t size = self->size;
    if (!add_ranked(self, to, moved.score, moved.member))
        return 0;
    if (from.part > to.part)
        from.part += self->size - size;
    remove_ranked(self, from, 1);
    tidy_part(self, from.part);
    return 1;
}

static PyObject *
ranking_move(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double scores[2];
    if (!read_scores(arguments, count, 2, 1, scores)
        || !move_ranked(self, scores[0], scores[1], arguments[2]))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
ranking_put(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    Py_ssize_t at;
    unsigned char *entry;
    if (count != 3 || !Py_IS_TYPE(arguments[0], &ScoreMapType)) {
        PyErr_SetString(PyExc_TypeError, "put takes a map, a score and a member");
        return NULL;
    }
    Buckets *map = (Buckets *)arguments[0];
    PyObject *member = arguments[2];
    if (!read_scores(arguments + 1, 2, 1, 1, &score) || !seek_score(map, member, &at, &entry))
        return NULL;
    if (entry == NULL) {
        if (!add_score(map, at, score, member))
            return NULL;
        if (!insert_ranked(self, score, member)) {
            drop_score(map, member);
            return NULL;
        }
        return PyLong_FromSsize_t(map->room + self->overhead);
    }
    if (read_entry_score(entry) == score)
        return PyLong_FromLong(SAME);
    if (!move_ranked(self, read_entry_score(entry), score, load_object(entry + MEMBER_PLACE)))
        return NULL;
    memcpy(entry + SCORE_PLACE, &score, sizeof score);
    return PyLong_FromLong(MOVED);
}

static PyObject *
ranking_drop_last(Ranking *self, PyObject *number)
{
    Py_ssize_t count = PyLong_AsSsize_t(number);
    if (count == -1 && PyErr_Occurred())
        return NULL;
    if (count > 0 && self->count)
        cut_ranked(self, Py_MAX(self->count - count, 0), self->count);
    Py_RETURN_NONE;
}

/* Ranks. */

static PyObject *
ranking_rank(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score))
        return NULL;
    return PyLong_FromSsize_t(find_rank_of(self, search_member(self, score, arguments[1])));
}

static PyObject *
ranking_count_below(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 0, &score))
        return NULL;
    return PyLong_FromSsize_t(find_rank_of(self, search_ranked(self, score, "", 0)));
}

static PyObject *
ranking_count_through(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 0, &score))
        return NULL;
    return PyLong_FromSsize_t(find_rank_of(self, search_ranked(self, score, NULL, 0)));
}

static PyObject *
ranking_first_score(Ranking *self, PyObject *unused)
{
    if (self->count)
        return PyFloat_FromDouble(self->parts[0].entries[0].score);
    PyErr_SetString(PyExc_IndexError, "there are no members");
    return NULL;
}

static PyObject *
ranking_last_score(Ranking *self, PyObject *unused)
{
    return self->count ? PyFloat_FromDouble(self->last[self->size - 1].score)
                       : ranking_first_score(self, unused);
}

/* Ranges. */

/* Visit the entries of a range, one part after the other. Return the next ones, or NULL. */
static const Ranked *
next_entries(const Ranking *self, Spot *spot, Py_ssize_t left, Py_ssize_t *count)
{
    if (!left)
        return NULL;
    const Part *part = &self->parts[spot->part++];
    const Ranked *entries = part->entries + spot->at;
    *count = Py_MIN(left, part->count - spot->at);
    spot->at = 0;
    return entries;
}

static PyObject *
load_ranked_member(const Ranked *entry)
{
    return refer_to(entry->member);
}

static PyObject *
load_ranked(const Ranked *entry)
{
    return make_pair(PyFloat_FromDouble(entry->score), refer_to(entry->member));
}

static PyObject *
list_ranked(Ranking *self, size_t start, size_t stop, PyObject *(*load)(const Ranked *))
{
    PyObject *found = PyList_New(stop - start);
    Spot spot = found == NULL || start == stop ? (Spot){0, 0} : find_spot(self, start);
    Py_ssize_t at = 0, left = stop - start, count;
    const Ranked *entries;
    while (found != NULL && (entries = next_entries(self, &spot, left, &count)) != NULL) {
        left -= count;
        for (; found != NULL && count; count--) {
            PyObject *item = load(entries++);
            if (item == NULL)
                Py_CLEAR(found);
            else
                PyList_SET_ITEM(found, at++, item);
        }
    }
    return found;
}

static PyObject *
ranking_members(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    return list_ranked(self, start, stop, load_ranked_member);
}

static PyObject *
ranking_entries(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    return list_ranked(self, start, stop, load_ranked);
}

static PyObject *
ranking_keys(Ranking *self, PyObject *const *arguments, Py_ssize_t arity)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, arity, &start, &stop))
        return NULL;
    PyObject *keys = PyBytes_FromStringAndSize(NULL, (stop - start) * sizeof(double));
    if (keys == NULL || start == stop)
        return keys;
    Spot spot = find_spot(self, start);
    Py_ssize_t left = stop - start, count;
    char *to = PyBytes_AS_STRING(keys);
    for (const Ranked *entries; (entries = next_entries(self, &spot, left, &count)) != NULL;) {
        left -= count;
        for (; count; count--, to += sizeof(double))
            memcpy(to, &entries++->score, sizeof(double));
    }
    return keys;
}

static PyObject *
ranking_cut(Ranking *self, PyObject *const *arguments, Py_ssize_t count)
{
    size_t start, stop;
    if (!read_range(self->count, arguments, count, &start, &stop))
        return NULL;
    PyObject *entries = list_ranked(self, start, stop, load_ranked);
    if (entries != NULL && start < stop)
        cut_ranked(self, start, stop);
    return entries;
}

static PyObject *
ranking_room(Ranking *self, void *closure)
{
    return PyLong_FromSsize_t(self->overhead + self->held);
}

static PyObject *
ranking_sizeof(Ranking *self, PyObject *unused)
{
    return PyLong_FromSize_t(Py_TYPE(self)->tp_basicsize + self->overhead);
}

static PyMethodDef ranking_methods[] = {
    {"fill", (PyCFunction)ranking_fill, METH_O, NULL},
    {"copy", (PyCFunction)ranking_copy, METH_NOARGS, NULL},
    {"insert", (PyCFunction)(void (*)(void))ranking_insert, METH_FASTCALL, NULL},
    {"take", (PyCFunction)(void (*)(void))ranking_take, METH_FASTCALL, NULL},
    {"move", (PyCFunction)(void (*)(void))ranking_move, METH_FASTCALL, NULL},
    {"put", (PyCFunction)(void (*)(void))ranking_put, METH_FASTCALL, NULL},
    {"cut", (PyCFunction)(void (*)(void))ranking_cut, METH_FASTCALL, NULL},
    {"drop_last", (PyCFunction)ranking_drop_last, METH_O, NULL},
    {"rank", (PyCFunction)(void (*)(void))ranking_rank, METH_FASTCALL, NULL},
    {"count_below", (PyCFunction)(void (*)(void))ranking_count_below, METH_FASTCALL, NULL},
    {"count_through", (PyCFunction)(void (*)(void))ranking_count_through, METH_FASTCALL, NULL},
    {"first_score", (PyCFunction)ranking_first_score, METH_NOARGS, NULL},
    {"last_score", (PyCFunction)ranking_last_score, METH_NOARGS, NULL},
    {"members", (PyCFunction)(void (*)(void))ranking_members, METH_FASTCALL, NULL},
    {"entries", (PyCFunction)(void (*)(void))ranking_entries, METH_FASTCALL, NULL},
    {"keys", (PyCFunction)(void (*)(void))ranking_keys, METH_FASTCALL, NULL},
    {"__sizeof__", (PyCFunction)ranking_sizeof, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef ranking_attributes[] = {
    {"overhead", T_PYSSIZET, offsetof(Ranking, overhead), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyGetSetDef ranking_getters[] = {
    {"room", (getter)ranking_room, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PySequenceMethods ranking_sequence = {
    .sq_length = (lenfunc)ranking_length,
};

static PyTypeObject RankingType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Ranking",
    .tp_basicsize = sizeof(Ranking),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = ranking_new,
    .tp_dealloc = (destructor)ranking_dealloc,
    .tp_as_sequence = &ranking_sequence,
    .tp_methods = ranking_methods,
    .tp_members = ranking_attributes,
    .tp_getset = ranking_getters,
};
