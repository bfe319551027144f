/* The members of a set: members.py describes them.

   An entry in a bucket is the size of a member, as a byte, and the member. One of 255 bytes or more
   remains a bytes object, and the entry has a pointer to it behind the byte LONG.

   There is no tag, unlike that of a hash's field: the last character tells most members apart, and
   in a small set no hash is needed then. */

#define LONG 255

enum { INTSET, LISTPACK, HASHTABLE }; /* `form`: see set.py */

/* A text that is looked for, or added. */
typedef struct {
    const char *text;
    size_t size;
    PyObject *object; /* if it is long */
    Py_hash_t hash;   /* -1 until it is needed */
} Word;

/* Entries. */

static size_t
member_size(const unsigned char *entry)
{
    return 1 + (__builtin_expect(*entry == LONG, 0) ? sizeof(PyObject *) : *entry);
}

static PyObject *
member_name(const unsigned char *entry)
{
    if (*entry == LONG)
        return refer_to(load_object(entry + 1));
    return PyBytes_FromStringAndSize((const char *)entry + 1, *entry);
}

static Word
read_object(PyObject *member)
{
    return (Word){PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member), member, -1};
}

static Word
read_entry(const unsigned char *entry)
{
    if (*entry == LONG)
        return read_object(load_object(entry + 1));
    return (Word){(const char *)entry + 1, *entry, NULL, -1};
}

static Py_hash_t
hash_word(Word *word)
{
    if (word->hash == -1) /* An object keeps its hash, so a long text is read once. */
        word->hash =
            word->size < LONG ? hash_bytes(word->text, word->size) : PyObject_Hash(word->object);
    return word->hash;
}

static Py_hash_t
member_hash(const unsigned char *entry)
{
    Word word = read_entry(entry);
    return hash_word(&word);
}

static int
member_objects(const unsigned char *entry, PyObject **found)
{
    *found = *entry == LONG ? load_object(entry + 1) : NULL;
    return *entry == LONG;
}

static const Layout member_layout = {member_size, member_hash, member_name, member_objects};

/* Write a member, and return the place behind it. */
static unsigned char *
write_member(Buckets *self, unsigned char *to, const Word *word)
{
    if (word->size < LONG) {
        *to = word->size;
        memcpy(to + 1, word->text, word->size);
    } else {
        *to = LONG;
        hold(self, word->object);
        memcpy(to + 1, &word->object, sizeof word->object);
    }
    return to + member_size(to);
}

static int
is_member(const unsigned char *entry, const Word *word)
{
    if (word->size < LONG)
        return *entry == word->size && !memcmp(entry + 1, word->text, word->size);
    if (*entry != LONG)
        return 0;
    PyObject *member = load_object(entry + 1);
    return member == word->object
           || (PyBytes_GET_SIZE(member) == (Py_ssize_t)word->size
               && !memcmp(PyBytes_AS_STRING(member), word->text, word->size));
}

/* Return the first entry of a member, or NULL. */
static unsigned char *
search(unsigned char *entry, const unsigned char *end, const Word *word)
{
    size_t size = word->size;
    if (!size || size >= LONG) {
        while (entry < end && !is_member(entry, word))
            entry += member_size(entry);
        return entry < end ? entry : NULL;
    }
    /* The last two bytes of an entry, one of which may be the size, tell most of them apart. */
    const char last[2] = {size > 1 ? word->text[size - 2] : 1, word->text[size - 1]};
    uint16_t wanted, found;
    memcpy(&wanted, last, 2);
    /* Most entries are as long as the one before. The processor predicts this, and looks at several
       at a time, unless the compiler finds out that the condition for a new `step` changes nothing.
     */
    for (size_t step = 0; entry < end; entry += step) {
        if (*entry != size) {
            size_t needed = member_size(entry);
            if (needed != step) {
                step = needed;
                __asm__("" : "+r"(step));
            }
            continue;
        }
        memcpy(&found, entry + size - 1, 2);
        if (found == wanted && !memcmp(entry + 1, word->text, size))
            return entry;
        step = 1 + size;
    }
    return NULL;
}

