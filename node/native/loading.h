/* How the key table reads strings and small collections from an RDB file.

   Whatever is incomplete, damaged, large or of another type is left to the caller (rdb/reader.py),
   which also reports what is wrong. */

/* Decompress LZF. Return the size, or 0 if the data is damaged or has more than LARGE bytes. */
static size_t
decompress(const unsigned char *from, const unsigned char *end, unsigned char *to)
{
    size_t size = 0;
    while (from < end) {
        size_t length = *from >> 5, distance = (*from & 31) << 8;
        if (!length) {
            length = *from++ + 1;
            if (length > (size_t)(end - from) || size + length > LARGE)
                return 0;
            memcpy(to + size, from, length);
            from += length;
            size += length;
            continue;
        }
        from++;
        if (length == 7 && from < end)
            length += *from++;
        if (from == end)
            return 0;
        distance += *from++ + 1;
        length += 2;
        if (distance > size || size + length > LARGE)
            return 0;
        if (length <= distance) {
            memcpy(to + size, to + size - distance, length);
            size += length;
            continue;
        }
        for (; length; length--, size++) /* The source overlaps the bytes that are being written. */
            to[size] = to[size - distance];
    }
    return size;
}

/* Read a length of up to 32 bits. Return the place behind it, or NULL. */
static const unsigned char *
read_size(const unsigned char *at, const unsigned char *end, size_t *size)
{
    int bytes = at == end || *at < 64 ? 1 : *at < 128 ? 2 : 5;
    if (end - at < bytes || *at > 128)
        return NULL;
    if (bytes < 5)
        *size = bytes == 1 ? *at : (*at & 63) << 8 | at[1];
    else
        *size = (uint32_t)at[1] << 24 | at[2] << 16 | at[3] << 8 | at[4];
    return at + bytes;
}

/* Read a string of up to LARGE bytes, which may be written to `buffer`. Return the place behind it,
   or NULL. */
static const unsigned char *
read_text(const unsigned char *at, const unsigned char *end, unsigned char *buffer, Text *text)
{
    if (end - at < 2)
        return NULL;
    if (*at < 128) {
        at = read_size(at, end, &text->size);
        if (at == NULL || text->size > LARGE || text->size > (size_t)(end - at))
            return NULL;
        text->text = at;
        return at + text->size;
    }
    text->text = buffer;
    int kind = *at++ - 0xC0;
    if (kind >= 0 && kind < 3) {
        int bytes = 1 << kind;
        if (end - at < bytes)
            return NULL;
        text->size = write_integer(buffer, read_number(at, bytes)) - buffer;
        return at + bytes;
    }
    size_t compressed;
    if (kind != 3 || (at = read_size(at, end, &compressed)) == NULL
        || (at = read_size(at, end, &text->size)) == NULL || compressed > (size_t)(end - at)
        || !text->size || decompress(at, at + compressed, buffer) != text->size)
        return NULL;
    return at + compressed;
}

/* Read the members of a set that are strings of their own. Return the place behind them, or NULL.
 */
static const unsigned char *
read_members(Packed *packed, const unsigned char *at, const unsigned char *end,
             const Thresholds *limits)
{
    size_t count, longest = 0;
    int64_t number;
    int are_integers = 1;
    unsigned char buffer[LARGE];
    if ((at = read_size(at, end, &count)) == NULL || !count || count > ONE_BUCKET
        || count > (size_t)limits->set_max_intset_entries)
        return NULL;
    while (packed->count < count) {
        Text member;
        if ((at = read_text(at, end, buffer, &member)) == NULL || member.size > MOST_TEXT
            || !has_room(packed))
            return NULL;
        memcpy(next_text(packed), member.text, member.size);
        if (!pack_member(packed, member.size, MOST_TEXT))
            return NULL;
        longest = Py_MAX(longest, member.size);
        are_integers = are_integers && parse_integer(member.text, member.size, &number);
    }
    if (are_integers)
        packed->bytes[0] |= PACKED_INTSET;
    else if (count > (size_t)limits->set_max_listpack_entries
             || longest > (size_t)limits->set_max_listpack_value)
        return NULL;
    return at;
}

