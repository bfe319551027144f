/* The hash table of a database: its keys, their values, deadlines and access clocks.

   key_table.pyi describes the table for its users, and key_table.py has a version in Python.

   An entry is one block of memory with the key and, if it is a short string, the value. So reading
   a key needs one or two cache misses, and writes nothing but its access clock: a snapshot's child
   shares the memory. Long strings and collections are objects; the entry then has a pointer in the
   value's place. Small ones that have not been needed for a while are packed into the entry.

   Each slot has a chain of entries. The table uses Python's keyed hash, and grows and shrinks by
   linear hashing: one slot is split or merged at a time, so that no insertion stops the server for
   a rehash (structures/table.py explains it). Entries with a deadline are also in an array, and each
   entry knows its place there. So active expiry and eviction find such keys, in sequence or at
   random, without examining the others. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <math.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <structmember.h>

#include "blocks.h"
#include "integers.h"
#include "score.h"
#include "entry.h"
#include "arrays.h"

enum { SLOTS, TIMED, DEADLINES }; /* the arrays, in `reserved` */

#define LOAD 1        /* A slot is split when there are more entries for each slot, */
#define SPARSE 4      /* and slots are merged when there are more slots for each entry. */
#define CROWDED 2     /* entries for each slot, beyond which slots are split even during a save */
#define MOST_SPLIT 2  /* slots for each insertion */
#define MOST_MERGED 8 /* slots for each deletion */
#define MOST_SPARE 64 /* places for deadlines that are kept in any case */
#define MOST_RESERVED (1 << 20)
#define AT_ONCE 32 /* keys whose cache misses overlap */
#define SOON 8     /* slots between one that is split now, and one that is loaded for that */
#define SLOT_MEMORY 9
#define TIMED_MEMORY 18

/* What the fields of an entry can count. */
#define LONGEST_KEY UINT32_MAX
#define MOST_TIMED INT32_MAX
#define MOST_SLOTS ((Py_ssize_t)1 << 32)

#ifdef HAS_HUGE_PAGES
_Static_assert(MOST_SLOTS / 8 * 9 * sizeof(Entry *) < RANGE, "the slots may exceed their range");
#endif

/* Looking up. */

static Py_ssize_t
find_slot(const KeyTable *self, Py_hash_t hash)
{
    Py_ssize_t at = hash & self->mask;
    return at < self->size ? at : at & (self->mask >> 1);
}

static int
is_entry_of(const Entry *entry, Py_hash_t hash, const void *key, size_t size)
{
    return entry->hash_bits == (uint32_t)hash && entry->key_size == size
           && !memcmp(entry->data, key, size);
}

/* Return the address of the pointer to a key's entry. There, it is NULL if the key does not exist.
 */
static Entry **
seek_text(KeyTable *self, Py_hash_t hash, const void *key, size_t size)
{
    Entry **link = &self->slots[find_slot(self, hash)];
    while (*link != NULL && !is_entry_of(*link, hash, key, size))
        link = &(*link)->next;
    return link;
}

/* Do the same for a key that is bytes. */
static Entry **
seek(KeyTable *self, PyObject *key)
{
    return seek_text(self, PyObject_Hash(key), PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key));
}

/* Subclasses might run other code when they are hashed, which might change the table. */
static int
check_key(PyObject *key)
{
    if (PyBytes_CheckExact(key))
        return 1;
    PyErr_SetString(PyExc_TypeError, "a key must be bytes");
    return 0;
}

static int
check_count(Py_ssize_t count, Py_ssize_t expected)
{
    if (count == expected)
        return 1;
    PyErr_Format(PyExc_TypeError, "expected %zd arguments, not %zd", expected, count);
    return 0;
}

/* Return a time in milliseconds, or -1 with an exception. Many calls have the same object, so it is
   converted once. */
static int64_t
read_time(PyObject *time)
{
    static PyObject *latest;
    static int64_t milliseconds;
    if (time != latest) {
        int64_t converted = PyLong_AsLongLong(time);
        if (converted == -1 && PyErr_Occurred())
            return -1;
        milliseconds = converted;
        Py_XSETREF(latest, Py_NewRef(time));
    }
    return milliseconds;
}

