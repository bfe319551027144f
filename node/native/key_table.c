/* The extension `key_table`: the keys of a database with their values, deadlines and access clocks.

   This file has the type KeyTable and its methods for single keys. keyspace/table.h describes the
   structure, key_table.pyi documents the methods, and keyspace/key_table.py has the fallback. */

#include "base/platform.h"

#include "base/number.h"
#include "base/pyutil.h"
#include "formats/key_slot.h"
#include "keyspace/compressed.h"
#include "keyspace/dump.h"
#include "keyspace/load.h"
#include "keyspace/marks.h"
#include "keyspace/packing.h"
#include "keyspace/scan.h"
#include "keyspace/slot_lists.h"
#include "keyspace/table.h"

/* Read a time in Unix milliseconds. On failure, return 0 with an exception set. */
static int
key_table_read_now(PyObject *number, int64_t *now)
{
    static PyIntCache cache;
    return py_read_cached_int(&cache, number, now);
}

/* Return the entry of a key, or NULL with an exception set: KeyError if it does not exist. */
static Entry *
key_table_require(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = *table_find(self, key);
    if (entry == NULL)
        PyErr_SetObject(PyExc_KeyError, key);
    return entry;
}

/* Reading. */

static inline PyObject *
key_table_look_up(KeyTable *self, PyObject *const *args, Py_ssize_t nargs,
                  PyObject *(*load)(KeyTable *, Entry *))
{
    if (!py_check_nargs(nargs, 3) || !table_check_key(args[0]))
        return NULL;
    int64_t now;
    if (!key_table_read_now(args[1], &now))
        return NULL;
    Entry *entry = *table_find(self, args[0]);
    if (entry == NULL || table_has_expired(self, entry, now))
        Py_RETURN_NONE;
    if (args[2] == Py_True)
        table_touch(entry, now);
    return load == NULL ? Py_NewRef(Py_True) : load(self, entry);
}

static PyObject *
key_table_find(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    return key_table_look_up(self, args, nargs, packing_use);
}

static PyObject *
key_table_read(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    return key_table_look_up(self, args, nargs, packing_read);
}

static PyObject *
key_table_probe(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    return key_table_look_up(self, args, nargs, NULL);
}

static PyObject *
key_table_find_many(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 3))
        return NULL;
    if (!PyList_Check(args[0])) {
        PyErr_SetString(PyExc_TypeError, "expected a list of words");
        return NULL;
    }
    int64_t now;
    if (!key_table_read_now(args[1], &now))
        return NULL;
    PyObject *argv = args[0];
    Py_ssize_t total = PyList_GET_SIZE(argv), at = 1;
    PyObject *found = PyList_New(total > 1 ? total - 1 : 0);
    if (found == NULL)
        return NULL;
    /* Looking up many keys is dominated by cache misses. So each step of the lookup is a short loop
       over a batch of keys, which lets the processor overlap their misses. */
    while (at < total) {
        Entry *entries[TABLE_BATCH_KEYS];
        Py_hash_t hashes[TABLE_BATCH_KEYS];
        int batch = total - at < TABLE_BATCH_KEYS ? total - at : TABLE_BATCH_KEYS;
        for (int i = 0; i < batch; i++) {
            PyObject *key = PyList_GET_ITEM(argv, at + i);
            if (!table_check_key(key)) {
                Py_DECREF(found);
                return NULL;
            }
            hashes[i] = PyObject_Hash(key);
            PREFETCH(&self->slots[table_slot_index(self, hashes[i])]);
        }
        for (int i = 0; i < batch; i++) {
            entries[i] = self->slots[table_slot_index(self, hashes[i])];
            PREFETCH(entries[i]);
        }
        for (int i = 0; i < batch; i++) {
            Entry *entry = entries[i];
            PyObject *key = PyList_GET_ITEM(argv, at + i);
            while (entry != NULL && !table_entry_matches(entry, hashes[i], slice_of(key)))
                entry = entry->next;
            PyObject *value = Py_None;
            if (entry == NULL || table_has_expired(self, entry, now))
                Py_INCREF(value);
            else {
                if (args[2] == Py_True)
                    table_touch(entry, now);
                value = packing_view(self, entry);
                if (value == NULL) {
                    Py_DECREF(found);
                    return NULL;
                }
            }
            PyList_SET_ITEM(found, at + i - 1, value);
        }
        at += batch;
    }
    return found;
}