/* Read a collection. Return the place behind it, or NULL. */
static const unsigned char *
read_collection(Packed *packed, int type, const unsigned char *at, const unsigned char *end,
                const Thresholds *limits)
{
    unsigned char buffer[LARGE];
    Text from;
    begin_packed(packed, SET);
    if (type == SET_TYPE)
        return read_members(packed, at, end, limits);
    if (type != SET_INTSET_TYPE && type != HASH_LISTPACK_TYPE && type != ZSET_LISTPACK_TYPE
        && type != SET_LISTPACK_TYPE && type != LIST_QUICKLIST_2_TYPE)
        return NULL;
    if (type == LIST_QUICKLIST_2_TYPE) {
        if (end - at < 2 || at[0] != 1 || at[1] != LISTPACK_NODE) /* There is one node. */
            return NULL;
        at += 2;
    }
    if ((at = read_text(at, end, buffer, &from)) == NULL)
        return NULL;
    if (type == LIST_QUICKLIST_2_TYPE)
        return read_elements(packed, from, limits) ? at : NULL;
    return (type == SET_INTSET_TYPE ? read_intset(packed, from, limits)
                                    : read_listpack(packed, type, from, limits))
               ? at
               : NULL;
}

/* Records. */

/* A key that is not in the table yet. */
typedef struct {
    Entry *entry;
    Py_hash_t hash;
    int64_t deadline;         /* or -1 */
    const unsigned char *end; /* of its record */
} Newcomer;

/* What all records of a file have in common. */
typedef struct {
    const unsigned char *end; /* of the data */
    int64_t earliest;         /* Keys that expire before it are left to the caller. */
    int64_t clock;            /* from which idle times are subtracted, or -1 */
    int64_t now;
    Thresholds limits;
    int may_pack;
} Source;

static Entry *
make_newcomer(KeyTable *self, Text key, Text value)
{
    if (!fits_inside(key.size, value.size)) {
        PyObject *text = PyBytes_FromStringAndSize((char *)value.text, value.size);
        Entry *entry = text == NULL ? NULL : make_entry(self, key.text, key.size, text);
        Py_XDECREF(text);
        return entry;
    }
    Entry *entry = make_empty(self, key.text, key.size, value.size);
    if (entry != NULL) {
        memcpy(value_place(entry), value.text, value.size);
        entry->value_size = value.size;
    }
    return entry;
}

/* Read a record. Return 0 if it is left to the caller, perhaps with an exception. */
static int
read_record(KeyTable *self, const Source *source, const unsigned char *at, Newcomer *found)
{
    const unsigned char *end = source->end;
    size_t idle = 0;
    found->deadline = -1;
    if (end - at > 9 && *at == DEADLINE_MARK) {
        memcpy(&found->deadline, at + 1, 8);
        at += 9;
        if (found->deadline < source->earliest)
            return 0;
    }
    if (at < end && *at == IDLE_MARK && (at = read_size(at + 1, end, &idle)) == NULL)
        return 0;
    if (at >= end || (*at != STRING_TYPE && !source->may_pack))
        return 0;
    int type = *at++;
    unsigned char key_buffer[LARGE], buffer[LARGE];
    Text key, value;
    Packed packed;
    if ((at = read_text(at, end, key_buffer, &key)) == NULL)
        return 0;
    if (type == STRING_TYPE) {
        at = read_text(at, end, buffer, &value);
    } else {
        at = read_collection(&packed, type, at, end, &source->limits);
        value = (Text){packed.bytes, packed.size};
    }
    if (at == NULL || (type != STRING_TYPE && value.size > most_packed(key.size))
        || (found->entry = make_newcomer(self, key, value)) == NULL)
        return 0;
    if (type != STRING_TYPE)
        mark_packed(found->entry, packed.kind);
    found->entry->clock =
        (source->clock < 0 ? source->now / 1000 : source->clock - (int64_t)idle) & 0xFFFFFF;
    found->hash = hash_bytes(key.text, key.size);
    found->end = at;
    return 1;
}

