/* How the elements of a list lie in memory (elements.h has the type).

   They are in strips, one after the other. An entry is the size of an element as a byte, the
   element, and the size again, so that a strip can be read from both ends. An element of 255 bytes
   or more remains a bytes object, and the entry has a pointer to it between two bytes LONG. Apart
   from the second size, entries are those of a set (members.h).

   A strip with the number of its elements is a *piece*. If there are several pieces, they are in an
   index, which is a strip, too. So whatever happens at an end of a list moves next to nothing, and
   an element is found by its index without looking into other pieces. */

#include "strip.h"

typedef struct {
    Strip *strip; /* NULL only in a list without elements */
    Py_ssize_t count;
} Piece;

typedef struct {
    PyObject_HEAD
    Piece only;       /* while there is no index */
    Strip *index;     /* several pieces, or NULL */
    Py_ssize_t count; /* elements */
    int64_t weight;   /* bytes of a listpack of all elements */
    Py_ssize_t room;  /* bytes beyond this object */
    Py_ssize_t told;  /* what the owner knows of `room` */
    uint32_t longs;   /* elements that are objects */
    char compact;     /* The encoding is a listpack. */
} Elements;

static Piece *
get_pieces(const Elements *self)
{
    return self->index == NULL ? (Piece *)&self->only
                               : (Piece *)(self->index->data + self->index->begin);
}

static size_t
count_pieces(const Elements *self)
{
    return self->index == NULL ? self->only.strip != NULL : used_size(self->index) / sizeof(Piece);
}

/* Entries. */

static inline size_t
element_size(const unsigned char *entry)
{
    return member_size(entry) + 1;
}

/* Return the size of the entry that ends at a place. */
static inline size_t
last_element_size(const unsigned char *end)
{
    return element_size(end - 1); /* Both sizes are the same byte. */
}

static int
is_element(const unsigned char *entry, const Word *word)
{
    size_t size = word->size;
    if (size >= LONG || !size)
        return is_member(entry, word);
    /* The last character tells most elements apart. */
    return *entry == size && entry[size] == (unsigned char)word->text[size - 1]
           && !memcmp(entry + 1, word->text, size - 1);
}

/* Return the size of an element in a listpack (listpack.py). */
static size_t
weigh_in_listpack(const Word *word)
{
    size_t size = word->size;
    const unsigned char *text = (const unsigned char *)word->text;
    int64_t number;
    if (size && size < 21 && *text <= '9' && parse_integer(text, size, &number)) {
        if (number >= 0 && number < 128)
            return 2;
        if (number >= -4096 && number < 4096)
            return 3;
        return number == (int16_t)number                  ? 4
               : number >= -(1 << 23) && number < 1 << 23 ? 5
               : number == (int32_t)number                ? 6
                                                          : 10;
    }
    if (size < 64)
        return size + 2;
    size += size < 4096 ? 2 : 5;
    return size
           + (size <= 127         ? 1
              : size <= 16382     ? 2
              : size <= 2097150   ? 3
              : size <= 268435454 ? 4
                                  : 5);
}

/* Reading. */

/* Where elements are read, from either end. */
typedef struct {
    const Piece *piece;
    const unsigned char *at, *end; /* in this piece */
} Reader;

static void
enter_piece(Reader *reader, int is_reverse)
{
    const Strip *strip = reader->piece->strip;
    const unsigned char *begin = strip->data + strip->begin, *end = strip->data + strip->end;
    reader->at = is_reverse ? end : begin;
    reader->end = is_reverse ? begin : end;
}

/* Return the next entry, which must exist. */
INLINE const unsigned char *
read_element(Reader *reader, int is_reverse)
{
    if (reader->at == reader->end) {
        reader->piece += is_reverse ? -1 : 1;
        enter_piece(reader, is_reverse);
    }
    if (is_reverse)
        return reader->at -= last_element_size(reader->at);
    const unsigned char *entry = reader->at;
    reader->at += element_size(entry);
    return entry;
}

/* Return how many bytes the first elements of a piece have, or the last ones. */
static size_t
measure_elements(const Piece *piece, Py_ssize_t count, int is_reverse)
{
    Reader reader = {piece};
    enter_piece(&reader, is_reverse);
    const unsigned char *from = reader.at;
    while (count--)
        reader.at = is_reverse ? reader.at - last_element_size(reader.at)
                               : reader.at + element_size(reader.at);
    return is_reverse ? from - reader.at : reader.at - from;
}