/* Return an existing entry, or NULL with KeyError. */
static Entry *
require(KeyTable *self, PyObject *key)
{
    if (!check_key(key))
        return NULL;
    Entry *entry = *seek(self, key);
    if (entry == NULL)
        PyErr_SetObject(PyExc_KeyError, key);
    return entry;
}

static int
has_expired(const KeyTable *self, const Entry *entry, int64_t now)
{
    return entry->place >= 0 && self->deadlines[entry->place] <= now;
}

static int
    is_shared; /* A child process shares the memory, and each page that is changed is copied. */

static void
touch(Entry *entry, int64_t now)
{
    if (!is_shared)
        entry->clock = now / 1000 & 0xFFFFFF;
}

/* The arrays of entries with a deadline. */

/* Let them have room for an eighth more than there are. Return 0 if there is no memory. */
static int
resize_timed(KeyTable *self)
{
    Py_ssize_t before = self->timed_capacity, capacity = self->volatiles + self->volatiles / 8 + 8;
    if (capacity < before)
        self->timed_capacity = capacity; /* even if only one of them can be resized */
    Entry **timed = resize_array(self->timed, before * sizeof *timed, capacity * sizeof *timed,
                                 &self->reserved[TIMED]);
    if (timed == NULL)
        return 0;
    self->timed = timed;
    int64_t *deadlines = resize_array(self->deadlines, before * sizeof *deadlines,
                                      capacity * sizeof *deadlines, &self->reserved[DEADLINES]);
    if (deadlines == NULL)
        return 0;
    self->deadlines = deadlines;
    self->timed_capacity = capacity;
    return 1;
}

/* Return 0 if there is no memory, or no number for another place. */
static int
set_deadline(KeyTable *self, Entry *entry, int64_t deadline)
{
    if (entry->place < 0) {
        if (self->volatiles == MOST_TIMED
            || (self->volatiles == self->timed_capacity && !resize_timed(self)))
            return 0;
        entry->place = self->volatiles;
        self->timed[self->volatiles++] = entry;
        self->memory += TIMED_MEMORY;
    }
    self->deadlines[entry->place] = deadline < 0 ? 0 : deadline;
    return 1;
}

static void
drop_deadline(KeyTable *self, Entry *entry)
{
    if (entry->place < 0)
        return;
    Py_ssize_t last = --self->volatiles;
    self->timed[entry->place] = self->timed[last];
    self->timed[entry->place]->place = entry->place;
    self->deadlines[entry->place] = self->deadlines[last];
    entry->place = -1;
    self->memory -= TIMED_MEMORY;
    if (last + MOST_SPARE < self->timed_capacity / 4 * 3)
        resize_timed(self);
}

/* Return a new reference to the deadline, or None. */
static PyObject *
load_deadline(const KeyTable *self, const Entry *entry)
{
    if (entry->place < 0)
        Py_RETURN_NONE;
    return PyLong_FromLongLong(self->deadlines[entry->place]);
}

/* Growing and shrinking. */

/* Let the array of slots have this capacity. Return 0 if there is no memory. */
static int
resize(KeyTable *self, Py_ssize_t capacity)
{
    Entry **slots = resize_array(self->slots, self->capacity * sizeof *slots,
                                 capacity * sizeof *slots, &self->reserved[SLOTS]);
    if (slots == NULL)
        return 0;
    self->slots = slots;
    self->capacity = capacity;
    return 1;
}

static void
split(KeyTable *self)
{
    if (self->size == MOST_SLOTS
        || (self->size == self->capacity && !resize(self, self->size + self->size / 8 + 4)))
        return; /* The chains become longer. */
    Py_ssize_t upper = self->size, at = upper - ((self->mask + 1) >> 1);
    Entry *entry = self->slots[at], *stays = NULL, *moves = NULL, *next;
    if (at + SOON < self->size) /* Its entries are anywhere in memory. */
        __builtin_prefetch(self->slots[at + SOON], 1);
    for (; entry != NULL; entry = next) {
        next = entry->next;
        Entry **to = (entry->hash_bits & self->mask) == upper ? &moves : &stays;
        entry->next = *to;
        *to = entry;
    }
    self->slots[at] = stays;
    self->slots[upper] = moves;
    self->size++;
    self->memory += SLOT_MEMORY;
    if (self->size > self->mask)
        self->mask = self->mask * 2 + 1;
}