/* Prefetch the slots and entries for the keys of an MSET, which are at the odd indexes of
   `argv`. */
static PyObject *
key_table_prefetch_keys(KeyTable *self, PyObject *argv)
{
    if (!PyList_Check(argv)) {
        PyErr_SetString(PyExc_TypeError, "expected a list of words");
        return NULL;
    }
    Py_ssize_t total = PyList_GET_SIZE(argv);
    for (int pass = 0; pass < 2; pass++) {
        for (Py_ssize_t at = 1; at < total; at += 2) {
            PyObject *key = PyList_GET_ITEM(argv, at);
            if (!table_check_key(key))
                return NULL;
            Entry **slot = &self->slots[table_slot_index(self, PyObject_Hash(key))];
            PREFETCH(pass ? (void *)*slot : (void *)slot, 1);
        }
    }
    Py_RETURN_NONE;
}

static inline void
key_table_prefetch_entry(Entry *entry)
{
    for (int offset = 0; entry != NULL && offset <= 128; offset += 64)
        PREFETCH((char *)entry + offset, 1);
}

/* Prefetch the keys of up to TABLE_BATCH_KEYS requests, starting at an index in a list. This
   guesses that a request's key is its first argument, or for EVAL and FCALL its third. */
static PyObject *
key_table_prefetch_requests(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 2))
        return NULL;
    Py_ssize_t from;
    if (!py_read_ssize(args[1], &from))
        return NULL;
    if (!PyList_Check(args[0]) || from < 0) {
        PyErr_SetString(PyExc_TypeError, "expected a list of requests and a position");
        return NULL;
    }
    if (self->count == 0)
        Py_RETURN_NONE; /* This is always the case on a router, which stores no keys. */
    Py_hash_t hashes[TABLE_BATCH_KEYS];
    Entry *entries[TABLE_BATCH_KEYS];
    int found = 0;
    Py_ssize_t end = Py_MIN(PyList_GET_SIZE(args[0]), from + TABLE_BATCH_KEYS);
    for (; from < end; from++) {
        PyObject *argv = PyList_GET_ITEM(args[0], from);
        if (!PyList_Check(argv) || PyList_GET_SIZE(argv) < 2)
            continue;
        PyObject *name = PyList_GET_ITEM(argv, 0), *key = PyList_GET_ITEM(argv, 1);
        if (PyList_GET_SIZE(argv) > 3 && PyBytes_CheckExact(name) && Py_SIZE(name) >= 4) {
            uint32_t prefix = number_read_uint(py_bytes_data(name), 4, 0) | 0x20202020;
            if (prefix == 0x6c617665 /* eval */ || prefix == 0x6c616366 /* fcal */)
                key = PyList_GET_ITEM(argv, 3);
        }
        if (!PyBytes_CheckExact(key) || PyBytes_GET_SIZE(key) > ALLOC_MAX_SMALL_BYTES)
            continue;
        hashes[found] = PyObject_Hash(key);
        PREFETCH(&self->slots[table_slot_index(self, hashes[found++])]);
    }
    for (int i = 0; i < found; i++)
        key_table_prefetch_entry(entries[i] = self->slots[table_slot_index(self, hashes[i])]);
    /* Each round advances one entry along the hash chain of every key, and so reads only entries
       that are already being prefetched. At the key's entry, prefetch its deadline and its
       value. */
    for (int round = 0; round < 3; round++)
        for (int i = 0; i < found; i++) {
            Entry *entry = entries[i];
            if (entry == NULL)
                continue;
            if (entry->hash_bits != (uint32_t)hashes[i]) {
                key_table_prefetch_entry(entries[i] = entry->next);
                continue;
            }
            if (entry->has_deadline)
                PREFETCH(&self->expiring[entry->position].deadline);
            if (entry_is_external(entry))
                PREFETCH(entry_object(entry), 1);
            entries[i] = NULL;
        }
    Py_RETURN_NONE;
}