/* Where an element is. */
typedef struct {
    size_t at;       /* the number of its piece */
    size_t offset;   /* of its entry there */
    Py_ssize_t left; /* elements of the piece from this one on */
} Position;

/* Return the position of an existing element. */
static Position
find_element(const Elements *self, Py_ssize_t index)
{
    const Piece *pieces = get_pieces(self), *piece = pieces;
    Py_ssize_t left = self->count - index;
    if (index < left) {
        while (index >= piece->count)
            index -= piece++->count;
        left = piece->count - index;
    } else {
        piece += count_pieces(self) - 1;
        while (left > piece->count)
            left -= piece--->count;
        index = piece->count - left;
    }
    size_t offset = index < left ? measure_elements(piece, index, 0)
                                 : used_size(piece->strip) - measure_elements(piece, left, 1);
    return (Position){piece - pieces, offset, left};
}

/* Return a reader whose next element is the one at a position. */
static Reader
read_from(const Elements *self, Position position)
{
    Reader reader = {get_pieces(self) + position.at};
    enter_piece(&reader, 0);
    reader.at += position.offset;
    return reader;
}

/* Pieces. */

/* Insert another piece, without a strip, which it must get. Return NULL with an exception. */
static Piece *
insert_piece(Elements *self, size_t at)
{
    int is_first_index = self->index == NULL;
    Piece *piece = (Piece *)widen(&self->index, is_first_index ? 0 : at * sizeof(Piece),
                                  (1 + is_first_index) * sizeof(Piece), &self->room);
    if (piece == NULL)
        return NULL;
    if (is_first_index) {
        piece[!at] = self->only;
        piece += at;
        self->only = (Piece){NULL, 0};
    }
    *piece = (Piece){NULL, 0};
    return piece;
}

/* Remove a piece whose strip is NULL. */
static void
drop_piece(Elements *self, size_t at)
{
    if (self->index == NULL)
        return;
    narrow(&self->index, at * sizeof(Piece), sizeof(Piece), &self->room);
    if (count_pieces(self) == 1) {
        self->only = *get_pieces(self);
        drop_strip(&self->index, &self->room);
    }
}

/* Move the second half of a piece into a new one. Return 0 with an exception. */
static int
split_piece(Elements *self, size_t at)
{
    Piece *lower = get_pieces(self) + at;
    Py_ssize_t count = lower->count / 2;
    size_t size = measure_elements(lower, count, 1);
    Strip *strip = NULL;
    unsigned char *to = widen(&strip, 0, size, &self->room);
    Piece *upper = to == NULL ? NULL : insert_piece(self, at + 1);
    if (upper == NULL) {
        drop_strip(&strip, &self->room);
        return 0;
    }
    lower = upper - 1;
    memcpy(to, lower->strip->data + lower->strip->end - size, size);
    *upper = (Piece){strip, count};
    lower->count -= count;
    narrow(&lower->strip, used_size(lower->strip) - size, size, &self->room);
    return 1;
}

/* Join a piece with the one before it, if both are small and there is memory. */
static void
join_piece(Elements *self, size_t at)
{
    if (!at || at >= count_pieces(self))
        return;
    Piece *upper = get_pieces(self) + at, *lower = upper - 1;
    size_t size = used_size(upper->strip), end = used_size(lower->strip);
    if (size + end > FULL / 2)
        return;
    unsigned char *to = widen(&lower->strip, end, size, &self->room);
    if (to == NULL) {
        PyErr_Clear();
        return;
    }
    memcpy(to, upper->strip->data + upper->strip->begin, size);
    lower->count += upper->count;
    drop_strip(&upper->strip, &self->room);
    drop_piece(self, at);
}

/* Adding. */

/* Write an element at an offset in a piece. Return 0 with an exception. */
static int
store_element(Elements *self, size_t at, size_t offset, const Word *word)
{
    Piece *piece = get_pieces(self) + at;
    size_t size = needed_size(word);
    unsigned char *entry = widen(&piece->strip, offset, size + 1, &self->room);
    if (entry == NULL)
        return 0;
    if (word->size < LONG) {
        *entry = word->size;
        memcpy(entry + 1, word->text, word->size);
    } else {
        *entry = LONG;
        Py_INCREF(word->object);
        memcpy(entry + 1, &word->object, sizeof word->object);
        self->room += weigh_object(word->object);
        self->longs++;
    }
    entry[size] = *entry;
    piece->count++;
    self->count++;
    self->weight += weigh_in_listpack(word);
    return 1;
}

