/* The elements of hashes, sets, sorted sets and lists, packed: fields.py, members.py,
   short_scores.py, ranking.py and list_elements.py describe them, and have versions in Python. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <math.h>
#include <stdint.h>
#include <string.h>
#include <structmember.h>

#include "blocks.h"
#include "buckets.h"
#include "field.h"
#include "integers.h"
#include "members.h"
#include "replies.h"
#include "scores.h"
#include "score_map.h"
#include "ranking.h"
#include "elements.h"

/* Where a field is, or would be added. */
typedef struct {
    Py_hash_t hash;
    Py_ssize_t bucket;
    unsigned char *entry; /* or NULL */
} Place;

/* Return 0 with an exception if `name` is not bytes. */
static int
seek(Buckets *self, PyObject *name, Place *place)
{
    if (!PyBytes_Check(name)) {
        PyErr_SetString(PyExc_TypeError, "a field must be bytes");
        return 0;
    }
    place->hash = PyObject_Hash(name);
    place->entry = NULL;
    place->bucket = self->spread == NULL ? 0 : locate(self, place->hash);
    Bucket *bucket = *find_bucket(self, place->bucket);
    if (bucket == NULL)
        return 1;
    const char *text = PyBytes_AS_STRING(name);
    Py_ssize_t size = PyBytes_GET_SIZE(name);
    unsigned char tag = (uint64_t)place->hash >> 56;
    unsigned char *entry = bucket->data, *end = entry + bucket->size;
    while (entry < end) {
        if (entry[TAG] == tag && has_name(entry, text, size)) {
            place->entry = entry;
            return 1;
        }
        entry += entry_size(entry);
    }
    return 1;
}

static int
fields_contains(Buckets *self, PyObject *name)
{
    Place place;
    return seek(self, name, &place) ? place.entry != NULL : -1;
}

static PyObject *
fields_get(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    Place place;
    if (count < 1 || count > 2) {
        PyErr_SetString(PyExc_TypeError, "get takes a field and a default");
        return NULL;
    }
    if (!seek(self, arguments[0], &place))
        return NULL;
    if (place.entry == NULL)
        return Py_NewRef(count == 2 ? arguments[1] : Py_None);
    return entry_text(place.entry);
}

/* Set a field. Return 0 with an exception. Otherwise `time` is -1 if the field is new, or else the
   time that it no longer has, or 0. */
static int
put(Buckets *self, PyObject *name, PyObject *text, int keep, int64_t *time)
{
    Place place;
    if (!PyBytes_Check(text)) {
        PyErr_SetString(PyExc_TypeError, "a value must be bytes");
        return 0;
    }
    if (!seek(self, name, &place))
        return 0;
    unsigned char *entry = place.entry;
    Bucket *bucket = *find_bucket(self, place.bucket);
    size_t text_size = stored_size(text);
    if (entry == NULL) {
        size_t name_size = stored_size(name);
        entry = splice(self, place.bucket, bucket == NULL ? 0 : bucket->size, 0,
                       HEAD + name_size + text_size);
        if (entry == NULL)
            return 0;
        entry[TAG] = (uint64_t)place.hash >> 56;
        entry[NAME_SIZE] = name_size;
        entry[TEXT_SIZE] = text_size;
        entry[KIND] = store(self, entry + HEAD, name) ? NAME_APART : 0;
        if (store(self, entry + HEAD + name_size, text))
            entry[KIND] |= TEXT_APART;
        grow(self, &field_layout, place.bucket);
        *time = -1;
        return 1;
    }
    int64_t old_time = entry_time(entry);
    int lasts = old_time && keep;
    PyObject *old = entry[KIND] & TEXT_APART ? load_object(text_place(entry)) : NULL;
    size_t offset = text_place(entry) - bucket->data;
    size_t before = entry[TEXT_SIZE] + (old_time ? 8 : 0), after = text_size + (lasts ? 8 : 0);
    if (before != after) {
        size_t start = entry - bucket->data;
        if (splice(self, place.bucket, offset, before, after) == NULL)
            return 0;
        bucket = *find_bucket(self, place.bucket);
        entry = bucket->data + start;
    }
    entry[TEXT_SIZE] = text_size;
    entry[KIND] &= NAME_APART;
    if (store(self, bucket->data + offset, text))
        entry[KIND] |= TEXT_APART;
    if (lasts) {
        entry[KIND] |= EXPIRES;
        memcpy(bucket->data + offset + text_size, &old_time, 8);
    }
    release(self, old);
    *time = lasts ? 0 : old_time;
    return 1;
}

