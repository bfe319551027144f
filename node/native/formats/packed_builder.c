#include "formats/packed_builder.h"

#include "base/number.h"

void
packed_builder_init(PackedBuilder *builder, int kind)
{
    assert(kind >= 0 && kind < PACKED_KINDS);
    builder->kind = kind;
    builder->size = builder->count = 0;
    memset(builder->filter, 0, sizeof builder->filter);
}

/* Record the field name or the member of the next element. `text` must already lie in
   `builder->bytes`. Return 0 if it is a duplicate. */
static FORCE_INLINE int
packed_builder_add_name(PackedBuilder *builder, const unsigned char *text, size_t size)
{
    assert(packed_builder_has_space(builder));
    unsigned char bit_index = size > 1 ? text[size - 1] * 11 + text[size - 2] : (int)size;
    uint64_t *word = &builder->filter[bit_index >> 6], bit = (uint64_t)1 << (bit_index & 63);
    if (*word & bit)
        for (size_t at = 0; at < builder->count; at++)
            if (slice_equal(builder->names[at], (Slice){text, size}))
                return 0;
    *word |= bit;
    builder->names[builder->count++] = (Slice){text, size};
    return 1;
}

void
packed_builder_commit_string(PackedBuilder *builder, size_t size)
{
    assert(packed_builder_has_space(builder) && size <= PACKED_BUILDER_MAX_STRING_BYTES);
    builder->bytes[builder->size] = size;
    builder->size += 1 + size;
    builder->count++;
}

FORCE_INLINE int
packed_builder_commit_member(PackedBuilder *builder, size_t size, size_t max_size)
{
    assert(builder->kind == PACKED_SET);
    if (size > Py_MIN(max_size, PACKED_BUILDER_MAX_STRING_BYTES)
        || !packed_builder_add_name(builder, packed_builder_next_string(builder), size))
        return 0;
    builder->bytes[builder->size] = size;
    builder->size += 1 + size;
    return 1;
}

FORCE_INLINE int
packed_builder_commit_field(PackedBuilder *builder, size_t name_size, size_t value_size,
                            size_t max_size)
{
    assert(builder->kind == PACKED_HASH && max_size <= PACKED_BUILDER_MAX_STRING_BYTES);
    unsigned char *entry = builder->bytes + builder->size, *name = entry + PACKED_FIELD_HEADER;
    if (name_size > Py_MIN(max_size, PACKED_MAX_NAME_BYTES) || value_size > max_size
        || !packed_builder_add_name(builder, name, name_size))
        return 0;
    entry[PACKED_FIELD_NAME_SIZE] = name_size;
    entry[PACKED_FIELD_VALUE_SIZE] = value_size;
    builder->size += PACKED_FIELD_HEADER + name_size + value_size;
    return 1;
}

int
packed_builder_add_scored(PackedBuilder *builder, const ScoredMember *member, size_t max_size)
{
    assert(builder->kind == PACKED_ZSET && max_size <= PACKED_BUILDER_MAX_STRING_BYTES);
    if (member->size > max_size
        || (builder->count && packed_compare_scored(&builder->last, member) >= 0))
        return 0;
    unsigned char *entry = builder->bytes + builder->size;
    unsigned char *text = packed_write_score(entry + 1, member->score == 0 ? 0 : member->score);
    memcpy(text, member->data, member->size);
    if (!packed_builder_add_name(builder, text, member->size))
        return 0;
    *entry = member->size;
    builder->size = text + member->size - builder->bytes;
    builder->last = (ScoredMember){member->score, text, member->size};
    return 1;
}

int
packed_builder_compact_integers(PackedBuilder *builder)
{
    unsigned char integers[ALLOC_MAX_SMALL_BYTES];
    size_t size = packed_compact_integers((Slice){builder->bytes, builder->size}, 0, integers,
                                          sizeof integers);
    if (size == 0)
        return 0;
    memcpy(builder->bytes, integers, size);
    builder->size = size;
    return 1;
}

