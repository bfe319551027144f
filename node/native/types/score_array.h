/* The members of a small sorted set with their scores, in one block of memory:

       | header 0 | header 1 | ... | member 0 | member 1 | ... |

       header:   | score: 8 | end of the member: 2 | fingerprint: 2 |

   Both parts are ordered by score, then by member. So a rank is an index, found by binary search,
   and a range is contiguous. A lookup by member scans the fingerprints, and rarely compares a
   member that does not match. scores.h is the Python type. */

#ifndef SENTRIO_TYPES_SCORE_ARRAY_H
#define SENTRIO_TYPES_SCORE_ARRAY_H

#include "base/platform.h"

#include "formats/packed.h"

#define SCORE_ARRAY_MAX_COUNT 512
#define SCORE_ARRAY_MAX_MEMBER_BYTES 0xFFFF /* the limit for the total size of all members */

typedef struct {
    unsigned char score[sizeof(double)]; /* unaligned, which saves four bytes */
    uint16_t end;                        /* the member's end, as an offset from the first member */
    uint16_t fingerprint;
} ScoreArrayHeader;

typedef struct {
    PyObject_HEAD
    ScoreArrayHeader *headers; /* the block; NULL if the array is empty */
    uint32_t count;
    uint32_t size; /* the size of the block in bytes */
} ScoreArray;

extern const PackedCodec score_array_codec;

/* Return the score at a rank. */
static inline double
score_array_score(const ScoreArray *self, size_t rank)
{
    assert(rank < self->count);
    double score;
    memcpy(&score, self->headers[rank].score, sizeof score);
    return score;
}

/* Return the offset of the member at a rank. If `rank` is `count`, return the total size of all
   members. */
static inline size_t
score_array_offset(const ScoreArray *self, size_t rank)
{
    assert(rank <= self->count);
    return rank ? self->headers[rank - 1].end : 0;
}

/* Return the address of the first member. The array must have a block. */
static inline unsigned char *
score_array_members(const ScoreArray *self)
{
    return (unsigned char *)(self->headers + self->count);
}

/* Return the member at a rank. */
static inline Slice
score_array_member(const ScoreArray *self, size_t rank)
{
    assert(rank < self->count);
    size_t begin = score_array_offset(self, rank);
    return (Slice){score_array_members(self) + begin, self->headers[rank].end - begin};
}

/* Return how many entries precede this score and member. If `member` is NULL, all entries with this
   score count as preceding. */
size_t score_array_rank(const ScoreArray *self, double score, const void *member, size_t size);

/* Return the rank of a member, or -1. */
Py_ssize_t score_array_find(const ScoreArray *self, Slice member);

/* Return whether a member of this size can be added. */
int score_array_has_space(const ScoreArray *self, size_t size);

/* Add a new member, for which there must be space. On failure, return 0 with an exception set. */
int score_array_insert(ScoreArray *self, double score, Slice member);

/* Change the score of the member at the rank `from`. `member` must be a copy of that member, stored
   outside the array. */
void score_array_update(ScoreArray *self, size_t from, double score, Slice member);

/* Remove the entries from `start` to before `stop`. */
void score_array_remove(ScoreArray *self, size_t start, size_t stop);

/* Replace the contents with sorted members of `total` bytes in all. On failure, return 0 with an
   exception set. */
int score_array_assign(ScoreArray *self, const ScoredMember *items, size_t count, size_t total);

/* Resize the block to hold `size` bytes. Shrinking never fails. On failure, return 0 with an
   exception set. */
int score_array_resize(ScoreArray *self, size_t size);

#endif
