#include "keyspace/marks.h"

#include "base/pyutil.h"
#include "keyspace/slot_lists.h"

PyObject *
marks_invert(KeyTable *self, PyObject *Py_UNUSED(ignored))
{
    self->epoch ^= 1;
    self->marked_count = self->count - self->marked_count;
    Py_RETURN_NONE;
}

PyObject *
marks_set(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = *table_find(self, key);
    return PyBool_FromLong(entry != NULL && table_set_mark(self, entry, 1));
}

PyObject *
marks_find(KeyTable *self, PyObject *key)
{
    if (!table_check_key(key))
        return NULL;
    Entry *entry = self->marked_count ? *table_find(self, key) : NULL;
    if (entry == NULL || !table_is_marked(self, entry))
        return PyLong_FromLong(-1);
    return PyLong_FromSsize_t(table_slot_index(self, entry->hash_bits));
}

PyObject *
marks_clear(KeyTable *self, PyObject *args)
{
    Py_ssize_t index, stop;
    if (!PyArg_ParseTuple(args, "nn", &index, &stop))
        return NULL;
    if (index < 0)
        return PyErr_Format(PyExc_IndexError, "no such slot");
    for (; index < stop && index < self->size; index++) {
        table_prefetch_ahead(self, index);
        for (Entry *entry = self->slots[index]; entry != NULL; entry = entry->next)
            table_set_mark(self, entry, 0);
    }
    Py_RETURN_NONE;
}

PyObject *
marks_clear_in_cluster_slot(KeyTable *self, PyObject *args)
{
    Entry *entries[SLOT_LISTS_BATCH_KEYS];
    Py_ssize_t count = slot_lists_gather(self, args, entries);
    if (count < 0)
        return NULL;
    for (Py_ssize_t i = 0; i < count; i++)
        table_set_mark(self, entries[i], 0);
    Py_RETURN_NONE;
}