int
packed_builder_finish_set(PackedBuilder *builder, size_t max_size)
{
    assert(builder->kind == PACKED_SET && builder->count > 0);
    if (packed_builder_compact_integers(builder))
        return 1;
    for (size_t at = 0; at < builder->count; at++)
        if (builder->names[at].size > max_size)
            return 0;
    return 1;
}

/* Building a value from the arguments of a command. */

/* Copy an argument, and store its size. Return 0 if it is too long. */
static int
packed_builder_copy_arg(unsigned char *to, PyObject *arg, size_t *size)
{
    *size = PyBytes_GET_SIZE(arg);
    if (*size > PACKED_BUILDER_MAX_STRING_BYTES)
        return 0;
    memcpy(to, PyBytes_AS_STRING(arg), *size);
    return 1;
}

static int
packed_builder_hash_from_args(PackedBuilder *builder, PyObject *const *args, Py_ssize_t count,
                              size_t max_size)
{
    size_t name_size, value_size;
    for (Py_ssize_t at = 0; at < count; at += 2) {
        unsigned char *to = packed_builder_next_field(builder);
        if (!packed_builder_has_space(builder) || !packed_builder_copy_arg(to, args[at], &name_size)
            || !packed_builder_copy_arg(to + name_size, args[at + 1], &value_size)
            || !packed_builder_commit_field(builder, name_size, value_size, max_size))
            return 0;
    }
    return 1;
}

static int
packed_builder_set_from_args(PackedBuilder *builder, PyObject *const *args, Py_ssize_t count,
                             size_t max_size)
{
    size_t size;
    for (Py_ssize_t at = 0; at < count; at++)
        if (!packed_builder_has_space(builder)
            || !packed_builder_copy_arg(packed_builder_next_string(builder), args[at], &size)
            || !packed_builder_commit_member(builder, size, PACKED_BUILDER_MAX_STRING_BYTES))
            return 0;
    return packed_builder_finish_set(builder, max_size);
}

static int
packed_builder_zset_from_args(PackedBuilder *builder, PyObject *const *args, Py_ssize_t nargs,
                              size_t max_size)
{
    ScoredMember members[PACKED_MAX_ELEMENTS];
    size_t count = nargs / 2;
    int is_sorted = 1;
    for (size_t at = 0; at < count; at++) {
        PyObject *score = args[2 * at], *member = args[2 * at + 1];
        members[at].data = py_bytes_data(member);
        members[at].size = PyBytes_GET_SIZE(member);
        if (!number_parse_decimal(py_bytes_data(score), PyBytes_GET_SIZE(score),
                                  &members[at].score))
            return 0;
        is_sorted = is_sorted && (!at || packed_compare_scored(&members[at - 1], &members[at]) < 0);
    }
    if (!is_sorted)
        qsort(members, count, sizeof *members, packed_compare_scored);
    for (size_t at = 0; at < count; at++)
        if (!packed_builder_has_space(builder)
            || !packed_builder_add_scored(builder, &members[at], max_size))
            return 0;
    return 1;
}

static int
packed_builder_list_from_args(PackedBuilder *builder, PyObject *const *args, Py_ssize_t count)
{
    size_t size;
    for (Py_ssize_t at = 0; at < count; at++) {
        if (!packed_builder_has_space(builder)
            || !packed_builder_copy_arg(packed_builder_next_string(builder), args[at], &size))
            return 0;
        packed_builder_commit_string(builder, size);
    }
    packed_builder_compact_integers(builder);
    return 1;
}

int
packed_builder_from_args(PackedBuilder *builder, int kind, PyObject *const *args, Py_ssize_t count,
                         size_t max_size)
{
    assert(count > 0 && count % packed_strings_per_element(kind) == 0);
    assert(count / packed_strings_per_element(kind) <= PACKED_MAX_ELEMENTS);
    packed_builder_init(builder, kind);
    switch (kind) {
    case PACKED_HASH:
        return packed_builder_hash_from_args(builder, args, count, max_size);
    case PACKED_SET:
        return packed_builder_set_from_args(builder, args, count, max_size);
    case PACKED_ZSET:
        return packed_builder_zset_from_args(builder, args, count, max_size);
    default:
        return packed_builder_list_from_args(builder, args, count);
    }
}