static PyStructSequence_Field key_table_entry_fields[] = {
    {"key", NULL},
    {"value", NULL},
    {"memory", NULL},
    {0},
};

static PyStructSequence_Desc key_table_entry_description = {
    .name = "sentrio.node.native.key_table.Entry",
    .fields = key_table_entry_fields,
    .n_in_sequence = 3,
};

static PyObject *key_table_entry_type;

static PyObject *
key_table_get_entry(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = *table_find(self, key);
    if (entry == NULL)
        Py_RETURN_NONE;
    PyObject *value = entry_needs_unpacking(entry) ? Py_NewRef(Py_None) : entry_load_value(entry);
    return PyObject_CallFunction(key_table_entry_type, "((ONn))", key, value, entry_memory(entry));
}

static PyObject *
key_table_stored(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = *table_find(self, key);
    return entry == NULL ? Py_NewRef(Py_None) : packing_use(self, entry);
}

static PyObject *
key_table_view(KeyTable *self, PyObject *key)
{
    Entry *entry = key_table_require(self, key);
    return entry == NULL ? NULL : packing_view(self, entry);
}

static int
key_table_contains(KeyTable *self, PyObject *key)
{
    return table_check_key(key) ? *table_find(self, key) != NULL : -1;
}

static Py_ssize_t
key_table_length(KeyTable *self)
{
    return self->count;
}

/* Writing. */

static PyObject *
key_table_put(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 4) || !table_check_key(args[0]))
        return NULL;
    if (PyBytes_GET_SIZE(args[0]) > ENTRY_MAX_KEY_BYTES) {
        PyErr_SetString(PyExc_OverflowError, "a key must be shorter than 4 GiB");
        return NULL;
    }
    int64_t now;
    if (!key_table_read_now(args[2], &now))
        return NULL;
    Entry **link = table_find(self, args[0]);
    EntryValue value = entry_value_of(PyBytes_GET_SIZE(args[0]), args[1]);
    if (*link == NULL) {
        if (!table_insert(self, args[0], value, now))
            return NULL;
        packing_record_use(self, PyObject_Hash(args[0]), args[1]);
        Py_RETURN_TRUE;
    }
    if (table_has_expired(self, *link, now))
        Py_RETURN_FALSE;
    PyObject *old = table_replace_value(self, link, value);
    if (old != NULL) {
        if (args[3] != Py_True)
            table_clear_deadline(self, *link);
        (*link)->clock = entry_clock_at(now);
        packing_record_use(self, (*link)->hash_bits, args[1]);
    }
    return old;
}

static PyObject *
key_table_replace(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 2) || !key_table_require(self, args[0]))
        return NULL;
    EntryValue value = entry_value_of(PyBytes_GET_SIZE(args[0]), args[1]);
    PyObject *old = table_replace_value(self, table_find(self, args[0]), value);
    if (old != NULL)
        packing_record_use(self, PyObject_Hash(args[0]), args[1]);
    return old;
}

static PyObject *
key_table_take(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 2) || !table_check_key(args[0]))
        return NULL;
    PyObject *key = args[0];
    Entry **link = table_find(self, key), *entry = *link;
    if (entry == NULL)
        Py_RETURN_NONE;
    PyObject *value;
    if (args[1] != Py_True && (entry->form == ENTRY_STRING || entry->form == ENTRY_MUTABLE))
        value = PyBytes_FromStringAndSize(NULL, 0);
    else if (args[1] == Py_True && entry_needs_unpacking(entry))
        value = packing_unpack(self, entry);
    else
        value = entry_load_value(entry);
    if (value == NULL)
        return NULL;
    /* Look up the key again, because unpacking may have run Python code that changed the table. */
    link = table_find(self, key);
    if (*link != entry) {
        Py_DECREF(value);
        Py_RETURN_NONE;
    }
    table_remove(self, link);
    return value;
}

static PyObject *
key_table_drain(KeyTable *self, PyObject *number)
{
    Py_ssize_t budget;
    if (!py_read_ssize(number, &budget))
        return NULL;
    PyObject *objects = PyList_New(0);
    if (objects != NULL && !table_drain(self, budget, objects))
        Py_CLEAR(objects);
    return objects;
}