/* Changing. */

/* Find the bucket of a member, and return its entry or NULL. */
static unsigned char *
find_member(Buckets *self, Word *word, Py_ssize_t *at)
{
    *at = self->spread == NULL ? 0 : locate(self, hash_word(word));
    Bucket *bucket = *find_bucket(self, *at);
    return bucket == NULL ? NULL : search(bucket->data, bucket->data + bucket->size, word);
}

static size_t
needed_size(const Word *word)
{
    return 1 + (word->size < LONG ? word->size : sizeof word->object);
}

/* Add a member to its bucket. It must not be there yet. Return 0 with an exception. */
static int
append_member(Buckets *self, const Word *word, Py_ssize_t at)
{
    const Bucket *bucket = *find_bucket(self, at);
    size_t end = bucket == NULL ? 0 : bucket->size;
    unsigned char *entry = splice(self, at, end, 0, needed_size(word));
    if (entry == NULL)
        return 0;
    write_member(self, entry, word);
    grow(self, &member_layout, at);
    return 1;
}

static int
check_member(PyObject *member)
{
    if (PyBytes_Check(member))
        return 1;
    PyErr_SetString(PyExc_TypeError, "a member must be bytes");
    return 0;
}

static PyObject *
members_add(Buckets *self, PyObject *member)
{
    if (!check_member(member))
        return NULL;
    Word word = read_object(member);
    Py_ssize_t at;
    if (find_member(self, &word, &at) != NULL)
        return PyLong_FromLong(-1);
    return append_member(self, &word, at) ? PyLong_FromLong(self->form) : NULL;
}

static void
remove_member(Buckets *self, Py_ssize_t at, const unsigned char *entry)
{
    PyObject *object;
    member_objects(entry, &object);
    cut(self, at, entry, member_size(entry));
    release(self, object);
}

static PyObject *
members_remove(Buckets *self, PyObject *member)
{
    if (!check_member(member))
        return NULL;
    Word word = read_object(member);
    Py_ssize_t at;
    const unsigned char *entry = find_member(self, &word, &at);
    if (entry != NULL)
        remove_member(self, at, entry);
    return PyBool_FromLong(entry != NULL);
}

static PyTypeObject MembersType;

#include "algebra.h"

/* Many members at once. */

/* Add up to ONE_BUCKET members to an empty set. Return 0 with an exception. */
static int
fill_bucket(Buckets *self, const Word *words, Py_ssize_t count)
{
    Index index = {NULL};
    size_t size = 0;
    for (Py_ssize_t at = 0; at < count; at++)
        size += needed_size(&words[at]);
    if ((count > FEW && !make_index(&index, count)) || (count && !resize(self, 0, size))) {
        PyMem_Free(index.slots);
        return PyErr_NoMemory() != NULL;
    }
    unsigned char *begin = count ? self->only->data : NULL, *end = begin;
    for (Py_ssize_t at = 0; at < count; at++) {
        Word word = words[at];
        if (index.slots != NULL) {
            const unsigned char **slot = find_slot(&index, &word);
            if (*slot != NULL)
                continue;
            *slot = end;
        } else if (search(begin, end, &word) != NULL) {
            continue;
        }
        end = write_member(self, end, &word);
        self->only->count++;
    }
    PyMem_Free(index.slots);
    if (count)
        resize(self, 0, end - begin);
    return 1;
}

static PyObject *
members_add_all(Buckets *self, PyObject *members)
{
    if (!PyList_Check(members)) {
        PyErr_SetString(PyExc_TypeError, "add_all takes a list");
        return NULL;
    }
    Py_ssize_t count = PyList_GET_SIZE(members), at;
    Word words[ONE_BUCKET];
    int is_small = count <= ONE_BUCKET && self->only == NULL && self->spread == NULL;
    reserve(self, count);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *member = PyList_GET_ITEM(members, i);
        if (!check_member(member))
            return NULL;
        Word word = read_object(member);
        if (is_small)
            words[i] = word;
        else if (find_member(self, &word, &at) == NULL && !append_member(self, &word, at))
            return NULL;
    }
    if (is_small && !fill_bucket(self, words, count))
        return NULL;
    settle(self);
    Py_RETURN_NONE;
}

