/* An entry of the key table: a key, its value, and what belongs to them. */

#define SMALL 512 /* Python's allocator is fast up to this size. */
#define SHORT 64  /* Strings up to this size are always in the entry. */

/* `value_size` is the size of a value in the entry, below 1 << KIND_SHIFT. A packed value has its
   kind and PACKED beside it. If the value lies apart, it has APART in place of the size. */
enum { KIND_SHIFT = 9, PACKED = 0x4000, APART = 0x8000, OBJECT = APART | 1 };

/* The values of one type that may be packed (packing.h). */
typedef struct {
    PyTypeObject *type;
    uint32_t *used; /* the `hash_bits` of the last ones that were needed, or NULL */
    int used_at;    /* the place of the first one */
} Kind;

typedef struct Entry {
    PyObject_HEAD
    struct Entry *next;
    uint32_t hash_bits; /* the low bits of the key's hash */
    uint32_t clock;
    int32_t place;       /* in the arrays of entries with a deadline, or -1 */
    int32_t index_place; /* for the database's key index */
    uint32_t key_size;
    uint16_t room; /* for the value */
    uint16_t value_size;
    unsigned char data[]; /* the key, then the value */
} Entry;

typedef struct {
    PyObject_HEAD
    Entry **slots;
    Py_ssize_t size;     /* slots */
    Py_ssize_t capacity; /* of the array of slots */
    Py_ssize_t mask;     /* the smallest 2**k - 1 that is not below `size`, at least 1 */
    Py_ssize_t count;    /* entries */
    Entry **timed;       /* the entries with a deadline, in no particular order */
    int64_t *deadlines;  /* theirs, in Unix milliseconds */
    Py_ssize_t volatiles;
    Py_ssize_t timed_capacity;
    char reserved[3];  /* whether each array is in a range of its own (arrays.h) */
    Py_ssize_t memory; /* without values that are objects */
    Kind kinds[KINDS];
    const Packing *packing; /* one for each kind, or NULL if nothing is packed */
    PyObject *unpack;
    PyObject *limits; /* the thresholds of encodings, or NULL */
} KeyTable;

static PyTypeObject EntryType;

/* Values. */

static unsigned char *
value_place(Entry *entry)
{
    return entry->data + entry->key_size;
}

static PyObject *
load_object(Entry *entry)
{
    PyObject *object;
    memcpy(&object, value_place(entry), sizeof object);
    return object;
}

static int
is_apart(const Entry *entry)
{
    return entry->value_size & APART;
}

static int
is_packed(const Entry *entry)
{
    return entry->value_size & PACKED;
}

/* Return the size of a value that lies in the entry. */
static size_t
inner_size(const Entry *entry)
{
    return entry->value_size & ((1 << KIND_SHIFT) - 1);
}

/* Return a new reference to the value, or to the bytes of a packed one. */
static PyObject *
load_value(Entry *entry)
{
    if (entry->value_size == OBJECT)
        return Py_NewRef(load_object(entry));
    if (is_apart(entry))
        return refer_to(load_object(entry));
    return PyBytes_FromStringAndSize((char *)value_place(entry), inner_size(entry));
}

static PyObject *
load_key(Entry *entry)
{
    return PyBytes_FromStringAndSize((char *)entry->data, entry->key_size);
}

/* Return whether a string belongs into its entry. */
static int
fits_inside(size_t key_size, size_t size)
{
    return size <= SHORT || offsetof(Entry, data) + key_size + size <= SMALL;
}

static int
belongs_inside(size_t key_size, PyObject *value)
{
    return PyBytes_CheckExact(value) && fits_inside(key_size, PyBytes_GET_SIZE(value));
}

static void
store_value(KeyTable *self, Entry *entry, PyObject *value)
{
    if (PyBytes_CheckExact(value) && PyBytes_GET_SIZE(value) <= entry->room) {
        entry->value_size = PyBytes_GET_SIZE(value);
        memcpy(value_place(entry), PyBytes_AS_STRING(value), entry->value_size);
        return;
    }
    entry->value_size = OBJECT;
    if (PyBytes_CheckExact(value)) {
        entry->value_size = APART;
        self->memory += weigh_object(value);
    }
    Py_INCREF(value);
    memcpy(value_place(entry), &value, sizeof value);
}

/* Let an entry have no value. Return a new reference to it if it was an object, or None. */
static PyObject *
remove_value(KeyTable *self, Entry *entry)
{
    PyObject *old = NULL;
    if (entry->value_size == OBJECT)
        old = load_object(entry);
    else if (is_apart(entry)) {
        self->memory -= weigh_object(load_object(entry));
        Py_DECREF(load_object(entry));
    }
    entry->value_size = 0;
    return old == NULL ? Py_NewRef(Py_None) : old;
}

/* Entries. */

static size_t
entry_size(const Entry *entry)
{
    return offsetof(Entry, data) + entry->key_size + entry->room;
}

/* Make an entry with room for a value, which the caller stores. */
static Entry *
make_empty(KeyTable *self, const void *key, size_t key_size, size_t room)
{
    size_t size = round_up(offsetof(Entry, data) + key_size + Py_MAX(room, sizeof(PyObject *)));
    Entry *entry = PyObject_Malloc(size);
    if (entry == NULL)
        return (Entry *)PyErr_NoMemory();
    PyObject_Init((PyObject *)entry, &EntryType);
    entry->next = NULL;
    entry->place = -1;
    entry->index_place = 0;
    entry->key_size = key_size;
    entry->room = size - offsetof(Entry, data) - key_size;
    entry->value_size = 0;
    memcpy(entry->data, key, key_size);
    self->memory += weigh(size);
    return entry;
}

static Entry *
make_entry(KeyTable *self, const void *key, size_t key_size, PyObject *value)
{
    size_t room = belongs_inside(key_size, value) ? PyBytes_GET_SIZE(value) : 0;
    Entry *entry = make_empty(self, key, key_size, room);
    if (entry != NULL)
        store_value(self, entry, value);
    return entry;
}

/* Free an entry that is not in a slot. Return its value if that is an object, or None. */
static PyObject *
free_entry(KeyTable *self, Entry *entry)
{
    PyObject *old = remove_value(self, entry);
    self->memory -= weigh(entry_size(entry));
    Py_DECREF(entry);
    return old;
}

static void
entry_dealloc(Entry *entry)
{
    if (is_apart(entry))
        Py_DECREF(load_object(entry));
    PyObject_Free(entry);
}

static PyObject *
entry_key(Entry *entry, void *closure)
{
    return load_key(entry);
}

static PyObject *
entry_value(Entry *entry, void *closure)
{
    return is_packed(entry) ? Py_NewRef(Py_None) : load_value(entry);
}

static PyObject *
entry_memory(Entry *entry, void *closure)
{
    Py_ssize_t size = weigh(entry_size(entry));
    if (is_apart(entry) && entry->value_size != OBJECT)
        size += weigh_object(load_object(entry));
    return PyLong_FromSsize_t(size);
}

static PyGetSetDef entry_getters[] = {
    {"key", (getter)entry_key},
    {"value", (getter)entry_value},
    {"memory", (getter)entry_memory},
    {NULL},
};

static PyMemberDef entry_members[] = {
    {"index_place", T_INT, offsetof(Entry, index_place)},
    {NULL},
};

static PyTypeObject EntryType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.key_table.Entry",
    .tp_basicsize = offsetof(Entry, data),
    .tp_dealloc = (destructor)entry_dealloc,
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_DISALLOW_INSTANTIATION,
    .tp_getset = entry_getters,
    .tp_members = entry_members,
};
