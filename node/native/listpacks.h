/* How the small collections of an RDB file become packed values (packing.h) without being objects.

   A collection is refused if it is damaged, or would not be packed: then rdb/reader.py makes an
   object of it, or says what is wrong. So every check here is at least as strict as those of
   rdb/packed.py and rdb/values.py, and the result is what packing that object would give. */

#define LISTPACK_HEAD 6
/* The thresholds below which collections are packed. They are named like their directives. */
typedef struct {
    Py_ssize_t hash_max_listpack_entries, hash_max_listpack_value, list_max_listpack_size,
        set_max_intset_entries, set_max_listpack_entries, set_max_listpack_value,
        zset_max_listpack_entries, zset_max_listpack_value;
} Thresholds;

/* Listpacks (structures/listpack.py). */

/* An element, which is an integer if `text` is NULL. */
typedef struct {
    const unsigned char *text;
    size_t size;
    int64_t number;
} Element;

/* Return the signed number in some bytes, the lowest first. */
static int64_t
read_number(const unsigned char *from, int bytes)
{
    uint64_t number = from[bytes - 1] & 0x80 ? -1 : 0;
    while (bytes--)
        number = number << 8 | from[bytes];
    return number;
}

/* Return the place of the first element, or NULL if the head or the end is damaged. */
static const unsigned char *
begin_listpack(Text from)
{
    if (from.size <= LISTPACK_HEAD || read_number(from.text, 4) != (int64_t)from.size
        || from.text[from.size - 1] != 0xFF)
        return NULL;
    return from.text + LISTPACK_HEAD;
}

/* Return how many elements there are according to the head. */
static size_t
read_count(Text from)
{
    return from.text[4] | from.text[5] << 8;
}

/* Read an element. `end` is the place of the end mark. Return the place behind the element, or
 * NULL. */
static const unsigned char *
read_element(const unsigned char *at, const unsigned char *end, Element *found)
{
    unsigned char head = *at;
    size_t length = 1; /* without the bytes that tell it from behind */
    *found = (Element){NULL};
    if (head < 0x80) {
        found->number = head;
    } else if (head < 0xC0) {
        found->text = at + 1;
        found->size = head & 0x3F;
        length += found->size;
    } else if (head < 0xE0) {
        length = 2;
        found->number = (head & 0x1F) << 8 | at[1];
        if (found->number > 4095)
            found->number -= 8192;
    } else if (head < 0xF0) {
        found->text = at + 2;
        found->size = (head & 0x0F) << 8 | at[1];
        length = 2 + found->size;
    } else if (head > 0xF0 && head < 0xF5) {
        int bytes = head == 0xF4 ? 8 : head - 0xEF;
        if (end - at <= bytes)
            return NULL;
        length += bytes;
        found->number = read_number(at + 1, bytes);
    } else {
        return NULL;
    }
    if ((size_t)(end - at) <= length)
        return NULL;
    at += length;
    if (length < 128)
        return *at == length ? at + 1 : NULL;
    return *at == length >> 7 && at[1] == (128 | (length & 127)) && end - at > 1 ? at + 2 : NULL;
}

/* Write the text of an element of up to MOST_TEXT bytes. Return its size. */
static size_t
copy_element(unsigned char *to, const Element *element)
{
    if (element->text == NULL)
        return write_integer(to, element->number) - to;
    memcpy(to, element->text, element->size);
    return element->size;
}

/* Read an element, and write its text. Return the place behind it, or NULL if that is impossible.
 */
static const unsigned char *
move_element(const unsigned char *at, const unsigned char *end, unsigned char *to, size_t *size)
{
    Element element;
    if (at == end || (at = read_element(at, end, &element)) == NULL || element.size > MOST_TEXT)
        return NULL;
    *size = copy_element(to, &element);
    return at;
}

/* Read a field and its value. */
static const unsigned char *
read_field(Packed *packed, const unsigned char *at, const unsigned char *end, size_t longest)
{
    unsigned char *name = next_field(packed);
    size_t name_size, text_size;
    if ((at = move_element(at, end, name, &name_size)) == NULL
        || (at = move_element(at, end, name + name_size, &text_size)) == NULL
        || !pack_field(packed, name_size, text_size, longest))
        return NULL;
    return at;
}

