/* How the key table stores the elements that a command gives a new key as a packed value
   (packing.h).

   To make an object of them first costs several times as much, and most keys that are created one
   after the other, above all by an append-only file, are not needed again soon. The value is the
   one that packing this object would give. Whatever is unusual is left to the command. */

typedef struct {
    PyObject *const *words; /* the elements in a request */
    Py_ssize_t count;
    size_t longest; /* bytes of an element */
} Content;

/* Write a word. Return 0 if it is too long. */
static int
copy_word(unsigned char *to, PyObject *word, size_t *size)
{
    *size = PyBytes_GET_SIZE(word);
    if (*size > MOST_TEXT)
        return 0;
    memcpy(to, PyBytes_AS_STRING(word), *size);
    return 1;
}

static int
create_hash(Packed *packed, const Content *from)
{
    size_t name_size, text_size;
    for (Py_ssize_t at = 0; at < from->count; at += 2) {
        unsigned char *to = next_field(packed);
        if (!has_room(packed) || !copy_word(to, from->words[at], &name_size)
            || !copy_word(to + name_size, from->words[at + 1], &text_size)
            || !pack_field(packed, name_size, text_size, from->longest))
            return 0;
    }
    return 1;
}

static int
create_set(Packed *packed, const Content *from)
{
    size_t size, longest = 0;
    int64_t number;
    int are_integers = 1;
    for (Py_ssize_t at = 0; at < from->count; at++) {
        const unsigned char *text = next_text(packed);
        if (!has_room(packed) || !copy_word(next_text(packed), from->words[at], &size)
            || !pack_member(packed, size, MOST_TEXT))
            return 0;
        longest = Py_MAX(longest, size);
        are_integers = are_integers && parse_integer(text, size, &number);
    }
    if (are_integers)
        packed->bytes[0] |= PACKED_INTSET;
    return are_integers || longest <= from->longest;
}

static int
create_sorted_set(Packed *packed, const Content *from)
{
    Scored members[ONE_BUCKET];
    size_t count = from->count / 2;
    int is_sorted = 1;
    for (size_t at = 0; at < count; at++) {
        PyObject *score = from->words[2 * at], *member = from->words[2 * at + 1];
        members[at].text = (unsigned char *)PyBytes_AS_STRING(member);
        members[at].size = PyBytes_GET_SIZE(member);
        if (!parse_decimal((unsigned char *)PyBytes_AS_STRING(score), PyBytes_GET_SIZE(score),
                           &members[at].score))
            return 0;
        is_sorted = is_sorted && (!at || compare_scored(&members[at - 1], &members[at]) < 0);
    }
    if (!is_sorted)
        qsort(members, count, sizeof *members, compare_scored);
    for (size_t at = 0; at < count; at++)
        if (!has_room(packed) || !pack_scored(packed, &members[at], from->longest))
            return 0;
    return 1;
}

static int
create_list(Packed *packed, const Content *from)
{
    size_t size;
    for (Py_ssize_t at = 0; at < from->count; at++) {
        if (!has_room(packed) || !copy_word(next_text(packed), from->words[at], &size))
            return 0;
        pack_element(packed, size);
    }
    return 1;
}

/* Return 0 if the elements are left to the command. */
static int
create_packed(Packed *packed, int kind, const Content *from)
{
    begin_packed(packed, kind);
    return kind == HASH         ? create_hash(packed, from)
           : kind == SET        ? create_set(packed, from)
           : kind == SORTED_SET ? create_sorted_set(packed, from)
                                : create_list(packed, from);
}

/* Create a collection. The arguments are its type, a request whose second word is the key and whose
   others are elements, the most elements and their longest size, and the time. Return how many
   elements there are, or 0. */
static PyObject *
table_create(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 5))
        return NULL;
    PyObject *words = arguments[1];
    Py_ssize_t most = PyLong_AsSsize_t(arguments[2]), longest = PyLong_AsSsize_t(arguments[3]);
    int64_t now = read_time(arguments[4]);
    if ((most == -1 || longest == -1 || now == -1) && PyErr_Occurred())
        return NULL;
    int kind = KINDS - 1;
    while (kind >= 0 && arguments[0] != (PyObject *)self->kinds[kind].type)
        kind--;
    int has_pairs = kind == HASH || kind == SORTED_SET;
    if (!PyList_Check(words) || PyList_GET_SIZE(words) < 3
        || (has_pairs && PyList_GET_SIZE(words) % 2)) {
        PyErr_SetString(PyExc_TypeError, "expected a request with a key and elements");
        return NULL;
    }
    for (Py_ssize_t at = 1; at < PyList_GET_SIZE(words); at++)
        if (!check_key(PyList_GET_ITEM(words, at)))
            return NULL;
    PyObject *key = PyList_GET_ITEM(words, 1);
    Text name = {(unsigned char *)PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)};
    Content from = {&PyList_GET_ITEM(words, 2), PyList_GET_SIZE(words) - 2,
                    Py_MAX(0, Py_MIN(longest, MOST_TEXT))};
    Py_ssize_t elements = has_pairs ? from.count / 2 : from.count;
    Packed packed;
    if (kind < 0 || elements > Py_MIN(most, ONE_BUCKET) || *seek(self, key) != NULL
        || !create_packed(&packed, kind, &from) || packed.size > most_packed(name.size))
        return PyLong_FromLong(0);
    Entry *entry = make_newcomer(self, name, (Text){packed.bytes, packed.size});
    if (entry == NULL)
        return NULL;
    mark_packed(entry, kind);
    entry->clock = now / 1000 & 0xFFFFFF;
    add_entry(self, entry, PyObject_Hash(key));
    return PyLong_FromSsize_t(elements);
}
