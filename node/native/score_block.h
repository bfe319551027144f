/* The members of a small sorted set with their scores: short_scores.py describes them.

   One block has a head for each member, in the order of scores and members, and then their texts in
   the same order. So ranks are found by bisection, and a range is contiguous. A member is searched
   for by its mark, a part of a hash, so that hardly any text is compared but the right one. */

#include "score.h"

#define MOST_SCORED 512         /* members */
#define MOST_SCORED_TEXT 0xFFFF /* bytes of all members */
#define SCORES_STEP 128         /* Larger blocks have a multiple of this size. */

typedef struct {
    unsigned char score[sizeof(double)]; /* not aligned, which saves four bytes */
    uint16_t end;                        /* of the text, from the beginning of the first one */
    uint16_t mark;
} ScoreHead;

typedef struct {
    PyObject_HEAD
    ScoreHead *heads; /* the block, or NULL */
    uint32_t count;
    uint32_t size; /* of the block */
} Scores;

static double
get_score(const Scores *self, size_t at)
{
    double score;
    memcpy(&score, self->heads[at].score, sizeof score);
    return score;
}

/* Return where a text begins, or where the last one ends. */
static size_t
find_scored_text(const Scores *self, size_t at)
{
    return at ? self->heads[at - 1].end : 0;
}

static unsigned char *
scored_texts(const Scores *self)
{
    return (unsigned char *)(self->heads + self->count);
}

static uint16_t
mark_member(const unsigned char *text, size_t size)
{
    const uint64_t factor = 0x9E3779B97F4A7C15;
    uint64_t mixed = size, word;
    for (; size > 8; text += 8, size -= 8) {
        memcpy(&word, text, 8);
        mixed = (mixed ^ word) * factor;
        mixed ^= mixed >> 32;
    }
    for (word = 0; size; size--)
        word = word << 8 | *text++;
    return (mixed ^ word) * factor >> 48;
}

/* Let the block have room for some bytes. Return 0 with an exception if there is no memory. */
static int
resize_scores(Scores *self, size_t size)
{
    size = size <= 512 ? round_up(size) : (size + SCORES_STEP - 1) / SCORES_STEP * SCORES_STEP;
    if (size == self->size)
        return 1;
    ScoreHead *heads = size ? PyMem_Realloc(self->heads, size) : NULL;
    if (heads == NULL && size > self->size) {
        PyErr_NoMemory();
        return 0;
    }
    if (!size)
        PyMem_Free(self->heads);
    if (heads != NULL || !size) {
        self->heads = heads;
        self->size = size;
    }
    return 1;
}

/* Searching. */

/* Return how a member compares with a text: a number below, equal to, or above 0. */
static int
compare_member(const Scores *self, size_t at, const void *text, size_t size)
{
    size_t begin = find_scored_text(self, at), own = self->heads[at].end - begin;
    int order = memcmp(scored_texts(self) + begin, text, own < size ? own : size);
    return order ? order : (own > size) - (own < size);
}