/* Read a decimal number. Return 0 if it is unusual. */
static int
read_decimal(const Element *element, double *number)
{
    char text[32], *stop = text;
    if (element->text == NULL) {
        *number = element->number;
        return 1;
    }
    if (parse_decimal(element->text, element->size, number))
        return 1;
    if (!element->size || element->size >= sizeof text)
        return 0;
    for (size_t at = 0; at < element->size; at++) {
        char letter = text[at] = element->text[at];
        if ((letter < '0' || letter > '9') && strchr("+-.e", letter) == NULL)
            return 0;
    }
    text[element->size] = 0;
    *number = PyOS_string_to_double(text, &stop, NULL);
    if (PyErr_Occurred())
        PyErr_Clear();
    return stop == text + element->size && isfinite(*number);
}

/* Read a member and its score. */
static const unsigned char *
read_ranked(Packed *packed, const unsigned char *at, const unsigned char *end, size_t longest)
{
    Element element;
    unsigned char member[MOST_TEXT];
    Scored found = {0, member};
    if ((at = move_element(at, end, member, &found.size)) == NULL || at == end
        || (at = read_element(at, end, &element)) == NULL || !read_decimal(&element, &found.score)
        || !pack_scored(packed, &found, longest))
        return NULL;
    return at;
}

/* Read the listpack of a list. Return 0 if it is refused. */
static int
read_elements(Packed *packed, Text from, const Thresholds *limits)
{
    const unsigned char *at = begin_listpack(from), *end = from.text + from.size - 1;
    packed->kind = LIST;
    while (at != NULL && at < end) {
        size_t size;
        if (!has_room(packed) || (at = move_element(at, end, next_text(packed), &size)) == NULL)
            return 0;
        pack_element(packed, size);
    }
    Py_ssize_t most = limits->list_max_listpack_size; /* or a size beyond all that are packed */
    return at == end && packed->count && packed->count == read_count(from)
           && (most < 0 || packed->count <= (size_t)Py_MAX(most, 1));
}

/* Read the listpack of another value. Return 0 if it is refused. */
static int
read_listpack(Packed *packed, int type, Text from, const Thresholds *limits)
{
    int is_hash = type == HASH_LISTPACK_TYPE, is_set = type == SET_LISTPACK_TYPE;
    Py_ssize_t longest = is_hash  ? limits->hash_max_listpack_value
                         : is_set ? limits->set_max_listpack_value
                                  : limits->zset_max_listpack_value;
    Py_ssize_t most = is_hash  ? limits->hash_max_listpack_entries
                      : is_set ? limits->set_max_listpack_entries
                               : limits->zset_max_listpack_entries;
    const unsigned char *at = begin_listpack(from), *end = from.text + from.size - 1;
    size_t size;
    longest = Py_MAX(0, Py_MIN(longest, MOST_TEXT));
    while (at != NULL && at < end) {
        if (!has_room(packed))
            return 0;
        if (is_hash)
            at = read_field(packed, at, end, longest);
        else if (!is_set)
            at = read_ranked(packed, at, end, longest);
        else if ((at = move_element(at, end, next_text(packed), &size)) != NULL)
            at = pack_member(packed, size, longest) ? at : NULL;
    }
    packed->kind = is_hash ? HASH : is_set ? SET : SORTED_SET;
    return at == end && packed->count && (Py_ssize_t)packed->count <= most
           && read_count(from) == packed->count * (is_set ? 1 : 2);
}

/* Sets of integers. */

static int
read_intset(Packed *packed, Text from, const Thresholds *limits)
{
    if (from.size < 8)
        return 0;
    int64_t bytes = read_number(from.text, 4), count = read_number(from.text + 4, 4), last = 0;
    if ((bytes != 2 && bytes != 4 && bytes != 8) || count < 1 || count > ONE_BUCKET
        || count > limits->set_max_intset_entries || from.size != (size_t)(8 + bytes * count))
        return 0;
    for (const unsigned char *at = from.text + 8; packed->count < (size_t)count; at += bytes) {
        int64_t number = read_number(at, bytes);
        if ((packed->count && number <= last) || !has_room(packed))
            return 0;
        last = number;
        pack_element(packed, write_integer(next_text(packed), number) - next_text(packed));
    }
    packed->bytes[0] |= PACKED_INTSET;
    packed->kind = SET;
    return 1;
}