static void
merge(KeyTable *self)
{
    if (self->size == (self->mask + 1) >> 1)
        self->mask >>= 1;
    Entry *upper = self->slots[--self->size];
    Entry **end = &self->slots[self->size - ((self->mask + 1) >> 1)];
    while (*end != NULL)
        end = &(*end)->next;
    *end = upper;
    self->memory -= SLOT_MEMORY;
}

/* Merge up to `most` slots, while the table is too sparse. */
static void
shrink(KeyTable *self, Py_ssize_t most)
{
    while (most-- && self->size > 1 && self->count * SPARSE < self->size)
        merge(self);
    if (self->size < self->capacity / 2)
        resize(self, self->size + self->size / 8 + 4);
}

/* Changing. */

/* Add an entry, whose key is not in the table. */
static void
add_entry(KeyTable *self, Entry *entry, Py_hash_t hash)
{
    entry->hash_bits = hash;
    Entry **slot = &self->slots[find_slot(self, hash)];
    entry->next = *slot;
    *slot = entry;
    self->count++;
    /* A split writes to the pages of old entries, which a child would make the system copy. */
    Py_ssize_t most = is_shared ? CROWDED : LOAD;
    for (int splits = MOST_SPLIT; splits && self->count > self->size * most; splits--)
        split(self);
}

static int
insert(KeyTable *self, PyObject *key, PyObject *value, int64_t now)
{
    Entry *entry = make_entry(self, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), value);
    if (entry == NULL)
        return 0;
    entry->clock = now / 1000 & 0xFFFFFF;
    add_entry(self, entry, PyObject_Hash(key));
    return 1;
}

/* Replace the value of an entry. Return a new reference to the old one if it was no string, or
   None. */
static PyObject *
exchange_value(KeyTable *self, Entry **link, PyObject *value)
{
    Entry *entry = *link;
    size_t size = PyBytes_CheckExact(value) ? (size_t)PyBytes_GET_SIZE(value) : sizeof value;
    int is_unfit = belongs_inside(entry->key_size, value)
                       ? size > entry->room || size + SHORT < entry->room / 2
                       : entry->room > SHORT;
    if (is_unfit && Py_REFCNT(entry) == 1) { /* The key index has no reference. */
        Entry *other = make_entry(self, (char *)entry->data, entry->key_size, value);
        if (other == NULL)
            return NULL;
        other->next = entry->next;
        other->hash_bits = entry->hash_bits;
        other->clock = entry->clock;
        other->place = entry->place;
        if (other->place >= 0)
            self->timed[other->place] = other;
        *link = other;
        return free_entry(self, entry);
    }
    PyObject *old = remove_value(self, entry);
    store_value(self, entry, value);
    return old;
}

#include "packing.h"

static PyObject *
table_put(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 4) || !check_key(arguments[0]))
        return NULL;
    if (PyBytes_GET_SIZE(arguments[0]) > LONGEST_KEY) {
        PyErr_SetString(PyExc_OverflowError, "a key must be shorter than 4 GiB");
        return NULL;
    }
    int64_t now = read_time(arguments[2]);
    if (now == -1 && PyErr_Occurred())
        return NULL;
    Entry **link = seek(self, arguments[0]);
    if (*link == NULL) {
        if (!insert(self, arguments[0], arguments[1], now))
            return NULL;
        note_use(self, PyObject_Hash(arguments[0]), arguments[1]);
        Py_RETURN_TRUE;
    }
    if (has_expired(self, *link, now))
        Py_RETURN_FALSE;
    PyObject *old = exchange_value(self, link, arguments[1]);
    if (old != NULL) {
        if (arguments[3] != Py_True)
            drop_deadline(self, *link);
        (*link)->clock = now / 1000 & 0xFFFFFF;
        note_use(self, (*link)->hash_bits, arguments[1]);
    }
    return old;
}

static PyObject *
table_replace(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 2) || !require(self, arguments[0]))
        return NULL;
    PyObject *old = exchange_value(self, seek(self, arguments[0]), arguments[1]);
    if (old != NULL)
        note_use(self, PyObject_Hash(arguments[0]), arguments[1]);
    return old;
}