/* Return how many entries precede a score with a text, or with any text if that is NULL. */
static size_t
find_rank(const Scores *self, double score, const void *text, size_t size)
{
    size_t low = 0, high = self->count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        double found = get_score(self, middle);
        if (found < score
            || (found == score && (text == NULL || compare_member(self, middle, text, size) < 0)))
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Return the rank of a member, or -1. */
static Py_ssize_t
find_scored(const Scores *self, PyObject *member)
{
    const unsigned char *text = (unsigned char *)PyBytes_AS_STRING(member);
    size_t size = PyBytes_GET_SIZE(member);
    uint16_t mark = mark_member(text, size);
    for (size_t at = 0; at < self->count; at++)
        if (self->heads[at].mark == mark && !compare_member(self, at, text, size))
            return at;
    return -1;
}

/* Changing. */

static void
write_score_head(Scores *self, size_t at, double score, size_t end, uint16_t mark)
{
    ScoreHead *head = self->heads + at;
    memcpy(head->score, &score, sizeof score);
    head->end = end;
    head->mark = mark;
}

static void
shift_ends(Scores *self, size_t from, size_t to, int bytes)
{
    for (; from < to; from++)
        self->heads[from].end += bytes;
}

/* Add an entry, for which there is room. Return 0 with an exception. */
static int
insert_scored(Scores *self, size_t at, double score, const unsigned char *text, size_t size)
{
    size_t begin = find_scored_text(self, at), total = find_scored_text(self, self->count);
    if (!resize_scores(self, (self->count + 1) * sizeof(ScoreHead) + total + size))
        return 0;
    ScoreHead *heads = self->heads;
    unsigned char *old = scored_texts(self), *new = old + sizeof(ScoreHead);
    memmove(new + begin + size, old + begin, total - begin);
    memmove(new, old, begin);
    memmove(heads + at + 1, heads + at, (self->count - at) * sizeof(ScoreHead));
    self->count++;
    shift_ends(self, at + 1, self->count, size);
    write_score_head(self, at, score, begin + size, mark_member(text, size));
    memcpy(new + begin, text, size);
    return 1;
}

/* Remove the entries from a rank to before another one. */
static void
cut_scored(Scores *self, size_t start, size_t stop)
{
    ScoreHead *heads = self->heads;
    size_t begin = find_scored_text(self, start), end = find_scored_text(self, stop);
    size_t total = find_scored_text(self, self->count);
    unsigned char *old = scored_texts(self), *new = old - (stop - start) * sizeof(ScoreHead);
    memmove(heads + start, heads + stop, (self->count - stop) * sizeof(ScoreHead));
    memmove(new, old, begin);
    memmove(new + begin, old + end, total - end);
    self->count -= stop - start;
    shift_ends(self, start, self->count, -(int)(end - begin));
    resize_scores(self, self->count * sizeof(ScoreHead) + total - (end - begin));
}

/* Let an entry have another score, with which it belongs before the entry that is at `to` now. */
static void
move_scored(Scores *self, size_t from, size_t to, double score, const unsigned char *text)
{
    ScoreHead *heads = self->heads;
    size_t begin = find_scored_text(self, from), end = heads[from].end, size = end - begin;
    unsigned char *texts = scored_texts(self);
    uint16_t mark = heads[from].mark;
    if (to > from + 1) {
        to--;
        size_t last = heads[to].end;
        memmove(texts + begin, texts + end, last - end);
        memmove(heads + from, heads + from + 1, (to - from) * sizeof(ScoreHead));
        shift_ends(self, from, to, -(int)size);
        end = last;
    } else if (to < from) {
        size_t first = find_scored_text(self, to);
        memmove(texts + first + size, texts + first, begin - first);
        memmove(heads + to + 1, heads + to, (from - to) * sizeof(ScoreHead));
        shift_ends(self, to + 1, from + 1, size);
        end = first + size;
    } else {
        to = from;
    }
    write_score_head(self, to, score, end, mark);
    memcpy(texts + end - size, text, size);
}

/* Filling. */

/* Replace all members by others, which are in order. Return 0 with an exception. */
static int
store_scored(Scores *self, const Scored *items, size_t count, size_t text)
{
    if (!resize_scores(self, count * sizeof(ScoreHead) + text))
        return 0;
    self->count = count;
    size_t end = 0;
    for (size_t at = 0; at < count; at++) {
        const Scored *item = &items[at];
        memcpy(scored_texts(self) + end, item->text, item->size);
        end += item->size;
        write_score_head(self, at, item->score, end, mark_member(item->text, item->size));
    }
    return 1;
}

/* Packing. */

static size_t
save_scores(PyObject *scores, unsigned char *to, size_t most)
{
    const Scores *self = (Scores *)scores;
    unsigned char *begin = to, *end = to + most;
    for (size_t at = 0; at < self->count; at++) {
        size_t from = find_scored_text(self, at), size = self->heads[at].end - from;
        unsigned char score[1 + sizeof(double)];
        size_t score_size = write_score(score, get_score(self, at)) - score;
        if (size > 255 || (size_t)(end - to) < 1 + score_size + size)
            return 0;
        *to++ = size;
        memcpy(to, score, score_size);
        memcpy(to + score_size, scored_texts(self) + from, size);
        to += score_size + size;
    }
    return to - begin;
}

static int
load_scores(PyObject *scores, const unsigned char *from, size_t size)
{
    Scored items[MOST_SCORED];
    const unsigned char *end = from + size;
    size_t count = 0, text = 0;
    int is_well = size > 0;
    while (is_well && from < end) {
        Scored *item = &items[count];
        is_well = count < MOST_SCORED && (from = read_scored(from, end, item)) != NULL
                  && !isnan(item->score) && (!count || compare_scored(item - 1, item) < 0);
        count++;
        text += is_well ? item->size : 0;
    }
    if (is_well)
        return store_scored((Scores *)scores, items, count, text);
    PyErr_SetString(PyExc_ValueError, "damaged scores");
    return 0;
}