static PyObject *
fields_put(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    int64_t time;
    if (count != 3) {
        PyErr_SetString(PyExc_TypeError, "put takes a field, a value, and a bool");
        return NULL;
    }
    if (!put(self, arguments[0], arguments[1], arguments[2] == Py_True, &time))
        return NULL;
    return PyLong_FromLongLong(time);
}

static PyObject *
fields_fill(Buckets *self, PyObject *words)
{
    Py_ssize_t longest = 0;
    int64_t time;
    if (!PyList_Check(words)) {
        PyErr_SetString(PyExc_TypeError, "fill takes a list");
        return NULL;
    }
    reserve(self, PyList_GET_SIZE(words) / 2);
    for (Py_ssize_t at = 0; at + 1 < PyList_GET_SIZE(words); at += 2) {
        PyObject *name = PyList_GET_ITEM(words, at), *text = PyList_GET_ITEM(words, at + 1);
        if (!put(self, name, text, 0, &time))
            return NULL;
        longest = Py_MAX(longest, Py_MAX(PyBytes_GET_SIZE(name), PyBytes_GET_SIZE(text)));
    }
    settle(self);
    return PyLong_FromSsize_t(longest);
}

static PyObject *
fields_delete(Buckets *self, PyObject *name)
{
    Place place;
    if (!seek(self, name, &place))
        return NULL;
    if (place.entry == NULL)
        return PyLong_FromLong(-1);
    int64_t time = entry_time(place.entry);
    PyObject *objects[2];
    int many = entry_objects(place.entry, objects);
    cut(self, place.bucket, place.entry, entry_size(place.entry));
    while (many--)
        release(self, objects[many]);
    return PyLong_FromLongLong(time);
}

static PyObject *
fields_time(Buckets *self, PyObject *name)
{
    Place place;
    if (!seek(self, name, &place))
        return NULL;
    return PyLong_FromLongLong(place.entry == NULL ? 0 : entry_time(place.entry));
}

static PyObject *
fields_set_time(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    Place place;
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "set_time takes a field and a time");
        return NULL;
    }
    int64_t time = PyLong_AsLongLong(arguments[1]);
    if ((time == -1 && PyErr_Occurred()) || !seek(self, arguments[0], &place))
        return NULL;
    if (place.entry == NULL) {
        PyErr_SetObject(PyExc_KeyError, arguments[0]);
        return NULL;
    }
    int64_t old = entry_time(place.entry);
    Bucket *bucket = *find_bucket(self, place.bucket);
    size_t start = place.entry - bucket->data;
    size_t offset = text_place(place.entry) + place.entry[TEXT_SIZE] - bucket->data;
    if (!time != !old && splice(self, place.bucket, offset, old ? 8 : 0, time ? 8 : 0) == NULL)
        return NULL;
    bucket = *find_bucket(self, place.bucket);
    if (time) {
        bucket->data[start + KIND] |= EXPIRES;
        memcpy(bucket->data + offset, &time, 8);
    } else {
        bucket->data[start + KIND] &= ~EXPIRES;
    }
    return PyLong_FromLongLong(old);
}

/* Append fields, values, or both of all entries in a bucket. Return 0 with an exception. */
enum { NAMES = 1, TEXTS = 2 };

static int
collect(const Bucket *bucket, int what, PyObject *found, Py_ssize_t *at)
{
    if (bucket == NULL)
        return 1;
    for (size_t offset = 0; offset < bucket->size; offset += entry_size(bucket->data + offset)) {
        const unsigned char *entry = bucket->data + offset;
        if (what & NAMES) {
            PyObject *name = entry_name(entry);
            if (name == NULL)
                return 0;
            PyList_SET_ITEM(found, (*at)++, name);
        }
        if (what & TEXTS) {
            PyObject *text = entry_text(entry);
            if (text == NULL)
                return 0;
            PyList_SET_ITEM(found, (*at)++, text);
        }
    }
    return 1;
}