/* Insert up to AT_ONCE keys, whose cache misses overlap, and append their entries to a list, if
   there is one. Return how many there were before one that exists, or before an exception. */
static int
insert_all(KeyTable *self, const Newcomer *found, int count, PyObject *entries)
{
    int done = 0;
    for (int at = 0; at < count; at++) {
        const Entry *entry = self->slots[find_slot(self, found[at].hash)];
        __builtin_prefetch(entry);
    }
    for (; done < count; done++) {
        Entry *entry = found[done].entry;
        if (*seek_text(self, found[done].hash, entry->data, entry->key_size) != NULL)
            break;
        if (entries != Py_None && PyList_Append(entries, (PyObject *)entry) < 0)
            break;
        add_entry(self, entry, found[done].hash);
        if (found[done].deadline >= 0 && !set_deadline(self, entry, found[done].deadline)) {
            PyErr_NoMemory();
            return done + 1;
        }
    }
    return done;
}

/* Read the thresholds. Return 0 with an exception. */
static int
read_thresholds(const KeyTable *self, Thresholds *limits)
{
    const struct {
        const char *name;
        Py_ssize_t *place;
    } all[] = {
        {"hash_max_listpack_entries", &limits->hash_max_listpack_entries},
        {"hash_max_listpack_value", &limits->hash_max_listpack_value},
        {"list_max_listpack_size", &limits->list_max_listpack_size},
        {"set_max_intset_entries", &limits->set_max_intset_entries},
        {"set_max_listpack_entries", &limits->set_max_listpack_entries},
        {"set_max_listpack_value", &limits->set_max_listpack_value},
        {"zset_max_listpack_entries", &limits->zset_max_listpack_entries},
        {"zset_max_listpack_value", &limits->zset_max_listpack_value},
    };
    for (size_t at = 0; at < Py_ARRAY_LENGTH(all); at++) {
        PyObject *number = PyObject_GetAttrString(self->limits, all[at].name);
        if (number == NULL)
            return 0;
        *all[at].place = PyLong_AsSsize_t(number);
        Py_DECREF(number);
        if (*all[at].place == -1 && PyErr_Occurred())
            return 0;
    }
    return 1;
}

/* Insert the keys that follow each other from a place on. Return the place behind them, and their
   number. */
static PyObject *
table_load(KeyTable *self, PyObject *arguments)
{
    Py_buffer data;
    Py_ssize_t begin, total = 0;
    long long now, earliest, clock;
    PyObject *entries;
    if (!PyArg_ParseTuple(arguments, "y*nLLLO", &data, &begin, &now, &earliest, &clock, &entries))
        return NULL;
    const unsigned char *start = data.buf;
    Source source = {start + data.len, earliest, clock, now};
    source.may_pack = self->limits != NULL && read_thresholds(self, &source.limits);
    const unsigned char *done = begin >= 0 && begin <= data.len ? start + begin : source.end;
    Newcomer found[AT_ONCE];
    for (int count = AT_ONCE, inserted = AT_ONCE; inserted == AT_ONCE && !PyErr_Occurred();) {
        const unsigned char *at = done;
        for (count = 0; count < AT_ONCE && read_record(self, &source, at, &found[count]); count++) {
            at = found[count].end;
            __builtin_prefetch(&self->slots[find_slot(self, found[count].hash)]);
        }
        inserted = PyErr_Occurred() ? 0 : insert_all(self, found, count, entries);
        if (inserted)
            done = found[inserted - 1].end;
        total += inserted;
        for (int left = inserted; left < count; left++)
            Py_DECREF(free_entry(self, found[left].entry));
    }
    Py_ssize_t place = done - start;
    PyBuffer_Release(&data);
    return PyErr_Occurred() ? NULL : Py_BuildValue("nn", place, total);
}
