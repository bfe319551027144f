/* Builds a packed value (packed.h) element by element, without creating a Python object.

   The result is exactly what packing the equivalent object would give. Functions return 0, without
   an exception, for an element that is too long, duplicated or out of order. The caller then
   discards the builder and takes the slow path through an object.

   To avoid a copy, the caller writes an element's bytes to where they belong, and then commits it:

       | committed elements | header | bytes of the next element ...
       ^ bytes              ^ size   ^ packed_builder_next_string() or _next_field() */

#ifndef SENTRIO_FORMATS_PACKED_BUILDER_H
#define SENTRIO_FORMATS_PACKED_BUILDER_H

#include "base/platform.h"

#include "base/alloc.h"
#include "formats/packed.h"

#define PACKED_BUILDER_MAX_STRING_BYTES 254

typedef struct {
    int kind;
    size_t size;                      /* bytes committed */
    size_t count;                     /* elements committed */
    Slice names[PACKED_MAX_ELEMENTS]; /* the names so far, to detect duplicates */
    uint64_t filter[4];               /* a Bloom filter of the names */
    ScoredMember last;                /* the last member of a sorted set */
    /* The packed value. There is room for one element beyond ALLOC_MAX_SMALL_BYTES, so the caller
       must check that the final size is within its limit. */
    unsigned char bytes[ALLOC_MAX_SMALL_BYTES + 3 * PACKED_BUILDER_MAX_STRING_BYTES];
} PackedBuilder;

/* Start an empty value of the given kind. */
void packed_builder_init(PackedBuilder *builder, int kind);

/* Return whether another element may be written. Check this before each element. */
static inline int
packed_builder_has_space(const PackedBuilder *builder)
{
    return (builder->count < PACKED_MAX_ELEMENTS || builder->kind == PACKED_LIST)
           && builder->size <= ALLOC_MAX_SMALL_BYTES;
}

/* Return where to write the next member of a set or element of a list. */
static inline unsigned char *
packed_builder_next_string(PackedBuilder *builder)
{
    return builder->bytes + builder->size + 1;
}

/* Return where to write the next field of a hash: its name, directly followed by its value. */
static inline unsigned char *
packed_builder_next_field(PackedBuilder *builder)
{
    return builder->bytes + builder->size + PACKED_FIELD_HEADER;
}

/* Add the `size` bytes written at packed_builder_next_string() to the value, as an element of a
   list or as a set member that is known to be unique. */
void packed_builder_commit_string(PackedBuilder *builder, size_t size);

/* Add the `size` bytes written at packed_builder_next_string() to a set. Return 0 if the member is
   a duplicate or is too long, for example longer than `max_size`. */
int packed_builder_commit_member(PackedBuilder *builder, size_t size, size_t max_size);

/* Add the name and the value written at packed_builder_next_field() to a hash. Return 0 if the name
   is a duplicate, or if the name or the value is longer than `max_size`. */
int packed_builder_commit_field(PackedBuilder *builder, size_t name_size, size_t value_size,
                                size_t max_size);

/* Add a copy of a member to a sorted set. Return 0 if the member is a duplicate, is out of order,
   or is longer than `max_size`. */
int packed_builder_add_scored(PackedBuilder *builder, const ScoredMember *member, size_t max_size);

/* Give a set or a list that is not empty the form PACKED_INTEGERS. Return 0, and change nothing, if
   that is not possible. No element may be added afterwards. */
int packed_builder_compact_integers(PackedBuilder *builder);

/* Finish a set that is not empty: make it an intset if all members are integers. Otherwise
   return 0 if any member is longer than `max_size`. */
int packed_builder_finish_set(PackedBuilder *builder, size_t max_size);

/* Build a whole value from the arguments of HSET, SADD, ZADD or RPUSH that follow the key. The
   arguments must be bytes objects, for at most PACKED_MAX_ELEMENTS elements. Return 0 if they
   cannot be packed. */
int packed_builder_from_args(PackedBuilder *builder, int kind, PyObject *const *args,
                             Py_ssize_t count, size_t max_size);

#endif