static PyObject *
key_table_reserve(KeyTable *self, PyObject *number)
{
    Py_ssize_t count;
    if (!py_read_ssize_or(number, PY_SSIZE_T_MAX, &count) || !table_reserve(self, count))
        return NULL;
    Py_RETURN_NONE;
}

/* Clocks and deadlines. */

static PyObject *
key_table_clock(KeyTable *self, PyObject *key)
{
    Entry *entry = key_table_require(self, key);
    return entry == NULL ? NULL : PyLong_FromUnsignedLong(entry->clock);
}

static PyObject *
key_table_set_clock(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 2))
        return NULL;
    unsigned long clock = PyLong_AsUnsignedLongMask(args[1]);
    if (clock == (unsigned long)-1 && PyErr_Occurred())
        return NULL;
    Entry *entry = key_table_require(self, args[0]);
    if (entry == NULL)
        return NULL;
    entry->clock = clock;
    Py_RETURN_NONE;
}

static PyObject *
key_table_deadline(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = *table_find(self, key);
    return entry == NULL ? Py_NewRef(Py_None) : table_load_deadline(self, entry);
}

static PyObject *
key_table_set_deadline(KeyTable *self, PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 2))
        return NULL;
    int64_t deadline;
    if (!py_read_int64(args[1], &deadline))
        return NULL;
    Entry *entry = key_table_require(self, args[0]);
    if (entry == NULL)
        return NULL;
    return table_set_deadline(self, entry, deadline) ? Py_NewRef(Py_None) : PyErr_NoMemory();
}

static PyObject *
key_table_drop_deadline(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = *table_find(self, key);
    int had = entry != NULL && entry->has_deadline;
    if (had)
        table_clear_deadline(self, entry);
    return PyBool_FromLong(had);
}

/* The type. */