static PyObject *
table_take(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 2) || !check_key(arguments[0]))
        return NULL;
    PyObject *key = arguments[0];
    Entry **link = seek(self, key), *entry = *link;
    if (entry == NULL)
        Py_RETURN_NONE;
    PyObject *value =
        is_packed(entry) && arguments[1] == Py_True ? restore(self, entry) : load_value(entry);
    if (value == NULL)
        return NULL;
    link = seek(self, key);
    if (*link != entry) {
        Py_DECREF(value);
        Py_RETURN_NONE;
    }
    *link = entry->next;
    entry->next = NULL;
    drop_deadline(self, entry);
    Py_DECREF(free_entry(self, entry));
    self->count--;
    if (self->count == 0) {
        /* All slots are empty, also those that were not merged during a save. */
        self->memory -= (self->size - 1) * SLOT_MEMORY;
        self->size = self->mask = 1;
        if (self->capacity > MOST_SPARE)
            resize(self, 1);
    } else if (self->count * SPARSE < self->size && !is_shared)
        shrink(self, MOST_MERGED);
    return value;
}

/* Free about `budget` entries, from the last slot on. Return the values among them that are
   objects. */
static PyObject *
table_drain(KeyTable *self, PyObject *argument)
{
    Py_ssize_t budget = PyLong_AsSsize_t(argument);
    if (budget == -1 && PyErr_Occurred())
        return NULL;
    PyObject *found = PyList_New(0);
    if (found == NULL)
        return NULL;
    while (self->count && budget > 0) {
        Entry *entry = self->slots[self->size - 1];
        budget--;
        if (entry == NULL) {
            if (self->size == (self->mask + 1) >> 1)
                self->mask >>= 1;
            self->size--;
            self->memory -= SLOT_MEMORY;
            continue;
        }
        if (entry->value_size == OBJECT && PyList_Append(found, load_object(entry)) < 0) {
            Py_DECREF(found);
            return NULL;
        }
        self->slots[self->size - 1] = entry->next;
        drop_deadline(self, entry);
        Py_DECREF(free_entry(self, entry));
        self->count--;
    }
    return found;
}

static PyObject *
table_reserve(KeyTable *self, PyObject *argument)
{
    Py_ssize_t size = PyLong_AsSsize_t(argument);
    if (size == -1 && PyErr_Occurred()) {
        if (!PyErr_ExceptionMatches(PyExc_OverflowError))
            return NULL;
        PyErr_Clear();
        size = MOST_RESERVED;
    }
    if (size > MOST_RESERVED)
        size = MOST_RESERVED;
    if (self->count || size <= self->size)
        Py_RETURN_NONE;
    if (!resize(self, size))
        return PyErr_NoMemory();
    memset(self->slots, 0, size * sizeof *self->slots);
    self->memory += (size - self->size) * SLOT_MEMORY;
    self->size = size;
    while (self->mask < size)
        self->mask = self->mask * 2 + 1;
    Py_RETURN_NONE;
}

/* Reading. */

static PyObject *
table_find(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 3) || !check_key(arguments[0]))
        return NULL;
    int64_t now = read_time(arguments[1]);
    if (now == -1 && PyErr_Occurred())
        return NULL;
    Entry *entry = *seek(self, arguments[0]);
    if (entry == NULL || has_expired(self, entry, now))
        Py_RETURN_NONE;
    if (arguments[2] == Py_True)
        touch(entry, now);
    return use_value(self, entry);
}