/* Return a list for one bucket, or for all of them if `number` is -1. */
static PyObject *
list_parts(Buckets *self, PyObject *number, int what)
{
    Py_ssize_t first, end, at = 0, count = choose(self, number, &first, &end);
    if (count < 0)
        return NULL;
    PyObject *found = PyList_New(what == (NAMES | TEXTS) ? 2 * count : count);
    if (found == NULL)
        return NULL;
    for (; first < end; first++) {
        if (!collect(*find_bucket(self, first), what, found, &at)) {
            Py_DECREF(found);
            return NULL;
        }
    }
    return found;
}

static PyObject *
fields_names(Buckets *self, PyObject *number)
{
    return list_parts(self, number, NAMES);
}

static PyObject *
fields_texts(Buckets *self, PyObject *number)
{
    return list_parts(self, number, TEXTS);
}

static PyObject *
fields_entries(Buckets *self, PyObject *number)
{
    return list_parts(self, number, NAMES | TEXTS);
}

static PyObject *
fields_draw(Buckets *self, PyObject *number)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!draw(self, &field_layout, number, &at, &entry))
        return NULL;
    return entry == NULL ? Py_NewRef(Py_None) : entry_name(entry);
}

static PyObject *
fields_copy(Buckets *self, PyObject *unused)
{
    return copy(self, &field_layout);
}

static PyObject *
fields_unpack(Buckets *self, PyObject *packed)
{
    return unpack(self, packed, load_fields);
}

static PyObject *
fields_drain(Buckets *self, PyObject *number)
{
    return drain(self, &field_layout, number);
}

static void
fields_dealloc(Buckets *self)
{
    destroy(self, &field_layout);
}

static PyMethodDef fields_methods[] = {
    {"get", (PyCFunction)(void (*)(void))fields_get, METH_FASTCALL, NULL},
    {"put", (PyCFunction)(void (*)(void))fields_put, METH_FASTCALL, NULL},
    {"fill", (PyCFunction)fields_fill, METH_O, NULL},
    {"delete", (PyCFunction)fields_delete, METH_O, NULL},
    {"time", (PyCFunction)fields_time, METH_O, NULL},
    {"set_time", (PyCFunction)(void (*)(void))fields_set_time, METH_FASTCALL, NULL},
    {"names", (PyCFunction)fields_names, METH_O, NULL},
    {"texts", (PyCFunction)fields_texts, METH_O, NULL},
    {"entries", (PyCFunction)fields_entries, METH_O, NULL},
    {"draw", (PyCFunction)fields_draw, METH_O, NULL},
    {"copy", (PyCFunction)fields_copy, METH_NOARGS, NULL},
    {"unpack", (PyCFunction)fields_unpack, METH_O, NULL},
    {"drain", (PyCFunction)fields_drain, METH_O, NULL},
    {"__sizeof__", (PyCFunction)buckets_sizeof, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef fields_members[] = {
    {"room", T_PYSSIZET, offsetof(Buckets, room), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PySequenceMethods fields_sequence = {
    .sq_length = (lenfunc)buckets_length,
    .sq_contains = (objobjproc)fields_contains,
};

static PyTypeObject FieldsType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Fields",
    .tp_basicsize = sizeof(Buckets),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = make_buckets,
    .tp_dealloc = (destructor)fields_dealloc,
    .tp_as_sequence = &fields_sequence,
    .tp_methods = fields_methods,
    .tp_members = fields_members,
    .tp_getset = buckets_getters,
};

/* For the key table. */
static const Packing packing[KINDS] = {
    [HASH] = {save_fields, load_fields},
    [SET] = {save_members, load_members},
    [SORTED_SET] = {save_scores, load_scores},
    [LIST] = {save_elements, load_elements},
};

static PyMethodDef functions[] = {
    {"copy_texts", copy_texts, METH_NOARGS},
    {NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.containers",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit_containers(void)
{
    PyObject *module = PyModule_Create(&definition);
    PyObject *capsule = PyCapsule_New((void *)packing, PACKING, NULL);
    if (module != NULL
        && (PyModule_AddType(module, &FieldsType) < 0 || PyModule_AddType(module, &MembersType) < 0
            || PyModule_AddType(module, &ScoresType) < 0
            || PyModule_AddType(module, &ScoreMapType) < 0
            || PyModule_AddType(module, &RankingType) < 0
            || PyModule_AddType(module, &ElementsType) < 0
            || PyModule_AddObjectRef(module, "packing", capsule) < 0))
        Py_CLEAR(module);
    Py_XDECREF(capsule);
    return module;
}
