/* How the key table writes its keys in the format of RDB files (rdb/format.py, rdb/writer.py).

   This is for keys whose value lies in the entry: strings and packed values. Reading them changes
   nothing in memory, so a snapshot's child, which does this, continues to share all of it. */

#define PIECE 65536         /* bytes that are returned at once, or a little more */
#define LARGE 1024          /* Longer keys are left to the caller. */
#define LONGEST_RECORD 4096 /* with all that belongs to the key */

enum {
    STRING_TYPE = 0,
    SET_TYPE = 2,
    SET_INTSET_TYPE = 11,
    HASH_LISTPACK_TYPE = 16,
    ZSET_LISTPACK_TYPE = 17,
    LIST_QUICKLIST_2_TYPE = 18,
    SET_LISTPACK_TYPE = 20
};
#define LISTPACK_NODE 2
enum { IDLE_MARK = 248, DEADLINE_MARK = 252 };

/* LZF (rdb/lzf.py). */

#define SAVING 4
#define COMPRESSIBLE 21
#define LONGEST_LITERAL 32
#define LONGEST_COPY 264
#define PLACE_BITS 12

/* Write the bytes between two places as literals. */
static unsigned char *
write_literals(unsigned char *to, const unsigned char *from, const unsigned char *end)
{
    while (from < end) {
        size_t size = Py_MIN(end - from, LONGEST_LITERAL);
        *to++ = size - 1;
        memcpy(to, from, size);
        to += size;
        from += size;
    }
    return to;
}

/* Compress up to LONGEST_RECORD bytes. Return the size, or 0 if that saves too little. `to` must
   have room for an eighth more than there is. */
static size_t
compress(const unsigned char *from, size_t size, unsigned char *to)
{
    /* The last place of each sequence of three bytes, by its hash. Places count on from one string
       to the next, so those of earlier strings need not be removed. */
    static uint32_t places[1 << PLACE_BITS], origin = 1;
    if (origin > UINT32_MAX - 2 * LONGEST_RECORD) {
        memset(places, 0, sizeof places);
        origin = 1;
    }
    const unsigned char *end = from + size, *at = from, *literal = from;
    unsigned char *next = to;
    while (at + 2 < end) {
        uint32_t bytes = at[0] << 16 | at[1] << 8 | at[2];
        uint32_t *place = &places[bytes * 2654435761u >> (32 - PLACE_BITS)];
        uint32_t earlier = *place;
        *place = origin + (at - from);
        const unsigned char *back = from + (earlier - origin);
        if (earlier < origin || memcmp(back, at, 3)) {
            at++;
            continue;
        }
        size_t length = 3, distance = at - back - 1;
        while (at + length < end && length < LONGEST_COPY && back[length] == at[length])
            length++;
        next = write_literals(next, literal, at);
        at += length;
        literal = at;
        length -= 2;
        *next++ = (length < 7 ? length : 7) << 5 | distance >> 8;
        if (length >= 7)
            *next++ = length - 7;
        *next++ = distance;
    }
    origin += size;
    next = write_literals(next, literal, end);
    return next - to + SAVING <= (ptrdiff_t)size ? next - to : 0;
}

/* Strings. */

static unsigned char *
write_size(unsigned char *to, size_t size)
{
    if (size < 1 << 6) {
        *to++ = size;
    } else if (size < 1 << 14) {
        *to++ = 0x40 | size >> 8;
        *to++ = size;
    } else {
        *to++ = 0x80;
        for (int shift = 24; shift >= 0; shift -= 8)
            *to++ = size >> shift;
    }
    return to;
}

/* Write the low bytes of a number, the lowest first. */
static unsigned char *
write_number(unsigned char *to, int64_t number, int bytes)
{
    for (; bytes; bytes--, number >>= 8)
        *to++ = number;
    return to;
}

static unsigned char *
write_text(unsigned char *to, const unsigned char *text, size_t size, int may_compress)
{
    int64_t number;
    if (size <= 11 && parse_integer(text, size, &number) && number == (int32_t)number) {
        int kind = number == (int8_t)number ? 0 : number == (int16_t)number ? 1 : 2;
        *to++ = 0xC0 | kind;
        return write_number(to, number, 1 << kind);
    }
    if (may_compress && size >= COMPRESSIBLE) {
        unsigned char shorter[LONGEST_RECORD * 9 / 8];
        size_t found = compress(text, size, shorter);
        if (found) {
            *to++ = 0xC3;
            to = write_size(write_size(to, found), size);
            memcpy(to, shorter, found);
            return to + found;
        }
    }
    to = write_size(to, size);
    memcpy(to, text, size);
    return to + size;
}