static PyObject *
table_find_many(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 3))
        return NULL;
    if (!PyList_Check(arguments[0])) {
        PyErr_SetString(PyExc_TypeError, "expected a list of words");
        return NULL;
    }
    int64_t now = read_time(arguments[1]);
    if (now == -1 && PyErr_Occurred())
        return NULL;
    PyObject *words = arguments[0];
    Py_ssize_t total = PyList_GET_SIZE(words), at = 1;
    PyObject *found = PyList_New(total > 1 ? total - 1 : 0);
    if (found == NULL)
        return NULL;
    /* Looking up many keys is bound by cache misses. So each step is a short loop over several
       keys, which lets the processor overlap their misses. */
    while (at < total) {
        Entry *entries[AT_ONCE];
        Py_hash_t hashes[AT_ONCE];
        int many = total - at < AT_ONCE ? total - at : AT_ONCE;
        for (int i = 0; i < many; i++) {
            PyObject *key = PyList_GET_ITEM(words, at + i);
            if (!check_key(key)) {
                Py_DECREF(found);
                return NULL;
            }
            hashes[i] = PyObject_Hash(key);
            __builtin_prefetch(&self->slots[find_slot(self, hashes[i])]);
        }
        for (int i = 0; i < many; i++) {
            entries[i] = self->slots[find_slot(self, hashes[i])];
            __builtin_prefetch(entries[i]);
        }
        for (int i = 0; i < many; i++) {
            Entry *entry = entries[i];
            PyObject *key = PyList_GET_ITEM(words, at + i);
            const char *text = PyBytes_AS_STRING(key);
            while (entry != NULL && !is_entry_of(entry, hashes[i], text, PyBytes_GET_SIZE(key)))
                entry = entry->next;
            PyObject *value = Py_None;
            if (entry == NULL || has_expired(self, entry, now))
                Py_INCREF(value);
            else {
                if (arguments[2] == Py_True)
                    touch(entry, now);
                value = view_value(self, entry);
                if (value == NULL) {
                    Py_DECREF(found);
                    return NULL;
                }
            }
            PyList_SET_ITEM(found, at + i - 1, value);
        }
        at += many;
    }
    return found;
}

/* Load into the processor's cache what storing keys and values needs: every second word is a key,
   from the second one on. */
static PyObject *
table_warm(KeyTable *self, PyObject *words)
{
    if (!PyList_Check(words)) {
        PyErr_SetString(PyExc_TypeError, "expected a list of words");
        return NULL;
    }
    Py_ssize_t total = PyList_GET_SIZE(words);
    for (int pass = 0; pass < 2; pass++) {
        for (Py_ssize_t at = 1; at < total; at += 2) {
            PyObject *key = PyList_GET_ITEM(words, at);
            if (!check_key(key))
                return NULL;
            Entry **slot = &self->slots[find_slot(self, PyObject_Hash(key))];
            __builtin_prefetch(pass ? (void *)*slot : (void *)slot, 1);
        }
    }
    Py_RETURN_NONE;
}

/* Let the cache misses of up to AT_ONCE requests overlap. `arguments` are a list of requests, which
   mostly have a key as their second word, and the first of these requests. */
static PyObject *
table_expect(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 2))
        return NULL;
    Py_ssize_t from = PyLong_AsSsize_t(arguments[1]);
    if (from == -1 && PyErr_Occurred())
        return NULL;
    if (!PyList_Check(arguments[0]) || from < 0) {
        PyErr_SetString(PyExc_TypeError, "expected a list of requests and a position");
        return NULL;
    }
    if (self->count == 0)
        Py_RETURN_NONE; /* as always in a router */
    Entry **slots[AT_ONCE];
    int found = 0;
    Py_ssize_t end = Py_MIN(PyList_GET_SIZE(arguments[0]), from + AT_ONCE);
    for (; from < end; from++) {
        PyObject *argv = PyList_GET_ITEM(arguments[0], from);
        if (!PyList_Check(argv) || PyList_GET_SIZE(argv) < 2)
            continue;
        PyObject *key = PyList_GET_ITEM(argv, 1);
        if (!PyBytes_CheckExact(key) || PyBytes_GET_SIZE(key) > SMALL)
            continue;
        slots[found] = &self->slots[find_slot(self, PyObject_Hash(key))];
        __builtin_prefetch(slots[found++]);
    }
    for (int i = 0; i < found; i++)
        if (*slots[i] != NULL) {
            __builtin_prefetch(*slots[i], 1);
            __builtin_prefetch((char *)*slots[i] + 64, 1);
        }
    Py_RETURN_NONE;
}

static PyObject *
table_seek(KeyTable *self, PyObject *key)
{
    if (!check_key(key))
        return NULL;
    Entry *entry = *seek(self, key);
    return Py_NewRef(entry == NULL ? Py_None : (PyObject *)entry);
}

