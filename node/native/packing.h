/* How the key table packs small values.

   The objects of a small hash take more memory than its fields. So the fields are packed into the
   entry, like a string, unless the hash is one of the last that were needed. Using those costs
   nothing more. The same goes for all types in structures/packer.py. Each has objects of its own in
   use.

   The owner of the table accounts for objects. `memory` makes up for those that it has not seen
   come or go: what it accounts for is subtracted when a value is packed, and added when it is an
   object again. */

#define IN_USE 1024 /* small values of a type that are objects */
#define TRIES 4     /* to find one that is not in use at the moment */

/* Return the kind of a value, or -1 if its type is never packed. */
static int
find_kind(const KeyTable *self, PyObject *value)
{
    int kind = KINDS - 1;
    while (kind >= 0 && Py_TYPE(value) != self->kinds[kind].type)
        kind--;
    return kind;
}

static int
packed_kind(const Entry *entry)
{
    return (entry->value_size & (PACKED - 1)) >> KIND_SHIFT;
}

/* Note that the string in the place of an entry's value is a packed value. */
static void
mark_packed(Entry *entry, int kind)
{
    entry->value_size |= PACKED | kind << KIND_SHIFT;
}

/* Return the memory that the owner of the table accounts for an object, or -1 with an exception. */
static Py_ssize_t
accounted(PyObject *value)
{
    static PyObject *name;
    if (name == NULL && (name = PyUnicode_InternFromString("accounted")) == NULL)
        return -1;
    PyObject *number = PyObject_GetAttr(value, name);
    Py_ssize_t memory = number == NULL ? -1 : PyLong_AsSsize_t(number);
    Py_XDECREF(number);
    return memory;
}

/* Return a new reference to the elements of a value if they are all that there is to it, or None,
   or NULL with an exception. */
static PyObject *
find_elements(PyObject *value)
{
    static PyObject *name;
    if (name == NULL && (name = PyUnicode_InternFromString("plain")) == NULL)
        return NULL;
    return PyObject_GetAttr(value, name);
}

/* Return a new reference to the value. A packed one remains packed, so the result is only for
   reading. `unpack` is Python code, so pointers to slots and entries may be invalid afterwards. */
static PyObject *
view_value(KeyTable *self, Entry *entry)
{
    PyObject *value = load_value(entry);
    if (value == NULL || !is_packed(entry))
        return value;
    PyObject *kind = PyLong_FromLong(packed_kind(entry)), *arguments[] = {kind, value};
    PyObject *found = kind == NULL ? NULL : PyObject_Vectorcall(self->unpack, arguments, 2, NULL);
    Py_XDECREF(kind);
    Py_DECREF(value);
    return found;
}

/* Return the address of the pointer to an entry with these hash bits whose value is an object of
   this kind, or NULL. */
static Entry **
find_unpacked(KeyTable *self, int kind, uint32_t hash_bits)
{
    Entry **link = &self->slots[find_slot(self, hash_bits)];
    for (; *link != NULL; link = &(*link)->next)
        if ((*link)->hash_bits == hash_bits && (*link)->value_size == OBJECT
            && Py_TYPE(load_object(*link)) == self->kinds[kind].type)
            return link;
    return NULL;
}

/* Return how many bytes a packed value may have beside its key. */
static size_t
most_packed(size_t key_size)
{
    size_t head = offsetof(Entry, data) + key_size;
    return head < SMALL ? SMALL - head : 0;
}

/* Pack a value if it is small. Return 0 if it is in use now. */
static int
pack(KeyTable *self, int kind, uint32_t hash_bits)
{
    Entry **link = find_unpacked(self, kind, hash_bits);
    if (link == NULL)
        return 1;
    PyObject *value = load_object(*link), *elements = NULL, *packed = NULL;
    if (Py_REFCNT(value) > 1)
        return 0;
    unsigned char bytes[SMALL];
    Py_ssize_t size = 0, memory = accounted(value);
    if (memory >= 0 && (elements = find_elements(value)) != NULL) {
        if (elements != Py_None)
            size = self->packing[kind].save(elements, bytes, most_packed((*link)->key_size));
        /* A value that cannot be packed may still be in a larger entry than it needs. */
        packed = size ? PyBytes_FromStringAndSize((char *)bytes, size) : Py_NewRef(value);
    }
    PyObject *old = packed == NULL ? NULL : exchange_value(self, link, packed);
    if (old != NULL && size) {
        mark_packed(*link, kind);
        self->memory -= memory;
    }
    if (PyErr_Occurred())
        PyErr_WriteUnraisable(self->unpack); /* It remains an object. */
    Py_XDECREF(packed);
    Py_XDECREF(elements);
    Py_XDECREF(old);
    return 1;
}