/* Packed hashes. */

/* Write an element of a listpack (structures/listpack.py). */
static unsigned char *
write_element(unsigned char *to, const unsigned char *text, size_t size)
{
    unsigned char *begin = to;
    int64_t number;
    if (parse_integer(text, size, &number)) {
        if (number >= 0 && number < 128) {
            *to++ = number;
        } else if (number >= -4096 && number < 4096) {
            *to++ = 0xC0 | (number >> 8 & 0x1F);
            *to++ = number;
        } else if (number == (int16_t)number) {
            *to++ = 0xF1;
            to = write_number(to, number, 2);
        } else if (number >= -(1 << 23) && number < 1 << 23) {
            *to++ = 0xF2;
            to = write_number(to, number, 3);
        } else if (number == (int32_t)number) {
            *to++ = 0xF3;
            to = write_number(to, number, 4);
        } else {
            *to++ = 0xF4;
            to = write_number(to, number, 8);
        }
    } else {
        if (size < 1 << 6) {
            *to++ = 0x80 | size;
        } else {
            *to++ = 0xE0 | size >> 8;
            *to++ = size;
        }
        memcpy(to, text, size);
        to += size;
    }
    size_t back = to - begin; /* less than 2**14, because a packed hash is small */
    if (back >= 128)
        *to++ = back >> 7;
    *to++ = (back & 127) | (back >= 128 ? 128 : 0);
    return to;
}

/* Write the end of a listpack, and its head. */
static unsigned char *
end_listpack(unsigned char *begin, unsigned char *to, size_t count)
{
    *to++ = 0xFF;
    write_number(write_number(begin, to - begin, 4), count, 2);
    return to;
}

/* Write the fields and values of a packed hash as a listpack. */
static unsigned char *
write_listpack(unsigned char *to, const unsigned char *fields, size_t size)
{
    unsigned char *begin = to;
    size_t count = 0;
    to += 6;
    for (const unsigned char *end = fields + size; fields < end; count += 2) {
        const unsigned char *name = fields + HEAD, *text = name + fields[NAME_SIZE];
        to = write_element(to, name, fields[NAME_SIZE]);
        to = write_element(to, text, fields[TEXT_SIZE]);
        fields = text + fields[TEXT_SIZE];
    }
    return end_listpack(begin, to, count);
}

/* Write the elements of a packed list (../values/elements.h) as a listpack. */
static unsigned char *
write_elements(unsigned char *to, const unsigned char *elements, size_t size)
{
    unsigned char *begin = to;
    size_t count = 0;
    to += 6;
    for (const unsigned char *end = elements + size; elements < end;
         elements += 1 + *elements, count++)
        to = write_element(to, elements + 1, *elements);
    return end_listpack(begin, to, count);
}

/* Write the members and scores of a packed sorted set (../values/score.h) as a listpack. */
static unsigned char *
write_scores(unsigned char *to, const unsigned char *scores, size_t size)
{
    unsigned char *begin = to;
    const unsigned char *end = scores + size;
    size_t count = 0;
    Scored entry;
    for (to += 6; scores < end && (scores = read_scored(scores, end, &entry)) != NULL; count += 2) {
        unsigned char text[LONGEST_SCORE];
        to = write_element(to, entry.text, entry.size);
        to = write_element(to, text, print_score(text, entry.score));
    }
    return end_listpack(begin, to, count);
}

/* Packed sets (../values/members.h). */

/* Return the size of the member at a place. */
static size_t
read_member_size(const unsigned char *members, size_t at)
{
    return at ? members[at] : members[at] & ~PACKED_INTSET;
}

static unsigned char *
write_members(unsigned char *to, const unsigned char *members, size_t size, int may_compress)
{
    size_t count = 0, length;
    for (size_t at = 0; at < size; at += 1 + read_member_size(members, at))
        count++;
    to = write_size(to, count);
    for (size_t at = 0; at < size; at += 1 + length) {
        length = read_member_size(members, at);
        to = write_text(to, members + at + 1, length, may_compress);
    }
    return to;
}

