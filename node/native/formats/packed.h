/* Packed values: small collections serialized into the entries of the key table.

   The format is private to the process, and is the contract between the extensions `containers`
   and `key_table`. A packed value is a sequence of elements, without a header:

       hash         | tag | flags | name size | value size | name | value |
       set, list    | size | bytes |
       sorted set   | member size | score size | score | member |

   Sizes, the tag and the flags take one byte each. The tag is the top byte of the name's hash, and
   the flags are 0. Members of a sorted set are in order. A score is a little-endian integer of 0 to
   8 bytes, or a double if its size is given as PACKED_SCORE_DOUBLE. The first byte of a set also
   has the bit PACKED_INTSET if the set's encoding is intset. To keep that bit free, the first
   member of any set must be under 128 bytes. */

#ifndef SENTRIO_FORMATS_PACKED_H
#define SENTRIO_FORMATS_PACKED_H

#include "base/platform.h"

#include "base/slice.h"

/* The kinds of values, numbered as in structures/packer.py. */
enum { PACKED_HASH, PACKED_SET, PACKED_ZSET, PACKED_LIST, PACKED_KINDS };

/* Offsets in the header of a hash field, and its size. */
enum {
    PACKED_FIELD_TAG,
    PACKED_FIELD_FLAGS,
    PACKED_FIELD_NAME_SIZE,
    PACKED_FIELD_VALUE_SIZE,
    PACKED_FIELD_HEADER,
};

#define PACKED_MAX_ELEMENTS 128 /* the element limit of a packed hash or set */
#define PACKED_INTSET 0x80
#define PACKED_SCORE_DOUBLE 9

/* Converts between a container and its packed form. */
typedef struct {
    /* Pack a container into at most `capacity` bytes. Return the packed size, or 0 if the container
       cannot be packed. */
    size_t (*save)(PyObject *container, unsigned char *to, size_t capacity);
    /* Replace the contents of a container with a packed value. The container must be empty or
       packable. On failure, return 0 with an exception set. */
    int (*load)(PyObject *container, const unsigned char *from, size_t size);
} PackedCodec;

/* The capsule through which `containers` exports its PackedCodec[PACKED_KINDS]. */
#define PACKED_CODECS_CAPSULE "sentrio.node.native.containers.packing"

/* A member of a sorted set. It does not own its bytes. */
typedef struct {
    double score;
    const unsigned char *data;
    size_t size;
} ScoredMember;

typedef struct {
    int kind;
    const unsigned char *next, *end;
    unsigned char size_mask; /* hides PACKED_INTSET in the first size of a set */
    /* The current element. */
    Slice name;   /* the field, member or list element */
    Slice value;  /* set only for a hash */
    double score; /* set only for a sorted set */
} PackedIterator;

/* Return the tag of a field's name or of a member, given its hash. The tag is one byte that rules
   out most mismatches without comparing names. */
static inline unsigned char
packed_tag(Py_hash_t hash)
{
    return (uint64_t)hash >> 56;
}

/* Return how many strings make up one element in a command or a listpack. */
static inline int
packed_strings_per_element(int kind)
{
    return kind == PACKED_HASH || kind == PACKED_ZSET ? 2 : 1;
}

/* Return an iterator that is positioned before the first element of a valid packed value. */
PackedIterator packed_iterate(int kind, Slice packed);

/* Advance to the next element. Return 0 if there is none. */
int packed_next(PackedIterator *iterator);

/* Return the number of elements in a valid packed value. */
size_t packed_count(int kind, Slice packed);

/* Read an element of a sorted set. Return its end, or NULL if it is damaged. */
const unsigned char *packed_read_scored(const unsigned char *from, const unsigned char *end,
                                        ScoredMember *member);

/* Write one byte for the size of a score, and then the score, 9 bytes at most in total. Return the
   end of the output. */
unsigned char *packed_write_score(unsigned char *to, double score);

/* Compare two ScoredMembers by score, then by bytes. Suitable for qsort(). */
int packed_compare_scored(const void *one, const void *other);

#endif