static PyObject *
key_table_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(kwargs))
{
    PyObject *packer = NULL;
    if (!PyArg_ParseTuple(args, "|O", &packer))
        return NULL;
    KeyTable *self = (KeyTable *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    if ((packer != NULL && !packing_init(self, packer)) || !table_init(self))
        Py_CLEAR(self);
    return (PyObject *)self;
}

static void
key_table_dealloc(KeyTable *self)
{
    table_free(self);
    packing_free(self);
    Py_TYPE(self)->tp_free(self);
}

static PyMethodDef key_table_methods[] = {
    PY_METHOD("find", key_table_find, METH_FASTCALL),
    PY_METHOD("probe", key_table_probe, METH_FASTCALL),
    PY_METHOD("read", key_table_read, METH_FASTCALL),
    PY_METHOD("find_many", key_table_find_many, METH_FASTCALL),
    PY_METHOD("stored", key_table_stored, METH_O),
    PY_METHOD("view", key_table_view, METH_O),
    PY_METHOD("get_entry", key_table_get_entry, METH_O),
    PY_METHOD("put", key_table_put, METH_FASTCALL),
    PY_METHOD("create", load_from_command, METH_FASTCALL),
    PY_METHOD("replace", key_table_replace, METH_FASTCALL),
    PY_METHOD("prefetch_keys", key_table_prefetch_keys, METH_O),
    PY_METHOD("prefetch_requests", key_table_prefetch_requests, METH_FASTCALL),
    PY_METHOD("prefetch_slots", scan_prefetch, METH_FASTCALL),
    PY_METHOD("take", key_table_take, METH_FASTCALL),
    PY_METHOD("drain", key_table_drain, METH_O),
    PY_METHOD("defragment", scan_defragment, METH_VARARGS),
    PY_METHOD("reserve", key_table_reserve, METH_O),
    PY_METHOD("clock", key_table_clock, METH_O),
    PY_METHOD("set_clock", key_table_set_clock, METH_FASTCALL),
    PY_METHOD("deadline", key_table_deadline, METH_O),
    PY_METHOD("set_deadline", key_table_set_deadline, METH_FASTCALL),
    PY_METHOD("drop_deadline", key_table_drop_deadline, METH_O),
    PY_METHOD("expiring_key", scan_expiring, METH_O),
    PY_METHOD("clocks", scan_clocks, METH_VARARGS),
    PY_METHOD("random_key", scan_random_key, METH_O),
    PY_METHOD("rows", scan_rows, METH_VARARGS),
    PY_METHOD("keys", scan_keys, METH_VARARGS),
    PY_METHOD("keys_with_hash", scan_keys_with_hash, METH_O),
    PY_METHOD("index_cluster_slots", slot_lists_enable, METH_NOARGS),
    PY_METHOD("count_in_cluster_slot", slot_lists_count, METH_O),
    PY_METHOD("keys_in_cluster_slot", slot_lists_keys, METH_VARARGS),
    PY_METHOD("used_cluster_slots", slot_lists_used, METH_NOARGS),
    PY_METHOD("invert_marks", marks_invert, METH_NOARGS),
    PY_METHOD("mark", marks_set, METH_O),
    PY_METHOD("find_marked", marks_find, METH_O),
    PY_METHOD("clear_marks", marks_clear, METH_VARARGS),
    PY_METHOD("clear_marks_in_cluster_slot", marks_clear_in_cluster_slot, METH_VARARGS),
    PY_METHOD("take_rows", dump_rows, METH_VARARGS),
    PY_METHOD("records", dump_records, METH_VARARGS),
    PY_METHOD("requests", dump_commands, METH_VARARGS),
    PY_METHOD("requests_in_cluster_slot", dump_cluster_slot, METH_VARARGS),
    PY_METHOD("load", load_records, METH_VARARGS),
    PY_METHOD("scan", scan_from_cursor, METH_FASTCALL),
    {0},
};

static PyMemberDef key_table_members[] = {
    {"size", T_PYSSIZET, offsetof(KeyTable, size), READONLY, NULL},
    {"volatile", T_PYSSIZET, offsetof(KeyTable, expiring_count), READONLY, NULL},
    {"marked", T_PYSSIZET, offsetof(KeyTable, marked_count), READONLY, NULL},
    {"memory", T_PYSSIZET, offsetof(KeyTable, memory), READONLY, NULL},
    {"saving", T_PYSSIZET, offsetof(KeyTable, saving), READONLY, NULL},
    {0},
};

static PySequenceMethods key_table_sequence = {
    .sq_length = (lenfunc)key_table_length,
    .sq_contains = (objobjproc)key_table_contains,
};

static PyTypeObject key_table_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.key_table.KeyTable",
    .tp_basicsize = sizeof(KeyTable),
    .tp_dealloc = (destructor)key_table_dealloc,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = key_table_new,
    .tp_methods = key_table_methods,
    .tp_members = key_table_members,
    .tp_as_sequence = &key_table_sequence,
};

/* The module. */

static PyObject *
module_sum_memory(PyObject *Py_UNUSED(module), PyObject *tables)
{
    if (!PyList_Check(tables))
        return PyErr_Format(PyExc_TypeError, "sum_memory takes a list");
    Py_ssize_t total = 0;
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(tables); i++) {
        PyObject *table = PyList_GET_ITEM(tables, i);
        if (Py_IS_TYPE(table, &key_table_type)) {
            total += ((KeyTable *)table)->memory;
            continue;
        }
        /* The table is an instance of the Python fallback. */
        PyObject *number = PyObject_GetAttrString(table, "memory");
        Py_ssize_t memory;
        int ok = number != NULL && py_read_ssize(number, &memory);
        Py_XDECREF(number);
        if (!ok)
            return NULL;
        total += memory;
    }
    return PyLong_FromSsize_t(total);
}

static PyMethodDef module_functions[] = {
    PY_METHOD("use_compression", compressed_register, METH_VARARGS),
    PY_METHOD("sum_memory", module_sum_memory, METH_O),
    {0},
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.key_table",
    .m_size = -1,
    .m_methods = module_functions,
};

PyMODINIT_FUNC
PyInit_key_table(void)
{
    key_slot_init();
    if ((heap_api = HEAP_IMPORT_API()) == NULL)
        return NULL;
    PyTypeObject *entry_type = PyStructSequence_NewType(&key_table_entry_description);
    if (entry_type == NULL)
        return NULL;
    key_table_entry_type = (PyObject *)entry_type;
    return py_module_new(&module_definition, (PyTypeObject *[]){entry_type, &key_table_type, NULL});
}