static PyObject *
table_stored(KeyTable *self, PyObject *key)
{
    if (!check_key(key))
        return NULL;
    Entry *entry = *seek(self, key);
    return entry == NULL ? Py_NewRef(Py_None) : use_value(self, entry);
}

static PyObject *
table_view(KeyTable *self, PyObject *key)
{
    Entry *entry = require(self, key);
    return entry == NULL ? NULL : view_value(self, entry);
}

static int
table_contains(KeyTable *self, PyObject *key)
{
    return check_key(key) ? *seek(self, key) != NULL : -1;
}

static Py_ssize_t
table_length(KeyTable *self)
{
    return self->count;
}

/* Clocks and deadlines. */

static PyObject *
table_clock(KeyTable *self, PyObject *key)
{
    Entry *entry = require(self, key);
    return entry == NULL ? NULL : PyLong_FromUnsignedLong(entry->clock);
}

static PyObject *
table_set_clock(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 2))
        return NULL;
    unsigned long clock = PyLong_AsUnsignedLongMask(arguments[1]);
    if (clock == (unsigned long)-1 && PyErr_Occurred())
        return NULL;
    Entry *entry = require(self, arguments[0]);
    if (entry == NULL)
        return NULL;
    entry->clock = clock;
    Py_RETURN_NONE;
}

static PyObject *
table_deadline(KeyTable *self, PyObject *key)
{
    if (!check_key(key))
        return NULL;
    Entry *entry = *seek(self, key);
    return entry == NULL ? Py_NewRef(Py_None) : load_deadline(self, entry);
}

static PyObject *
table_set_deadline(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 2))
        return NULL;
    int64_t deadline = PyLong_AsLongLong(arguments[1]);
    if (deadline == -1 && PyErr_Occurred())
        return NULL;
    Entry *entry = require(self, arguments[0]);
    if (entry == NULL)
        return NULL;
    return set_deadline(self, entry, deadline) ? Py_NewRef(Py_None) : PyErr_NoMemory();
}

static PyObject *
table_drop_deadline(KeyTable *self, PyObject *key)
{
    if (!check_key(key))
        return NULL;
    Entry *entry = *seek(self, key);
    int had = entry != NULL && entry->place >= 0;
    if (had)
        drop_deadline(self, entry);
    return PyBool_FromLong(had);
}

#include "walks.h"
#include "records.h"
#include "requests.h"
#include "small_values.h"
#include "listpacks.h"
#include "loading.h"
#include "creation.h"

/* The type. */

/* Let the table pack values. Return 0 with an exception. */
static int
read_packer(KeyTable *self, PyObject *packer)
{
    self->packing = PyCapsule_Import(PACKING, 0);
    self->unpack = PyObject_GetAttrString(packer, "unpack");
    self->limits = PyObject_GetAttrString(packer, "limits");
    PyObject *types = PyObject_GetAttrString(packer, "types");
    int is_well =
        self->packing != NULL && self->unpack != NULL && self->limits != NULL && types != NULL;
    if (is_well && (!PyTuple_Check(types) || PyTuple_GET_SIZE(types) != KINDS)) {
        PyErr_Format(PyExc_TypeError, "a packer needs a tuple of %d types", KINDS);
        is_well = 0;
    }
    for (int kind = 0; kind < KINDS && is_well; kind++)
        self->kinds[kind].type = (PyTypeObject *)Py_NewRef(PyTuple_GET_ITEM(types, kind));
    Py_XDECREF(types);
    return is_well;
}

static PyObject *
table_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    PyObject *packer = NULL;
    if (!PyArg_ParseTuple(arguments, "|O", &packer))
        return NULL;
    KeyTable *self = (KeyTable *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    if (packer != NULL && !read_packer(self, packer)) {
        Py_DECREF(self);
        return NULL;
    }
    self->slots = PyMem_RawCalloc(1, sizeof *self->slots);
    if (self->slots == NULL) {
        Py_DECREF(self);
        return PyErr_NoMemory();
    }
    self->size = self->capacity = self->mask = 1;
    return (PyObject *)self;
}

