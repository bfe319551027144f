#include "formats/rdb_packed.h"

#include "base/number.h"
#include "formats/listpack.h"
#include "formats/lzf.h"
#include "formats/rdb.h"

#define RDB_PACKED_LISTPACK_NODE 2 /* the container type of a quicklist node */

/* Writing. */

int
rdb_packed_type(int kind, Slice packed)
{
    switch (kind) {
    case PACKED_HASH:
        return RDB_TYPE_HASH_LISTPACK;
    case PACKED_ZSET:
        return RDB_TYPE_ZSET_LISTPACK;
    case PACKED_LIST:
        return RDB_TYPE_LIST_QUICKLIST_2;
    default:
        assert(kind == PACKED_SET);
        return packed.data[0] == PACKED_INTEGERS ? RDB_TYPE_SET_INTSET : RDB_TYPE_SET;
    }
}

static FORCE_INLINE unsigned char *
rdb_packed_write_listpack(unsigned char *begin, int kind, Slice packed)
{
    unsigned char *to = begin + LISTPACK_HEADER_BYTES;
    size_t count = 0;
    for (PackedIterator each = packed_iterate(kind, packed); packed_next(&each); count++) {
        to = listpack_write_entry(to, each.name.data, each.name.size);
        if (kind == PACKED_HASH) {
            to = listpack_write_entry(to, each.value.data, each.value.size);
        } else if (kind == PACKED_ZSET) {
            unsigned char score[NUMBER_MAX_DOUBLE_BYTES];
            to = listpack_write_entry(to, score, number_format_double(score, each.score));
        }
    }
    return listpack_finish(begin, to, count * packed_strings_per_element(kind));
}

static unsigned char *
rdb_packed_write_intset(unsigned char *to, Slice members)
{
    NumberedItem numbers[PACKED_MAX_ELEMENTS];
    size_t count = 0;
    int is_sorted = 1;
    for (PackedIterator each = packed_iterate(PACKED_SET, members); packed_next(&each); count++) {
        assert(count < Py_ARRAY_LENGTH(numbers));
        numbers[count].number = each.number;
        is_sorted = is_sorted && (!count || numbers[count - 1].number < numbers[count].number);
    }
    if (!is_sorted)
        number_sort(numbers, count);
    int64_t min = numbers[0].number, max = numbers[count - 1].number;
    int bytes = min == (int16_t)min && max == (int16_t)max   ? 2
                : min == (int32_t)min && max == (int32_t)max ? 4
                                                             : 8;
    to = number_write_le(number_write_le(to, bytes, 4), count, 4);
    for (size_t at = 0; at < count; at++)
        to = number_write_le(to, numbers[at].number, bytes);
    return to;
}

unsigned char *
rdb_packed_write(unsigned char *to, int kind, Slice packed, int may_compress)
{
    assert(packed.size <= ALLOC_MAX_SMALL_BYTES);
    unsigned char buffer[LZF_MAX_INPUT_BYTES], *end;
    switch (rdb_packed_type(kind, packed)) {
    case RDB_TYPE_SET:
        to = rdb_write_length(to, packed_count(PACKED_SET, packed));
        for (PackedIterator each = packed_iterate(PACKED_SET, packed); packed_next(&each);)
            to = rdb_write_string(to, each.name.data, each.name.size, may_compress);
        return to;
    case RDB_TYPE_SET_INTSET:
        end = rdb_packed_write_intset(buffer, packed);
        break;
    case RDB_TYPE_HASH_LISTPACK:
        end = rdb_packed_write_listpack(buffer, PACKED_HASH, packed);
        break;
    case RDB_TYPE_ZSET_LISTPACK:
        end = rdb_packed_write_listpack(buffer, PACKED_ZSET, packed);
        break;
    default:
        *to++ = 1; /* the number of nodes */
        *to++ = RDB_PACKED_LISTPACK_NODE;
        end = rdb_packed_write_listpack(buffer, PACKED_LIST, packed);
    }
    return rdb_write_string(to, buffer, end - buffer, may_compress);
}

/* Reading. A function that refuses its input returns NULL or 0. */

/* Copy a listpack entry to `to` as a string, and store its size. Return the address of the next
   entry. */
static const unsigned char *
rdb_packed_copy_entry(const unsigned char *at, const unsigned char *end, unsigned char *to,
                      size_t *size)
{
    ListpackEntry entry;
    if (at == end || (at = listpack_read_entry(at, end, &entry)) == NULL
        || entry.size > PACKED_BUILDER_MAX_STRING_BYTES)
        return NULL;
    *size = listpack_entry_to_string(to, &entry);
    return at;
}

