#include "formats/packed.h"

#include "base/number.h"

FORCE_INLINE const unsigned char *
packed_read_scored(const unsigned char *from, const unsigned char *end, ScoredMember *member)
{
    if (end - from < 2 || from[1] > PACKED_SCORE_DOUBLE)
        return NULL;
    int is_double = from[1] == PACKED_SCORE_DOUBLE;
    size_t size = is_double ? sizeof(double) : from[1];
    member->size = from[0];
    from += 2;
    if ((size_t)(end - from) < size + member->size)
        return NULL;
    if (is_double) {
        memcpy(&member->score, from, size);
    } else {
        member->score = size ? (double)number_read_le(from, size) : 0;
    }
    member->data = from + size;
    return member->data + member->size;
}

unsigned char *
packed_write_score(unsigned char *to, double score)
{
    assert(!isnan(score));
    unsigned char *size = to++;
    int64_t number;
    if (!number_is_integer(score, &number)) {
        *size = PACKED_SCORE_DOUBLE;
        memcpy(to, &score, sizeof score);
        return to + sizeof score;
    }
    for (; number != (int8_t)number; number >>= 8)
        *to++ = number;
    if (score != 0)
        *to++ = number;
    *size = to - size - 1;
    return to;
}

int
packed_compare_scored(const void *one, const void *other)
{
    const ScoredMember *first = one, *second = other;
    if (first->score != second->score)
        return first->score < second->score ? -1 : 1;
    return slice_compare((Slice){first->data, first->size}, (Slice){second->data, second->size});
}

FORCE_INLINE PackedIterator
packed_iterate(int kind, Slice packed)
{
    assert(kind >= 0 && kind < PACKED_KINDS && packed.size > 0);
    return (PackedIterator){
        .kind = kind,
        .next = packed.data,
        .end = packed.data + packed.size,
        .size_mask = kind == PACKED_SET ? PACKED_INTSET - 1 : 0xFF,
    };
}

FORCE_INLINE int
packed_next(PackedIterator *iterator)
{
    const unsigned char *at = iterator->next;
    if (at == iterator->end)
        return 0;
    if (iterator->kind == PACKED_HASH) {
        assert(at[PACKED_FIELD_FLAGS] == 0);
        iterator->name = (Slice){at + PACKED_FIELD_HEADER, at[PACKED_FIELD_NAME_SIZE]};
        at = iterator->name.data + iterator->name.size;
        iterator->value = (Slice){at, iterator->next[PACKED_FIELD_VALUE_SIZE]};
        iterator->next = at + iterator->value.size;
    } else if (iterator->kind == PACKED_ZSET) {
        ScoredMember member = {0};
        iterator->next = packed_read_scored(at, iterator->end, &member);
        iterator->name = (Slice){member.data, member.size};
        iterator->score = member.score;
    } else {
        iterator->name = (Slice){at + 1, *at & iterator->size_mask};
        iterator->size_mask = 0xFF;
        iterator->next = at + 1 + iterator->name.size;
    }
    assert(iterator->next != NULL && iterator->next <= iterator->end);
    return 1;
}

size_t
packed_count(int kind, Slice packed)
{
    size_t count = 0;
    for (PackedIterator iterator = packed_iterate(kind, packed); packed_next(&iterator);)
        count++;
    return count;
}
