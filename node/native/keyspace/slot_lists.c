#include "keyspace/slot_lists.h"

#include "formats/key_slot.h"
#include "keyspace/table.h"

PyObject *
slot_lists_new(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(ignored))
{
    PyObject *list = PyList_New(0);
    if (list != NULL)
        PyObject_GC_UnTrack(list);
    return list;
}

/* Return a borrowed reference to the item of `lists` for an entry, or to None if it is skipped. */
static PyObject *
slot_lists_find(PyObject *lists, PyObject *item, Slice prefix)
{
    const Entry *entry = (Entry *)item;
    if (!Py_IS_TYPE(item, &entry_type)
        || (entry->key_size >= prefix.size && !memcmp(entry->data, prefix.data, prefix.size)))
        return Py_None;
    int slot = key_slot_of((Slice){entry->data, entry->key_size});
    return slot < PyList_GET_SIZE(lists) ? PyList_GET_ITEM(lists, slot) : Py_None;
}

PyObject *
slot_lists_append(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *entries, *lists, *prefix, *rest;
    if (!PyArg_ParseTuple(args, "O!O!S", &PyList_Type, &entries, &PyList_Type, &lists, &prefix)
        || (rest = PyList_New(0)) == NULL)
        return NULL;
    Py_ssize_t total = PyList_GET_SIZE(entries);
    for (Py_ssize_t first = 0; first < total; first += TABLE_BATCH_KEYS) {
        PyObject *targets[TABLE_BATCH_KEYS];
        int count = Py_MIN(total - first, TABLE_BATCH_KEYS);
        for (int i = 0; i < count; i++) {
            PyObject *entry = PyList_GET_ITEM(entries, first + i);
            PREFETCH(targets[i] = slot_lists_find(lists, entry, slice_of(prefix)), 1);
        }
        for (int i = 0; i < count; i++) {
            if (!PyList_CheckExact(targets[i]))
                targets[i] = rest;
            else if (PyList_GET_SIZE(targets[i]))
                PREFETCH(((PyListObject *)targets[i])->ob_item + PyList_GET_SIZE(targets[i]), 1);
        }
        for (int i = 0; i < count; i++) {
            PyObject *entry = PyList_GET_ITEM(entries, first + i);
            if (targets[i] != rest)
                ((Entry *)entry)->index_position = PyList_GET_SIZE(targets[i]);
            if (PyList_Append(targets[i], entry) < 0) {
                Py_DECREF(rest);
                return NULL;
            }
        }
    }
    return rest;
}