static void
table_dealloc(KeyTable *self)
{
    for (Py_ssize_t at = 0; at < self->size; at++) {
        Entry *entry = self->slots == NULL ? NULL : self->slots[at], *next;
        for (; entry != NULL; entry = next) {
            next = entry->next;
            Py_DECREF(entry);
        }
    }
    free_array(self->slots, self->reserved[SLOTS]);
    free_array(self->timed, self->reserved[TIMED]);
    free_array(self->deadlines, self->reserved[DEADLINES]);
    for (int kind = 0; kind < KINDS; kind++) {
        PyMem_RawFree(self->kinds[kind].used);
        Py_XDECREF(self->kinds[kind].type);
    }
    Py_XDECREF(self->unpack);
    Py_XDECREF(self->limits);
    Py_TYPE(self)->tp_free(self);
}

static PyMethodDef table_methods[] = {
    {"find", (PyCFunction)(void (*)(void))table_find, METH_FASTCALL},
    {"find_many", (PyCFunction)(void (*)(void))table_find_many, METH_FASTCALL},
    {"stored", (PyCFunction)table_stored, METH_O},
    {"view", (PyCFunction)table_view, METH_O},
    {"seek", (PyCFunction)table_seek, METH_O},
    {"put", (PyCFunction)(void (*)(void))table_put, METH_FASTCALL},
    {"create", (PyCFunction)(void (*)(void))table_create, METH_FASTCALL},
    {"replace", (PyCFunction)(void (*)(void))table_replace, METH_FASTCALL},
    {"warm", (PyCFunction)table_warm, METH_O},
    {"expect", (PyCFunction)(void (*)(void))table_expect, METH_FASTCALL},
    {"take", (PyCFunction)(void (*)(void))table_take, METH_FASTCALL},
    {"drain", (PyCFunction)table_drain, METH_O},
    {"reserve", (PyCFunction)table_reserve, METH_O},
    {"clock", (PyCFunction)table_clock, METH_O},
    {"set_clock", (PyCFunction)(void (*)(void))table_set_clock, METH_FASTCALL},
    {"deadline", (PyCFunction)table_deadline, METH_O},
    {"set_deadline", (PyCFunction)(void (*)(void))table_set_deadline, METH_FASTCALL},
    {"drop_deadline", (PyCFunction)table_drop_deadline, METH_O},
    {"timed", (PyCFunction)table_timed, METH_O},
    {"sample", (PyCFunction)table_sample, METH_VARARGS},
    {"pick", (PyCFunction)table_pick, METH_O},
    {"rows", (PyCFunction)table_rows, METH_VARARGS},
    {"keys", (PyCFunction)table_keys, METH_VARARGS},
    {"records", (PyCFunction)table_records, METH_VARARGS},
    {"requests", (PyCFunction)table_requests, METH_VARARGS},
    {"load", (PyCFunction)table_load, METH_VARARGS},
    {"scan", (PyCFunction)(void (*)(void))table_scan, METH_FASTCALL},
    {NULL},
};

static PyMemberDef table_members[] = {
    {"size", T_PYSSIZET, offsetof(KeyTable, size), READONLY},
    {"volatile", T_PYSSIZET, offsetof(KeyTable, volatiles), READONLY},
    {"memory", T_PYSSIZET, offsetof(KeyTable, memory), READONLY},
    {NULL},
};

static PySequenceMethods table_sequence = {
    .sq_length = (lenfunc)table_length,
    .sq_contains = (objobjproc)table_contains,
};

static PyTypeObject KeyTableType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.key_table.KeyTable",
    .tp_basicsize = sizeof(KeyTable),
    .tp_dealloc = (destructor)table_dealloc,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = table_new,
    .tp_methods = table_methods,
    .tp_members = table_members,
    .tp_as_sequence = &table_sequence,
};

static PyObject *
share(PyObject *module, PyObject *flag)
{
    is_shared = flag == Py_True;
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"copy_texts", copy_texts, METH_NOARGS},
    {"share", share, METH_O},
    {NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.key_table",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit_key_table(void)
{
    PyObject *module = PyModule_Create(&definition);
    if (module != NULL
        && (PyModule_AddType(module, &EntryType) < 0
            || PyModule_AddType(module, &KeyTableType) < 0)) {
        Py_DECREF(module);
        return NULL;
    }
    return module;
}