/* Add an element at an end. Return 0 with an exception. */
static int
push_element(Elements *self, const Word *word, int is_left)
{
    size_t pieces = count_pieces(self), at = is_left || !pieces ? 0 : pieces - 1;
    size_t used = used_size(get_pieces(self)[at].strip);
    if (used + needed_size(word) < FULL)
        return store_element(self, at, is_left ? 0 : used, word);
    at = is_left ? 0 : pieces;
    if (insert_piece(self, at) == NULL)
        return 0;
    if (store_element(self, at, 0, word))
        return 1;
    drop_piece(self, at);
    return 0;
}

/* Add an element at an offset in a piece, which is divided if it is full. Return 0 with an
 * exception. */
static int
insert_element(Elements *self, size_t at, size_t offset, const Word *word)
{
    if (used_size(get_pieces(self)[at].strip) + needed_size(word) >= FULL) {
        if (!split_piece(self, at))
            return 0;
        size_t lower = used_size(get_pieces(self)[at].strip);
        if (offset > lower) {
            offset -= lower;
            at++;
        }
    }
    return store_element(self, at, offset, word);
}

/* Removing. */

/* Release what an entry refers to, and subtract its weight. */
static void
release_element(Elements *self, const unsigned char *entry)
{
    Word word = read_entry(entry);
    self->weight -= weigh_in_listpack(&word);
    if (*entry == LONG) {
        self->room -= weigh_object(word.object);
        self->longs--;
        Py_DECREF(word.object);
    }
}

/* Remove entries that are released already. */
static void
cut_elements(Elements *self, size_t at, size_t offset, size_t size, Py_ssize_t count)
{
    Piece *piece = get_pieces(self) + at;
    piece->count -= count;
    self->count -= count;
    narrow(&piece->strip, offset, size, &self->room);
    if (piece->strip == NULL)
        drop_piece(self, at);
}

/* Remove elements from an end. If `is_weighed` is 0, the caller sets the weight. */
static void
shorten_elements(Elements *self, Py_ssize_t count, int is_left, int is_weighed)
{
    while (count) {
        size_t at = is_left ? 0 : count_pieces(self) - 1;
        const Piece *piece = get_pieces(self) + at;
        Py_ssize_t some = Py_MIN(count, piece->count);
        size_t used = used_size(piece->strip), size = used;
        if (some < piece->count)
            size = measure_elements(piece, some, !is_left);
        size_t offset = is_left ? 0 : used - size;
        if (is_weighed || self->longs) {
            const unsigned char *entry = piece->strip->data + piece->strip->begin + offset;
            for (Py_ssize_t left = some; left--; entry += element_size(entry))
                release_element(self, entry);
        }
        cut_elements(self, at, offset, size, some);
        count -= some;
    }
}

/* Remove elements of a piece that equal a word: the first ones, or the last ones if `is_reverse`.
   Return how many there were. */
static Py_ssize_t
remove_elements(Elements *self, size_t at, const Word *word, Py_ssize_t most, int is_reverse)
{
    Piece *piece = get_pieces(self) + at;
    Py_ssize_t found = 0, skipped = 0;
    unsigned char *begin = piece->strip->data + piece->strip->begin, *entry = begin, *to = begin;
    unsigned char *end = piece->strip->data + piece->strip->end;
    for (; entry < end; entry += element_size(entry))
        found += is_element(entry, word);
    if (!found)
        return 0;
    Py_ssize_t removed = Py_MIN(found, most);
    if (is_reverse)
        skipped = found - removed;
    found = removed;
    size_t size;
    for (entry = begin; entry < end; entry += size) {
        size = element_size(entry);
        if (found && is_element(entry, word)) {
            if (!skipped) {
                release_element(self, entry);
                found--;
                continue;
            }
            skipped--;
        }
        memmove(to, entry, size);
        to += size;
    }
    cut_elements(self, at, to - begin, end - to, removed);
    return removed;
}