/* Return a new set of the members that were found, or NULL with an exception. */
static PyObject *
keep_found(const Found *found)
{
    Buckets *self = (Buckets *)make_buckets(&MembersType, NULL, NULL);
    int is_well = self != NULL;
    size_t size = 0;
    for (Py_ssize_t at = 0; at < found->count; at++)
        size += member_size(found->entries[at]);
    if (is_well && found->count && found->count <= ONE_BUCKET) {
        is_well = resize(self, 0, size) || PyErr_NoMemory();
        unsigned char *to = is_well ? self->only->data : NULL;
        for (Py_ssize_t at = 0; at < found->count && is_well; at++) {
            Word word = read_entry(found->entries[at]);
            to = write_member(self, to, &word);
            self->only->count++;
        }
    } else if (is_well) {
        reserve(self, found->count);
        for (Py_ssize_t at = 0; at < found->count && is_well; at++) {
            Word word = read_entry(found->entries[at]);
            is_well = append_member(self, &word, self->spread ? locate(self, hash_word(&word)) : 0);
        }
    }
    if (!is_well)
        Py_CLEAR(self);
    return (PyObject *)self;
}

static PyObject *
members_merge(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    Found found = {NULL, 0, -1};
    PyObject *merged = NULL;
    if (compute(self, arguments, count, &found))
        merged = keep_found(&found);
    PyMem_Free(found.entries);
    return merged;
}

/* Return the longest size, and how many members precede the first one that is no integer. */
static PyObject *
members_survey(Buckets *self, PyObject *unused)
{
    Py_ssize_t longest = 0, integers = 0;
    int are_integers = 1;
    int64_t number;
    const unsigned char *entry;
    for (Walk walk = {self}; (entry = step(&walk)) != NULL;) {
        Word word = read_entry(entry);
        longest = Py_MAX(longest, (Py_ssize_t)word.size);
        are_integers =
            are_integers && parse_integer((const unsigned char *)word.text, word.size, &number);
        integers += are_integers;
    }
    return Py_BuildValue("nn", longest, integers);
}

/* Reading. */

static int
members_contains(Buckets *self, PyObject *member)
{
    if (!check_member(member))
        return -1;
    Word word = read_object(member);
    Py_ssize_t at;
    return find_member(self, &word, &at) != NULL;
}

static PyObject *
members_names(Buckets *self, PyObject *number)
{
    Py_ssize_t first, end, at = 0, count = choose(self, number, &first, &end);
    if (count < 0)
        return NULL;
    if (self->form == INTSET && end - first == get_size(self)) {
        Found found = {NULL, 0, -1};
        if (!make_room(&found, count))
            return NULL;
        select_members(self, NULL, 0, 1, NULL, &found);
        PyObject *names = order(&found) ? list_found(&found) : NULL;
        PyMem_Free(found.entries);
        return names;
    }
    PyObject *found = PyList_New(count);
    Walk walk = {self, first};
    for (; found != NULL && at < count; at++) {
        PyObject *name = member_name(step(&walk));
        if (name == NULL)
            Py_CLEAR(found);
        else
            PyList_SET_ITEM(found, at, name);
    }
    return found;
}

static PyObject *
members_draw(Buckets *self, PyObject *number)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!draw(self, &member_layout, number, &at, &entry))
        return NULL;
    return entry == NULL ? Py_NewRef(Py_None) : member_name(entry);
}

