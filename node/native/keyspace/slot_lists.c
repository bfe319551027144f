#include "keyspace/slot_lists.h"

#include "formats/key_slot.h"

/* The bytes that a key adds to `memory`, including spare capacity. */
#define SLOT_LISTS_KEY_BYTES 5
#define SLOT_LISTS_MAX_KEYS INT32_MAX
#define SLOT_LISTS_PREFETCH_DISTANCE 4 /* keys between two steps of prefetching */

typedef struct {
    uint32_t *hashes; /* NULL if the list is empty */
    uint32_t count, capacity;
} SlotList;

struct SlotLists {
    SlotList lists[KEY_SLOT_COUNT];
    unsigned char used[KEY_SLOT_COUNT / 8]; /* a bit for each list that is not empty */
    int drained;                            /* how many lists slot_lists_drain() has freed */
};

/* Resize a list to an eighth more than it holds. Return 0 if out of memory. */
static int
slot_lists_resize(SlotList *list)
{
    size_t size =
        alloc_round_up(((size_t)list->count + list->count / 8 + 1) * sizeof *list->hashes);
    uint32_t *hashes = PyMem_Realloc(list->hashes, size);
    if (hashes == NULL)
        return 0;
    list->hashes = hashes;
    list->capacity = size / sizeof *hashes;
    return 1;
}

/* Return the entry at a position in the list of a cluster slot. */
static Entry *
slot_lists_find(KeyTable *self, int cluster_slot, uint32_t position)
{
    const SlotList *list = &self->slot_lists->lists[cluster_slot];
    assert(position < list->count);
    uint32_t hash_bits = list->hashes[position];
    Entry *entry = self->slots[table_slot_index(self, hash_bits)];
    while (entry->hash_bits != hash_bits || *table_list_position(self, entry) != position
           || key_slot_of(entry_key(entry)) != cluster_slot)
        entry = entry->next;
    return entry;
}

int
slot_lists_add(KeyTable *self, Entry *entry)
{
    if (self->slot_lists == NULL
        && (self->slot_lists = PyMem_RawCalloc(1, sizeof *self->slot_lists)) == NULL)
        return PyErr_NoMemory() != NULL;
    int cluster_slot = key_slot_of(entry_key(entry));
    SlotList *list = &self->slot_lists->lists[cluster_slot];
    if (list->count == SLOT_LISTS_MAX_KEYS
        || (list->count == list->capacity && !slot_lists_resize(list)))
        return PyErr_NoMemory() != NULL;
    self->slot_lists->used[cluster_slot / 8] |= 1 << cluster_slot % 8;
    *table_list_position(self, entry) = list->count;
    list->hashes[list->count++] = entry->hash_bits;
    self->memory += SLOT_LISTS_KEY_BYTES;
    return 1;
}

void
slot_lists_remove(KeyTable *self, Entry *entry)
{
    int cluster_slot = key_slot_of(entry_key(entry));
    SlotList *list = &self->slot_lists->lists[cluster_slot];
    uint32_t position = *table_list_position(self, entry), last = list->count - 1;
    assert(position < list->count && list->hashes[position] == entry->hash_bits);
    if (position != last) {
        *table_list_position(self, slot_lists_find(self, cluster_slot, last)) = position;
        list->hashes[position] = list->hashes[last];
    }
    self->memory -= SLOT_LISTS_KEY_BYTES;
    if (--list->count == 0) {
        PyMem_Free(list->hashes);
        *list = (SlotList){0};
        self->slot_lists->used[cluster_slot / 8] &= ~(1 << cluster_slot % 8);
    } else if (list->count + 4 < list->capacity / 3 * 2) {
        slot_lists_resize(list);
    }
}

void
slot_lists_defragment(KeyTable *self, Entry *entry)
{
    if (*table_list_position(self, entry) != 0)
        return;
    SlotList *list = &self->slot_lists->lists[key_slot_of(entry_key(entry))];
    list->hashes = heap_api->move_block(list->hashes, list->capacity * sizeof *list->hashes);
}

int
slot_lists_drain(KeyTable *self, Py_ssize_t budget)
{
    SlotLists *all = self->slot_lists;
    self->is_indexed = 0;
    if (all == NULL)
        return 1;
    for (; all->drained < KEY_SLOT_COUNT; all->drained++) {
        SlotList *list = &all->lists[all->drained];
        if (list->count && budget-- <= 0)
            return 0;
        self->memory -= (Py_ssize_t)list->count * SLOT_LISTS_KEY_BYTES;
        PyMem_Free(list->hashes);
    }
    PyMem_RawFree(all);
    self->slot_lists = NULL;
    return 1;
}

/* Methods. */