/* Read the name and the value of a hash field from a listpack into a builder. Return the address of
   the next entry. */
static const unsigned char *
rdb_packed_read_field(PackedBuilder *builder, const unsigned char *at, const unsigned char *end,
                      size_t max_size)
{
    unsigned char *name = packed_builder_next_field(builder);
    size_t name_size, value_size;
    if ((at = rdb_packed_copy_entry(at, end, name, &name_size)) == NULL
        || (at = rdb_packed_copy_entry(at, end, name + name_size, &value_size)) == NULL
        || !packed_builder_commit_field(builder, name_size, value_size, max_size))
        return NULL;
    return at;
}

/* Convert a listpack entry to a score. Return 0 if the score is not finite or has an unusual
   notation. */
static int
rdb_packed_parse_score(const ListpackEntry *entry, double *number)
{
    char text[32], *stop = text;
    if (entry->data == NULL) {
        *number = entry->number;
        return 1;
    }
    if (number_parse_decimal(entry->data, entry->size, number))
        return 1;
    if (!entry->size || entry->size >= sizeof text)
        return 0;
    for (size_t at = 0; at < entry->size; at++) {
        char letter = text[at] = entry->data[at];
        if ((letter < '0' || letter > '9') && strchr("+-.e", letter) == NULL)
            return 0;
    }
    text[entry->size] = 0;
    *number = PyOS_string_to_double(text, &stop, NULL);
    if (PyErr_Occurred())
        PyErr_Clear();
    return stop == text + entry->size && isfinite(*number);
}

/* Read a member and its score from a listpack into a builder. Return the address of the next
   entry. */
static const unsigned char *
rdb_packed_read_scored(PackedBuilder *builder, const unsigned char *at, const unsigned char *end,
                       size_t max_size)
{
    ListpackEntry entry;
    unsigned char member[PACKED_BUILDER_MAX_STRING_BYTES];
    ScoredMember found = {.data = member};
    if ((at = rdb_packed_copy_entry(at, end, member, &found.size)) == NULL || at == end
        || (at = listpack_read_entry(at, end, &entry)) == NULL
        || !rdb_packed_parse_score(&entry, &found.score)
        || !packed_builder_add_scored(builder, &found, max_size))
        return NULL;
    return at;
}

/* Read the listpack of a list into a builder. Return 0 if it is damaged or cannot be packed. */
static int
rdb_packed_read_list(PackedBuilder *builder, Slice from, const RdbPackedLimits *limits)
{
    const unsigned char *at = listpack_first(from), *end = from.data + from.size - 1;
    packed_builder_init(builder, PACKED_LIST);
    while (at != NULL && at < end) {
        size_t size;
        if (!packed_builder_has_space(builder)
            || (at = rdb_packed_copy_entry(at, end, packed_builder_next_string(builder), &size))
                   == NULL)
            return 0;
        packed_builder_commit_string(builder, size);
    }
    /* A negative list-max-listpack-size is a limit in bytes, which no packed value reaches. */
    Py_ssize_t max_count = limits->list_max_listpack_size;
    if (at != end || !builder->count || builder->count != listpack_count(from)
        || (max_count >= 0 && builder->count > (size_t)Py_MAX(max_count, 1)))
        return 0;
    packed_builder_compact_integers(builder);
    return 1;
}

/* Read the listpack of a hash, a set or a sorted set into a builder. Return 0 if it is damaged or
   cannot be packed. */
static int
rdb_packed_read_listpack(PackedBuilder *builder, int type, Slice from,
                         const RdbPackedLimits *limits)
{
    int is_hash = type == RDB_TYPE_HASH_LISTPACK, is_set = type == RDB_TYPE_SET_LISTPACK;
    Py_ssize_t max_size = is_hash  ? limits->hash_max_listpack_value
                          : is_set ? limits->set_max_listpack_value
                                   : limits->zset_max_listpack_value;
    Py_ssize_t max_count = is_hash  ? limits->hash_max_listpack_entries
                           : is_set ? limits->set_max_listpack_entries
                                    : limits->zset_max_listpack_entries;
    const unsigned char *at = listpack_first(from), *end = from.data + from.size - 1;
    size_t size;
    packed_builder_init(builder, is_hash ? PACKED_HASH : is_set ? PACKED_SET : PACKED_ZSET);
    max_size = Py_MAX(0, Py_MIN(max_size, PACKED_BUILDER_MAX_STRING_BYTES));
    while (at != NULL && at < end) {
        if (!packed_builder_has_space(builder))
            return 0;
        if (is_hash)
            at = rdb_packed_read_field(builder, at, end, max_size);
        else if (!is_set)
            at = rdb_packed_read_scored(builder, at, end, max_size);
        else if ((at = rdb_packed_copy_entry(at, end, packed_builder_next_string(builder), &size))
                 != NULL)
            at = packed_builder_commit_member(builder, size, max_size) ? at : NULL;
    }
    return at == end && builder->count && (Py_ssize_t)builder->count <= max_count
           && listpack_count(from) == builder->count * packed_strings_per_element(builder->kind);
}

