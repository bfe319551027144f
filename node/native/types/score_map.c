#include "types/score_map.h"

#include "base/cow.h"
#include "types/zset_args.h"

/* Return the tag of a member, given its hash: one byte that rules out most mismatches. */
static inline unsigned char
score_map_tag(Py_hash_t hash)
{
    return (uint64_t)hash >> 56;
}

static size_t
score_map_entry_size(const unsigned char *Py_UNUSED(entry))
{
    return SCORE_MAP_ENTRY_BYTES;
}

static Py_hash_t
score_map_entry_hash(const unsigned char *entry)
{
    return PyObject_Hash(score_map_entry_member(entry));
}

static PyObject *
score_map_entry_key(const unsigned char *entry)
{
    return cow_bytes_ref(score_map_entry_member(entry));
}

static int
score_map_entry_objects(const unsigned char *entry, const unsigned char **pointers)
{
    *pointers = entry + SCORE_MAP_MEMBER_OFFSET;
    return 1;
}

static const BucketLayout score_map_layout = {
    score_map_entry_size,
    score_map_entry_hash,
    score_map_entry_key,
    score_map_entry_objects,
};

int
score_map_find(Buckets *self, PyObject *member, Py_ssize_t *index, unsigned char **entry)
{
    if (!py_check_bytes("a member", member))
        return 0;
    Py_hash_t hash = PyObject_Hash(member);
    unsigned char tag = score_map_tag(hash);
    *index = buckets_index(self, hash);
    *entry = NULL;
    Bucket *bucket = *buckets_slot(self, *index);
    if (bucket == NULL)
        return 1;
    for (unsigned char *each = bucket->data; each < bucket->data + bucket->size;
         each += SCORE_MAP_ENTRY_BYTES) {
        if (*each != tag)
            continue;
        PyObject *stored = score_map_entry_member(each);
        if (stored == member || slice_equal(slice_of(stored), slice_of(member))) {
            *entry = each;
            return 1;
        }
    }
    return 1;
}

int
score_map_append(Buckets *self, Py_ssize_t index, double score, PyObject *member)
{
    assert(index == buckets_index(self, PyObject_Hash(member)));
    unsigned char *entry = buckets_append(self, index, SCORE_MAP_ENTRY_BYTES);
    if (entry == NULL)
        return 0;
    *entry = score_map_tag(PyObject_Hash(member));
    score_map_set_entry_score(entry, score);
    memcpy(entry + SCORE_MAP_MEMBER_OFFSET, &member, sizeof member);
    buckets_retain(self, member);
    buckets_commit(self, &score_map_layout, index);
    return 1;
}

/* Add a member or change its score. On failure, return 0 with an exception set. */
static int
score_map_set(Buckets *self, double score, PyObject *member)
{
    Py_ssize_t index;
    unsigned char *entry;
    if (!score_map_find(self, member, &index, &entry))
        return 0;
    if (entry == NULL)
        return score_map_append(self, index, score, member);
    score_map_set_entry_score(entry, score);
    return 1;
}

int
score_map_remove(Buckets *self, PyObject *member)
{
    Py_ssize_t index;
    unsigned char *entry;
    if (!score_map_find(self, member, &index, &entry))
        return 0;
    if (entry == NULL) {
        PyErr_SetObject(PyExc_KeyError, member);
        return 0;
    }
    buckets_remove(self, &score_map_layout, index, entry);
    return 1;
}

/* Methods. */

static int
score_map_contains(Buckets *self, PyObject *member)
{
    Py_ssize_t index;
    unsigned char *entry;
    return score_map_find(self, member, &index, &entry) ? entry != NULL : -1;
}

static PyObject *
score_map_get(Buckets *self, PyObject *member)
{
    Py_ssize_t index;
    unsigned char *entry;
    if (!score_map_find(self, member, &index, &entry))
        return NULL;
    return entry == NULL ? Py_NewRef(Py_None) : PyFloat_FromDouble(score_map_entry_score(entry));
}

static PyObject *
score_map_prefetch(Buckets *self, PyObject *members)
{
    if (!PyList_Check(members))
        return PyErr_Format(PyExc_TypeError, "expected a list of members");
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(members); at++) {
        PyObject *member = PyList_GET_ITEM(members, at);
        if (PyBytes_CheckExact(member))
            PREFETCH(*buckets_slot(self, buckets_index(self, PyObject_Hash(member))));
    }
    Py_RETURN_NONE;
}

static PyObject *
score_map_put(Buckets *self, PyObject *const *args, Py_ssize_t nargs)
{
    double score;
    if (!zset_args_read_scores(args, nargs, 1, 1, &score) || !score_map_set(self, score, args[1]))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
score_map_fill(Buckets *self, PyObject *source)
{
    if (!PyDict_Check(source)) {
        PyErr_SetString(PyExc_TypeError, "fill takes a dict");
        return NULL;
    }
    buckets_reserve(self, PyDict_GET_SIZE(source));
    PyObject *member, *score;
    for (Py_ssize_t position = 0; PyDict_Next(source, &position, &member, &score);)
        if (!zset_args_check_item(member, score)
            || !score_map_set(self, PyFloat_AS_DOUBLE(score), member))
            return NULL;
    buckets_shrink(self);
    Py_RETURN_NONE;
}

static PyObject *
score_map_delete(Buckets *self, PyObject *member)
{
    return score_map_remove(self, member) ? Py_NewRef(Py_None) : NULL;
}

static PyObject *
score_map_names(Buckets *self, PyObject *number)
{
    return buckets_keys(self, &score_map_layout, number);
}

static PyObject *
score_map_draw(Buckets *self, PyObject *number)
{
    return buckets_sample_key(self, &score_map_layout, number);
}

static PyObject *
score_map_copy(Buckets *self, PyObject *Py_UNUSED(ignored))
{
    return buckets_copy(self, &score_map_layout);
}

static PyObject *
score_map_drain(Buckets *self, PyObject *number)
{
    return buckets_drain(self, &score_map_layout, number);
}

static PyObject *
score_map_defragment(Buckets *self, PyObject *number)
{
    return buckets_defragment(self, &score_map_layout, number);
}

static void
score_map_dealloc(Buckets *self)
{
    buckets_dealloc(self, &score_map_layout);
}

static PyMethodDef score_map_methods[] = {
    PY_METHOD("get", score_map_get, METH_O),
    PY_METHOD("prefetch", score_map_prefetch, METH_O),
    PY_METHOD("put", score_map_put, METH_FASTCALL),
    PY_METHOD("fill", score_map_fill, METH_O),
    PY_METHOD("delete", score_map_delete, METH_O),
    PY_METHOD("names", score_map_names, METH_O),
    PY_METHOD("draw", score_map_draw, METH_O),
    PY_METHOD("defragment", score_map_defragment, METH_O),
    PY_METHOD("copy", score_map_copy, METH_NOARGS),
    PY_METHOD("drain", score_map_drain, METH_O),
    PY_METHOD("__sizeof__", buckets_sizeof, METH_NOARGS),
    {0},
};

static PySequenceMethods score_map_sequence = {
    .sq_length = (lenfunc)buckets_length,
    .sq_contains = (objobjproc)score_map_contains,
};

PyTypeObject score_map_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.ScoreMap",
    .tp_basicsize = sizeof(Buckets),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = PyType_GenericNew,
    .tp_dealloc = (destructor)score_map_dealloc,
    .tp_as_sequence = &score_map_sequence,
    .tp_methods = score_map_methods,
    .tp_members = buckets_members,
    .tp_getset = buckets_getters,
};