PyObject *
slot_lists_enable(KeyTable *self, PyObject *Py_UNUSED(ignored))
{
    if (self->is_indexed)
        Py_RETURN_NONE;
    slot_lists_drain(self, PY_SSIZE_T_MAX); /* An earlier call may have failed halfway. */
    for (Py_ssize_t index = 0; index < self->size; index++)
        for (Entry *entry = self->slots[index]; entry != NULL; entry = entry->next)
            if (!slot_lists_add(self, entry))
                return NULL;
    self->is_indexed = 1;
    Py_RETURN_NONE;
}

/* Return the lists, or NULL if the table is not indexed or has never had a key. */
static const SlotLists *
slot_lists_of(const KeyTable *self)
{
    return self->is_indexed ? self->slot_lists : NULL;
}

/* Return the list of a cluster slot. If there is no such slot, return NULL with an exception
   set. */
static const SlotList *
slot_lists_get(const KeyTable *self, Py_ssize_t cluster_slot)
{
    static const SlotList empty;
    if (cluster_slot < 0 || cluster_slot >= KEY_SLOT_COUNT) {
        PyErr_SetString(PyExc_IndexError, "no such cluster slot");
        return NULL;
    }
    const SlotLists *all = slot_lists_of(self);
    return all == NULL ? &empty : &all->lists[cluster_slot];
}

PyObject *
slot_lists_count(KeyTable *self, PyObject *number)
{
    Py_ssize_t cluster_slot;
    const SlotList *list;
    if (!py_read_ssize(number, &cluster_slot)
        || (list = slot_lists_get(self, cluster_slot)) == NULL)
        return NULL;
    return PyLong_FromUnsignedLong(list->count);
}

/* Return the address of the table's slot for a position in a list, or for its last one. */
static Entry **
slot_lists_chain(const KeyTable *self, const SlotList *list, size_t position)
{
    return &self->slots[table_slot_index(self, list->hashes[Py_MIN(position, list->count - 1)])];
}

Py_ssize_t
slot_lists_gather(KeyTable *self, PyObject *args, Entry *entries[SLOT_LISTS_BATCH_KEYS])
{
    Py_ssize_t cluster_slot, start, stop;
    const SlotList *list;
    if (!PyArg_ParseTuple(args, "nnn", &cluster_slot, &start, &stop)
        || (list = slot_lists_get(self, cluster_slot)) == NULL)
        return -1;
    if (start < 0 || stop < start || stop - start > SLOT_LISTS_BATCH_KEYS) {
        PyErr_SetString(PyExc_ValueError, "no such range of positions");
        return -1;
    }
    stop = Py_MIN(stop, (Py_ssize_t)list->count);
    /* Each pass reads only what the one before has prefetched, so that the cache misses overlap. */
    for (Py_ssize_t at = start; at < stop; at++)
        PREFETCH(slot_lists_chain(self, list, at));
    for (Py_ssize_t at = start; at < stop; at++)
        PREFETCH(*slot_lists_chain(self, list, at));
    for (Py_ssize_t at = start; at < stop; at++)
        PREFETCH((*slot_lists_chain(self, list, at))->next);
    for (Py_ssize_t at = start; at < stop; at++)
        entries[at - start] = slot_lists_find(self, cluster_slot, at);
    return Py_MAX(stop - start, 0);
}

PyObject *
slot_lists_keys(KeyTable *self, PyObject *args)
{
    Py_ssize_t cluster_slot, start, stop, step;
    const SlotList *list;
    if (!PyArg_ParseTuple(args, "nnnn", &cluster_slot, &start, &stop, &step))
        return NULL;
    if (start < 0 || step < 1)
        return PyErr_Format(PyExc_ValueError, "no such range of positions");
    /* Creating a list can run Python code, so it comes before the table is read. */
    PyObject *keys = PyList_New(0);
    if (keys == NULL || (list = slot_lists_get(self, cluster_slot)) == NULL) {
        Py_XDECREF(keys);
        return NULL;
    }
    stop = Py_MIN(stop, (Py_ssize_t)list->count);
    step = Py_MIN(step, (Py_ssize_t)list->count);
    size_t ahead = step * SLOT_LISTS_PREFETCH_DISTANCE;
    for (Py_ssize_t at = start; at < stop; at += step) {
        PREFETCH(slot_lists_chain(self, list, at + 2 * ahead));
        PREFETCH(*slot_lists_chain(self, list, at + ahead));
        if (!py_list_append_new(keys, entry_load_key(slot_lists_find(self, cluster_slot, at)))) {
            Py_DECREF(keys);
            return NULL;
        }
    }
    return keys;
}

PyObject *
slot_lists_used(KeyTable *self, PyObject *Py_UNUSED(ignored))
{
    static const unsigned char none[KEY_SLOT_COUNT / 8];
    const SlotLists *all = slot_lists_of(self);
    return slice_to_bytes((Slice){all == NULL ? none : all->used, sizeof none});
}