/* Read an intset into a builder. Return 0 if it is damaged or cannot be packed. */
static int
rdb_packed_read_intset(PackedBuilder *builder, Slice from, const RdbPackedLimits *limits)
{
    if (from.size < 8)
        return 0;
    int64_t bytes = number_read_le(from.data, 4), count = number_read_le(from.data + 4, 4),
            last = 0;
    if ((bytes != 2 && bytes != 4 && bytes != 8) || count < 1 || count > PACKED_MAX_ELEMENTS
        || count > limits->set_max_intset_entries || from.size != (size_t)(8 + bytes * count))
        return 0;
    packed_builder_init(builder, PACKED_SET);
    unsigned char *to = builder->bytes, *limit = to + ALLOC_MAX_SMALL_BYTES;
    *to++ = PACKED_INTEGERS;
    for (const unsigned char *at = from.data + 8; builder->count < (size_t)count; at += bytes) {
        int64_t number = number_read_le(at, bytes);
        if ((builder->count++ && number <= last)
            || (to = packed_write_integer(to, limit, number)) == NULL)
            return 0;
        last = number;
    }
    builder->size = to - builder->bytes;
    return 1;
}

/* Read a set whose members are separate RDB strings into a builder. Return the end of the set in
   the input, or NULL if the set is damaged or cannot be packed. */
static const unsigned char *
rdb_packed_read_set(PackedBuilder *builder, const unsigned char *at, const unsigned char *end,
                    const RdbPackedLimits *limits)
{
    size_t count;
    unsigned char buffer[RDB_MAX_STRING_BYTES];
    if ((at = rdb_read_length(at, end, &count)) == NULL || !count || count > PACKED_MAX_ELEMENTS
        || count > (size_t)limits->set_max_intset_entries)
        return NULL;
    packed_builder_init(builder, PACKED_SET);
    while (builder->count < count) {
        Slice member;
        if ((at = rdb_read_string(at, end, buffer, &member)) == NULL
            || member.size > PACKED_BUILDER_MAX_STRING_BYTES || !packed_builder_has_space(builder))
            return NULL;
        memcpy(packed_builder_next_string(builder), member.data, member.size);
        if (!packed_builder_commit_member(builder, member.size, PACKED_BUILDER_MAX_STRING_BYTES))
            return NULL;
    }
    if (!packed_builder_finish_set(builder, limits->set_max_listpack_value))
        return NULL;
    if (builder->bytes[0] != PACKED_INTEGERS && count > (size_t)limits->set_max_listpack_entries)
        return NULL;
    return at;
}

const unsigned char *
rdb_packed_read(PackedBuilder *builder, int type, const unsigned char *at, const unsigned char *end,
                const RdbPackedLimits *limits)
{
    unsigned char buffer[RDB_MAX_STRING_BYTES];
    Slice from;
    if (type == RDB_TYPE_SET)
        return rdb_packed_read_set(builder, at, end, limits);
    if (type != RDB_TYPE_SET_INTSET && type != RDB_TYPE_HASH_LISTPACK
        && type != RDB_TYPE_ZSET_LISTPACK && type != RDB_TYPE_SET_LISTPACK
        && type != RDB_TYPE_LIST_QUICKLIST_2)
        return NULL;
    if (type == RDB_TYPE_LIST_QUICKLIST_2) {
        if (end - at < 2 || at[0] != 1 || at[1] != RDB_PACKED_LISTPACK_NODE) /* exactly one node */
            return NULL;
        at += 2;
    }
    if ((at = rdb_read_string(at, end, buffer, &from)) == NULL)
        return NULL;
    int ok = type == RDB_TYPE_LIST_QUICKLIST_2 ? rdb_packed_read_list(builder, from, limits)
             : type == RDB_TYPE_SET_INTSET ? rdb_packed_read_intset(builder, from, limits)
                                           : rdb_packed_read_listpack(builder, type, from, limits);
    return ok ? at : NULL;
}
