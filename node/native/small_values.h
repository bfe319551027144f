/* Packed values (packing.h) that are made of single elements, without being objects before.

   Elements that are not allowed are refused, and so are equal ones: then an object must be made. */

#define MOST_TEXT 254 /* bytes of an element in a packed value */

typedef struct {
    const unsigned char *text;
    size_t size;
} Text;

/* A packed value that is being made. */
typedef struct {
    int kind;
    size_t size, count;
    Text names[ONE_BUCKET];                     /* of its elements */
    uint64_t seen[4];                           /* a bit for some bytes of each name */
    Scored last;                                /* the last member of a sorted set */
    unsigned char bytes[SMALL + 3 * MOST_TEXT]; /* The last element may be too large. */
} Packed;

static void
begin_packed(Packed *packed, int kind)
{
    packed->kind = kind;
    packed->size = packed->count = 0;
    memset(packed->seen, 0, sizeof packed->seen);
}

/* Return whether another element may be added. */
static int
has_room(const Packed *packed)
{
    return (packed->count < ONE_BUCKET || packed->kind == LIST) && packed->size <= SMALL;
}

/* Note the name of another element, which is in `bytes` already. Return 0 if there is an equal one.
 */
static int
add_name(Packed *packed, const unsigned char *text, size_t size)
{
    unsigned char mark = size > 1 ? text[size - 1] * 11 + text[size - 2] : size;
    uint64_t *seen = &packed->seen[mark >> 6], bit = (uint64_t)1 << (mark & 63);
    if (*seen & bit)
        for (size_t at = 0; at < packed->count; at++)
            if (packed->names[at].size == size && !memcmp(packed->names[at].text, text, size))
                return 0;
    *seen |= bit;
    packed->names[packed->count++] = (Text){text, size};
    return 1;
}

/* Return where the next member of a set, or element of a list, is to be written. */
static unsigned char *
next_text(Packed *packed)
{
    return packed->bytes + packed->size + 1;
}

/* Add an element of a list, which is in its place already. */
static void
pack_element(Packed *packed, size_t size)
{
    packed->bytes[packed->size] = size;
    packed->size += 1 + size;
    packed->count++;
}

/* Add a member of a set, which is in its place already. */
static int
pack_member(Packed *packed, size_t size, size_t longest)
{
    if (size > longest || size >= (packed->count ? MOST_TEXT + 1 : PACKED_INTSET)
        || !add_name(packed, next_text(packed), size))
        return 0;
    packed->bytes[packed->size] = size;
    packed->size += 1 + size;
    return 1;
}

/* Return where the next field of a hash is to be written. Its value follows it. */
static unsigned char *
next_field(Packed *packed)
{
    return packed->bytes + packed->size + HEAD;
}

/* Add a field and its value, which are in their place already. */
static int
pack_field(Packed *packed, size_t name_size, size_t text_size, size_t longest)
{
    unsigned char *entry = packed->bytes + packed->size, *name = entry + HEAD;
    if (name_size > longest || text_size > longest || !add_name(packed, name, name_size))
        return 0;
    entry[TAG] = (uint64_t)hash_bytes(name, name_size) >> 56;
    entry[KIND] = 0;
    entry[NAME_SIZE] = name_size;
    entry[TEXT_SIZE] = text_size;
    packed->size += HEAD + name_size + text_size;
    return 1;
}

/* Add a member of a sorted set. They must come in order. */
static int
pack_scored(Packed *packed, const Scored *member, size_t longest)
{
    if (member->size > longest || (packed->count && compare_scored(&packed->last, member) >= 0))
        return 0;
    unsigned char *entry = packed->bytes + packed->size;
    unsigned char *text = write_score(entry + 1, member->score == 0 ? 0 : member->score);
    memcpy(text, member->text, member->size);
    if (!add_name(packed, text, member->size))
        return 0;
    *entry = member->size;
    packed->size = text + member->size - packed->bytes;
    packed->last = (Scored){member->score, text, member->size};
    return 1;
}