/* Write integers in Redis's form: the size of each, their number, and all in ascending order. */
static unsigned char *
write_intset(unsigned char *to, const unsigned char *members, size_t size)
{
    Numbered numbers[SMALL / 2]; /* Each takes two bytes or more. */
    size_t count = 0, length;
    int is_sorted = 1;
    for (size_t at = 0; at < size; at += 1 + length, count++) {
        length = read_member_size(members, at);
        parse_integer(members + at + 1, length, &numbers[count].number);
        is_sorted = is_sorted && (!count || numbers[count - 1].number < numbers[count].number);
    }
    if (!is_sorted)
        qsort(numbers, count, sizeof *numbers, compare_numbers);
    int64_t least = numbers[0].number, most = numbers[count - 1].number;
    int bytes = least == (int16_t)least && most == (int16_t)most   ? 2
                : least == (int32_t)least && most == (int32_t)most ? 4
                                                                   : 8;
    to = write_number(write_number(to, bytes, 4), count, 4);
    for (size_t at = 0; at < count; at++)
        to = write_number(to, numbers[at].number, bytes);
    return to;
}

/* Keys. */

/* Return the type of a value in the entry. */
static int
find_type(Entry *entry)
{
    if (!is_packed(entry))
        return STRING_TYPE;
    if (packed_kind(entry) == HASH)
        return HASH_LISTPACK_TYPE;
    if (packed_kind(entry) == SORTED_SET)
        return ZSET_LISTPACK_TYPE;
    if (packed_kind(entry) == LIST)
        return LIST_QUICKLIST_2_TYPE;
    return *value_place(entry) & PACKED_INTSET ? SET_INTSET_TYPE : SET_TYPE;
}

/* Return whether a key is written here. */
static int
is_writable(const Entry *entry)
{
    return !is_apart(entry) && entry->key_size <= LARGE;
}

static unsigned char *
write_record(const KeyTable *self, Entry *entry, int64_t clock, int may_compress, unsigned char *to)
{
    if (entry->place >= 0) {
        *to++ = DEADLINE_MARK;
        to = write_number(to, self->deadlines[entry->place], 8);
    }
    if (clock >= 0) {
        *to++ = IDLE_MARK;
        to = write_size(to, (clock - entry->clock) & 0xFFFFFF);
    }
    int type = *to++ = find_type(entry);
    to = write_text(to, entry->data, entry->key_size, may_compress);
    const unsigned char *value = value_place(entry);
    size_t size = inner_size(entry);
    unsigned char whole[LONGEST_RECORD];
    if (type == SET_TYPE)
        return write_members(to, value, size, may_compress);
    if (type != STRING_TYPE) {
        size = (type == HASH_LISTPACK_TYPE      ? write_listpack
                : type == ZSET_LISTPACK_TYPE    ? write_scores
                : type == LIST_QUICKLIST_2_TYPE ? write_elements
                                                : write_intset)(whole, value, size)
               - whole;
        value = whole;
    }
    if (type == LIST_QUICKLIST_2_TYPE) {
        *to++ = 1; /* node */
        *to++ = LISTPACK_NODE;
    }
    return write_text(to, value, size, may_compress);
}

/* Write keys from a slot on, until there are enough, or enough others. Return the next slot, how
   many keys were written, what was written, and a list of the others with all that belongs to them.
 */
static PyObject *
write_keys(KeyTable *self, Py_ssize_t at, Py_ssize_t most, int64_t clock, int may_compress,
           unsigned char *(*write)(const KeyTable *, Entry *, int64_t, int, unsigned char *))
{
    Py_ssize_t count = 0;
    if (at < 0) {
        PyErr_SetString(PyExc_IndexError, "no such slot");
        return NULL;
    }
    PyObject *others = PyList_New(0);
    if (others == NULL)
        return NULL;
    unsigned char *piece = PyMem_RawMalloc(PIECE + LONGEST_RECORD), *to = piece;
    int is_well = piece != NULL || PyErr_NoMemory();
    for (; is_well && at < self->size && to < piece + PIECE && PyList_GET_SIZE(others) < most;
         at++) {
        if (at + 4 < self->size)
            __builtin_prefetch(self->slots[at + 4]);
        for (Entry *entry = self->slots[at]; is_well && entry != NULL; entry = entry->next) {
            if (is_writable(entry) && to < piece + PIECE) {
                to = write(self, entry, clock, may_compress, to);
                count++;
            } else {
                is_well = append(others, describe_row(self, entry));
            }
        }
    }
    PyObject *found = NULL;
    if (is_well)
        found = Py_BuildValue("nny#O", at, count, (char *)piece, to - piece, others);
    PyMem_RawFree(piece);
    Py_DECREF(others);
    return found;
}

static PyObject *
table_records(KeyTable *self, PyObject *arguments)
{
    Py_ssize_t at, most;
    long long clock;
    int may_compress;
    if (!PyArg_ParseTuple(arguments, "nnLp", &at, &most, &clock, &may_compress))
        return NULL;
    return write_keys(self, at, most, clock, may_compress, write_record);
}
