#include "keyspace/entry.h"

/* Return whether a string of `size` bytes should be stored in the entry itself, after a key of
   `key_size` bytes. */
static int
entry_fits_inline(size_t key_size, size_t size)
{
    return size <= ENTRY_ALWAYS_INLINE_BYTES
           || offsetof(Entry, data) + key_size + size <= ALLOC_MAX_SMALL_BYTES;
}

int
entry_should_inline(size_t key_size, PyObject *value)
{
    return PyBytes_CheckExact(value) && entry_fits_inline(key_size, PyBytes_GET_SIZE(value));
}

PyObject *
entry_load_key(Entry *entry)
{
    return PyBytes_FromStringAndSize((char *)entry->data, entry->key_size);
}

FORCE_INLINE PyObject *
entry_load_value(Entry *entry)
{
    if (entry->value_size == ENTRY_OBJECT)
        return Py_NewRef(entry_object(entry));
    if (entry_is_external(entry))
        return cow_bytes_ref(entry_object(entry));
    return slice_to_bytes(entry_inline_value(entry));
}

void
entry_store_value(Entry *entry, PyObject *value, Py_ssize_t *memory)
{
    assert(entry->value_size == 0);
    if (PyBytes_CheckExact(value) && PyBytes_GET_SIZE(value) <= entry->capacity) {
        entry->value_size = PyBytes_GET_SIZE(value);
        memcpy(entry_value_address(entry), PyBytes_AS_STRING(value), entry->value_size);
        return;
    }
    entry->value_size = ENTRY_OBJECT;
    if (PyBytes_CheckExact(value)) {
        entry->value_size = ENTRY_EXTERNAL;
        *memory += alloc_bytes_size(value);
    }
    Py_INCREF(value);
    memcpy(entry_value_address(entry), &value, sizeof value);
}

PyObject *
entry_remove_value(Entry *entry, Py_ssize_t *memory)
{
    PyObject *old = NULL;
    if (entry->value_size == ENTRY_OBJECT)
        old = entry_object(entry);
    else if (entry_is_external(entry)) {
        *memory -= alloc_bytes_size(entry_object(entry));
        Py_DECREF(entry_object(entry));
    }
    entry->value_size = 0;
    return old == NULL ? Py_NewRef(Py_None) : old;
}

/* Create an entry that has no value yet, with space for a value of at least `capacity` bytes. On
   failure, return NULL with an exception set. */
static Entry *
entry_alloc(Slice key, size_t capacity, Py_ssize_t *memory)
{
    assert(key.size <= ENTRY_MAX_KEY_BYTES && capacity < 1 << ENTRY_KIND_SHIFT);
    size_t size =
        alloc_round_up(offsetof(Entry, data) + key.size + Py_MAX(capacity, sizeof(PyObject *)));
    Entry *entry = PyObject_Malloc(size);
    if (entry == NULL)
        return (Entry *)PyErr_NoMemory();
    PyObject_Init((PyObject *)entry, &entry_type);
    entry->next = NULL;
    entry->deadline_index = -1;
    entry->index_position = 0;
    entry->key_size = key.size;
    entry->capacity = size - offsetof(Entry, data) - key.size;
    entry->value_size = 0;
    memcpy(entry->data, key.data, key.size);
    *memory += alloc_size(size);
    return entry;
}

Entry *
entry_new(Slice key, PyObject *value, Py_ssize_t *memory)
{
    size_t capacity = entry_should_inline(key.size, value) ? PyBytes_GET_SIZE(value) : 0;
    Entry *entry = entry_alloc(key, capacity, memory);
    if (entry != NULL)
        entry_store_value(entry, value, memory);
    return entry;
}

Entry *
entry_new_string(Slice key, Slice value, Py_ssize_t *memory)
{
    if (!entry_fits_inline(key.size, value.size)) {
        PyObject *bytes = slice_to_bytes(value);
        Entry *entry = bytes == NULL ? NULL : entry_new(key, bytes, memory);
        Py_XDECREF(bytes);
        return entry;
    }
    Entry *entry = entry_alloc(key, value.size, memory);
    if (entry != NULL) {
        memcpy(entry_value_address(entry), value.data, value.size);
        entry->value_size = value.size;
    }
    return entry;
}

PyObject *
entry_discard(Entry *entry, Py_ssize_t *memory)
{
    assert(entry->deadline_index < 0);
    PyObject *old = entry_remove_value(entry, memory);
    *memory -= alloc_size(entry_block_size(entry));
    Py_DECREF(entry);
    return old;
}

/* The Python type. */

static void
entry_dealloc(Entry *entry)
{
    if (entry_is_external(entry))
        Py_DECREF(entry_object(entry));
    PyObject_Free(entry);
}

static PyObject *
entry_get_key(Entry *entry, void *Py_UNUSED(closure))
{
    return entry_load_key(entry);
}

static PyObject *
entry_get_value(Entry *entry, void *Py_UNUSED(closure))
{
    return entry_is_packed(entry) ? Py_NewRef(Py_None) : entry_load_value(entry);
}

static PyObject *
entry_get_memory(Entry *entry, void *Py_UNUSED(closure))
{
    Py_ssize_t size = alloc_size(entry_block_size(entry));
    if (entry_is_external(entry) && entry->value_size != ENTRY_OBJECT)
        size += alloc_bytes_size(entry_object(entry));
    return PyLong_FromSsize_t(size);
}

static PyGetSetDef entry_getters[] = {
    PY_GETTER("key", entry_get_key),
    PY_GETTER("value", entry_get_value),
    PY_GETTER("memory", entry_get_memory),
    {0},
};

static PyMemberDef entry_members[] = {
    {"index_position", T_INT, offsetof(Entry, index_position), 0, NULL},
    {0},
};

PyTypeObject entry_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.key_table.Entry",
    .tp_basicsize = offsetof(Entry, data),
    .tp_dealloc = (destructor)entry_dealloc,
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_DISALLOW_INSTANTIATION,
    .tp_getset = entry_getters,
    .tp_members = entry_members,
};