static PyObject *
members_pop(Buckets *self, PyObject *number)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!draw(self, &member_layout, number, &at, &entry))
        return NULL;
    if (entry == NULL)
        Py_RETURN_NONE;
    PyObject *name = member_name(entry);
    if (name != NULL)
        remove_member(self, at, entry);
    return name;
}

/* How a small set becomes bytes, and back (packer.py). They are the entries of its only bucket. If
   all are integers, the first byte has this bit, too. */

static size_t
save_members(PyObject *members, unsigned char *to, size_t most)
{
    const Buckets *self = (Buckets *)members;
    const Bucket *bucket = self->only;
    if (bucket == NULL || bucket->size > most || bucket->data[0] & PACKED_INTSET)
        return 0;
    for (size_t at = 0; at < bucket->size; at += member_size(bucket->data + at))
        if (bucket->data[at] == LONG)
            return 0;
    memcpy(to, bucket->data, bucket->size);
    if (self->form == INTSET)
        to[0] |= PACKED_INTSET;
    return bucket->size;
}

static int
load_members(PyObject *members, const unsigned char *from, size_t size)
{
    Buckets *self = (Buckets *)members;
    unsigned char first = size ? from[0] & ~PACKED_INTSET : 0;
    size_t at = size ? 1 + first : 0, count = 1;
    for (; at < size && from[at] != LONG; at += member_size(from + at))
        count++;
    if (!size || at != size || count > ONE_BUCKET) {
        PyErr_SetString(PyExc_ValueError, "damaged members");
        return 0;
    }
    int form = from[0] & PACKED_INTSET ? INTSET : LISTPACK;
    if (!load_entries(self, from, size, count))
        return 0;
    self->only->data[0] = first;
    self->form = form;
    return 1;
}

static PyObject *
members_unpack(Buckets *self, PyObject *packed)
{
    return unpack(self, packed, load_members);
}

static PyObject *
members_copy(Buckets *self, PyObject *unused)
{
    return copy(self, &member_layout);
}

static PyObject *
members_drain(Buckets *self, PyObject *number)
{
    return drain(self, &member_layout, number);
}

static void
members_dealloc(Buckets *self)
{
    destroy(self, &member_layout);
}

/* The type. */

static PyMethodDef members_methods[] = {
    {"add", (PyCFunction)members_add, METH_O, NULL},
    {"add_all", (PyCFunction)members_add_all, METH_O, NULL},
    {"remove", (PyCFunction)members_remove, METH_O, NULL},
    {"pop", (PyCFunction)members_pop, METH_O, NULL},
    {"draw", (PyCFunction)members_draw, METH_O, NULL},
    {"names", (PyCFunction)members_names, METH_O, NULL},
    {"combine", (PyCFunction)(void (*)(void))members_combine, METH_FASTCALL, NULL},
    {"merge", (PyCFunction)(void (*)(void))members_merge, METH_FASTCALL, NULL},
    {"count", (PyCFunction)(void (*)(void))members_count, METH_FASTCALL, NULL},
    {"survey", (PyCFunction)members_survey, METH_NOARGS, NULL},
    {"copy", (PyCFunction)members_copy, METH_NOARGS, NULL},
    {"unpack", (PyCFunction)members_unpack, METH_O, NULL},
    {"drain", (PyCFunction)members_drain, METH_O, NULL},
    {"__sizeof__", (PyCFunction)buckets_sizeof, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef members_members[] = {
    {"room", T_PYSSIZET, offsetof(Buckets, room), READONLY, NULL},
    {"form", T_INT, offsetof(Buckets, form), 0, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PySequenceMethods members_sequence = {
    .sq_length = (lenfunc)buckets_length,
    .sq_contains = (objobjproc)members_contains,
};

static PyTypeObject MembersType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Members",
    .tp_basicsize = sizeof(Buckets),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = make_buckets,
    .tp_dealloc = (destructor)members_dealloc,
    .tp_as_sequence = &members_sequence,
    .tp_methods = members_methods,
    .tp_members = members_members,
    .tp_getset = buckets_getters,
};