/* Note that a value is needed, and pack the one that has not been needed for the longest time. */
static void
note_use(KeyTable *self, uint32_t hash_bits, PyObject *value)
{
    int kind = find_kind(self, value);
    if (kind < 0)
        return;
    Kind *objects = &self->kinds[kind];
    if (objects->used == NULL) {
        objects->used = PyMem_RawCalloc(IN_USE, sizeof *objects->used);
        if (objects->used == NULL)
            return;
    }
    for (int tries = 0; tries < TRIES; tries++) {
        uint32_t oldest = objects->used[objects->used_at];
        objects->used[objects->used_at] = hash_bits;
        objects->used_at = (objects->used_at + 1) % IN_USE;
        if (pack(self, kind, oldest))
            return;
        hash_bits = oldest; /* A command that is running has it. */
    }
}

/* Let a packed value be an object again. Return a new reference to it. */
static PyObject *
restore(KeyTable *self, Entry *entry)
{
    Py_INCREF(entry);
    PyObject *value = view_value(self, entry);
    Py_ssize_t memory = value == NULL ? -1 : accounted(value);
    if (memory < 0)
        Py_CLEAR(value);
    else if (is_packed(entry)) {
        Py_DECREF(remove_value(self, entry));
        store_value(self, entry, value);
        self->memory += memory;
    }
    Py_DECREF(entry);
    return value;
}

/* Store a packed value in place of its object, whose reference is the caller's then. The entry is
   replaced if it is too small. Return 0 with an exception. */
static int
store_packed(KeyTable *self, Entry **link, int kind, const unsigned char *packed, size_t size)
{
    Entry *entry = *link;
    if (size <= entry->room) {
        memcpy(value_place(entry), packed, size);
        entry->value_size = size;
    } else {
        PyObject *bytes = PyBytes_FromStringAndSize((const char *)packed, size);
        PyObject *object = bytes == NULL ? NULL : exchange_value(self, link, bytes);
        Py_XDECREF(bytes);
        if (object == NULL)
            return 0;
    }
    mark_packed(*link, kind);
    return 1;
}

/* Let an object, which has the elements of another value, become the value of a packed entry. It
   takes over the reference. Return 0 with an exception. */
static int
load_packed(KeyTable *self, Entry *entry, PyObject *value, PyObject *elements)
{
    const unsigned char *from = value_place(entry);
    size_t size = inner_size(entry);
    if (is_apart(entry)) {
        from = (unsigned char *)PyBytes_AS_STRING(load_object(entry));
        size = PyBytes_GET_SIZE(load_object(entry));
    }
    if (!self->packing[packed_kind(entry)].load(elements, from, size))
        return 0;
    Py_DECREF(remove_value(self, entry));
    memcpy(value_place(entry), &value, sizeof value);
    entry->value_size = OBJECT;
    return 1;
}

/* Pack the value that has not been needed for the longest time, and let its object become that of
   another entry. This is much faster than to free one object and to make another. Return a new
   reference to it, or NULL if that is impossible. */
static PyObject *
reuse(KeyTable *self, Entry *entry)
{
    int kind = packed_kind(entry);
    Kind *objects = &self->kinds[kind];
    Entry **link = NULL;
    if (objects->used != NULL)
        link = find_unpacked(self, kind, objects->used[objects->used_at]);
    if (link == NULL || Py_REFCNT(load_object(*link)) > 1)
        return NULL;
    PyObject *value = load_object(*link), *elements = find_elements(value);
    if (elements == NULL)
        return NULL;
    unsigned char packed[SMALL];
    size_t size = 0;
    if (elements != Py_None && Py_REFCNT(elements) == 2) /* No iterator has them. */
        size = self->packing[kind].save(elements, packed, most_packed((*link)->key_size));
    if (!size || !store_packed(self, link, kind, packed, size))
        value = NULL;
    else if (load_packed(self, entry, value, elements)) {
        objects->used[objects->used_at] = entry->hash_bits;
        objects->used_at = (objects->used_at + 1) % IN_USE;
        Py_INCREF(value);
    } else {
        PyObject *type, *error, *traceback;
        PyErr_Fetch(&type, &error, &traceback);
        self->memory -= accounted(value);
        PyErr_Restore(type, error, traceback);
        Py_CLEAR(value);
    }
    Py_DECREF(elements);
    return value;
}

/* Return a new reference to the value for a command that may change it. */
static PyObject *
use_value(KeyTable *self, Entry *entry)
{
    if (!is_packed(entry))
        return load_value(entry);
    uint32_t hash_bits = entry->hash_bits;
    PyObject *value = reuse(self, entry);
    if (value != NULL || PyErr_Occurred())
        return value;
    value = restore(self, entry);
    if (value != NULL)
        note_use(self, hash_bits, value);
    return value;
}
