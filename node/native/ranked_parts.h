/* The ranking of a large sorted set: ranking.py describes it, and has a version in Python.

   The members are in order, in *parts* of some dozens. A search looks into the last entries of all
   parts first, which are together, and then into one part. A change moves a part's entries, and now
   and then splits or joins parts. The more parts there are, the larger they become, so that neither
   takes long.

   To convert ranks to places, there is the number of entries in each *group* of parts. */

#define GROUP 64          /* parts */
#define FIRST_LARGEST 128 /* entries of a part */

typedef struct {
    double score;
    PyObject *member;
} Ranked;

typedef struct {
    Ranked *entries;
    uint32_t count; /* at least 1 */
    uint32_t room;
} Part;

typedef struct {
    PyObject_HEAD
    Part *parts;
    Ranked *last; /* the last entry of each part */
    Py_ssize_t *groups;
    Py_ssize_t known; /* groups whose numbers are right */
    Py_ssize_t size;  /* parts */
    Py_ssize_t capacity;
    Py_ssize_t count;    /* entries */
    Py_ssize_t largest;  /* A part with more entries is split. */
    Py_ssize_t overhead; /* bytes of the parts */
    Py_ssize_t held;     /* bytes of the members */
} Ranking;

/* A place: an entry of a part. */
typedef struct {
    Py_ssize_t part;
    Py_ssize_t at;
} Spot;

/* Searching. */

/* Return whether a member precedes a text; all do if that is NULL. */
static int
is_before(PyObject *member, const char *text, size_t size)
{
    size_t own = PyBytes_GET_SIZE(member);
    int order =
        text == NULL ? -1 : memcmp(PyBytes_AS_STRING(member), text, own < size ? own : size);
    return order ? order < 0 : own < size;
}

/* Return the place of the first entry that does not precede a score with a text. If there is none,
   it is behind the last entry. */
static Spot
search_ranked(const Ranking *self, double score, const char *text, size_t size)
{
    Py_ssize_t low = 0, high = self->size;
    while (low < high) {
        Py_ssize_t middle = (low + high) / 2;
        const Ranked *last = &self->last[middle];
        if (last->score < score || (last->score == score && is_before(last->member, text, size)))
            low = middle + 1;
        else
            high = middle;
    }
    if (low == self->size)
        return low ? (Spot){low - 1, self->parts[low - 1].count} : (Spot){0, 0};
    const Ranked *entries = self->parts[low].entries;
    Py_ssize_t first = 0, end = self->parts[low].count - 1;
    while (first < end) {
        Py_ssize_t middle = (first + end) / 2;
        const Ranked *entry = &entries[middle];
        if (entry->score < score || (entry->score == score && is_before(entry->member, text, size)))
            first = middle + 1;
        else
            end = middle;
    }
    return (Spot){low, first};
}

static Spot
search_member(const Ranking *self, double score, PyObject *member)
{
    return search_ranked(self, score, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member));
}

/* Return the entry at a place if it has this score and member, or NULL with KeyError. */
static Ranked *
require_ranked(const Ranking *self, Spot spot, double score, PyObject *member)
{
    if (spot.part < self->size && spot.at < self->parts[spot.part].count) {
        Ranked *entry = &self->parts[spot.part].entries[spot.at];
        size_t size = PyBytes_GET_SIZE(member);
        if (entry->score == score && (size_t)PyBytes_GET_SIZE(entry->member) == size
            && !memcmp(PyBytes_AS_STRING(entry->member), PyBytes_AS_STRING(member), size))
            return entry;
    }
    PyErr_SetObject(PyExc_KeyError, member);
    return NULL;
}

/* Ranks. */

static void
count_groups(Ranking *self)
{
    Py_ssize_t groups = (self->size + GROUP - 1) / GROUP;
    for (; self->known < groups; self->known++) {
        Py_ssize_t part = self->known * GROUP, end = Py_MIN(part + GROUP, self->size), total = 0;
        for (; part < end; part++)
            total += self->parts[part].count;
        self->groups[self->known] = total;
    }
}

static Py_ssize_t
find_rank_of(Ranking *self, Spot spot)
{
    count_groups(self);
    Py_ssize_t rank = spot.at, group = spot.part / GROUP;
    for (Py_ssize_t part = group * GROUP; part < spot.part; part++)
        rank += self->parts[part].count;
    while (group--)
        rank += self->groups[group];
    return rank;
}

/* Return the place with a rank, which must exist. */
static Spot
find_spot(Ranking *self, Py_ssize_t rank)
{
    count_groups(self);
    Py_ssize_t group = 0, part;
    while (rank >= self->groups[group])
        rank -= self->groups[group++];
    for (part = group * GROUP; rank >= self->parts[part].count; part++)
        rank -= self->parts[part].count;
    return (Spot){part, rank};
}

/* Note that the number of entries in a part has changed. */
static void
note_count(Ranking *self, Py_ssize_t part, Py_ssize_t change)
{
    self->count += change;
    if (part / GROUP < self->known)
        self->groups[part / GROUP] += change;
}

/* Parts. */

/* Let a part have room for more entries than it has, or for fewer than before. Return 0 with an
   exception if there is no memory for more. */
static int
resize_part(Ranking *self, Part *part, size_t room)
{
    Ranked *entries = PyMem_Realloc(part->entries, room * sizeof *entries);
    if (entries == NULL) {
        if (room <= part->room)
            return 1;
        PyErr_NoMemory();
        return 0;
    }
    self->overhead += weigh(room * sizeof *entries);
    if (part->room)
        self->overhead -= weigh(part->room * sizeof *entries);
    part->entries = entries;
    part->room = room;
    return 1;
}

/* Insert a part without entries. Return 0 with an exception. */
static int
insert_part(Ranking *self, Py_ssize_t at, size_t room)
{
    if (self->size == self->capacity) {
        Py_ssize_t capacity = self->size + self->size / 8 + 8;
        Part *parts = PyMem_Realloc(self->parts, capacity * sizeof *parts);
        if (parts != NULL)
            self->parts = parts;
        Ranked *last = PyMem_Realloc(self->last, capacity * sizeof *last);
        if (last != NULL)
            self->last = last;
        Py_ssize_t *groups = PyMem_Realloc(self->groups, (capacity / GROUP + 1) * sizeof *groups);
        if (groups != NULL)
            self->groups = groups;
        if (parts == NULL || last == NULL || groups == NULL) {
            PyErr_NoMemory();
            return 0;
        }
        self->overhead += (capacity - self->capacity) * (sizeof *parts + sizeof *last);
        self->capacity = capacity;
    }
    Part fresh = {NULL, 0, 0};
    if (!resize_part(self, &fresh, room))
        return 0;
    memmove(self->parts + at + 1, self->parts + at, (self->size - at) * sizeof(Part));
    memmove(self->last + at + 1, self->last + at, (self->size - at) * sizeof(Ranked));
    self->parts[at] = fresh;
    self->size++;
    self->known = Py_MIN(self->known, at / GROUP);
    return 1;
}

/* Remove parts, whose entries belong to others now, or to none. */
static void
drop_parts(Ranking *self, Py_ssize_t start, Py_ssize_t stop)
{
    if (start == stop)
        return;
    for (Py_ssize_t at = start; at < stop; at++) {
        self->overhead -= weigh(self->parts[at].room * sizeof(Ranked));
        PyMem_Free(self->parts[at].entries);
    }
    memmove(self->parts + start, self->parts + stop, (self->size - stop) * sizeof(Part));
    memmove(self->last + start, self->last + stop, (self->size - stop) * sizeof(Ranked));
    self->size -= stop - start;
    self->known = Py_MIN(self->known, start / GROUP);
}

static void
note_last(Ranking *self, Py_ssize_t at)
{
    self->last[at] = self->parts[at].entries[self->parts[at].count - 1];
}

/* Move the upper half of a part into a new one. Without memory for that, the part remains large. */
static void
split_part(Ranking *self, Py_ssize_t at)
{
    if (self->size > self->largest * 32) {
        self->largest *= 2;
        return;
    }
    uint32_t count = self->parts[at].count / 2, left = self->parts[at].count - count;
    if (!insert_part(self, at + 1, count + count / 8)) {
        PyErr_Clear();
        return;
    }
    Part *lower = &self->parts[at], *upper = lower + 1;
    memcpy(upper->entries, lower->entries + left, count * sizeof(Ranked));
    upper->count = count;
    lower->count = left;
    resize_part(self, lower, left + left / 8);
    note_last(self, at);
    note_last(self, at + 1);
    self->known = Py_MIN(self->known, at / GROUP);
}

/* Join a small part with the next one, if both fit well into one. */
static void
join_part(Ranking *self, Py_ssize_t at)
{
    if (at < 0 || at + 1 >= self->size)
        return;
    Part *lower = &self->parts[at], *upper = lower + 1;
    uint32_t count = lower->count + upper->count;
    if (count > self->largest / 2)
        return;
    if (count > lower->room && !resize_part(self, lower, count + count / 4)) {
        PyErr_Clear();
        return;
    }
    memcpy(lower->entries + lower->count, upper->entries, upper->count * sizeof(Ranked));
    lower->count = count;
    self->last[at] = self->last[at + 1];
    drop_parts(self, at + 1, at + 2);
    self->known = Py_MIN(self->known, at / GROUP);
}

/* Changing. */

/* Add an entry at its place, and take over the reference. Return 0 with an exception. */
static int
add_ranked(Ranking *self, Spot spot, double score, PyObject *member)
{
    if (!self->size && !insert_part(self, 0, 8))
        return 0;
    Part *part = &self->parts[spot.part];
    if (part->count == part->room && !resize_part(self, part, part->room + part->room / 8 + 4))
        return 0;
    Ranked *place = part->entries + spot.at;
    memmove(place + 1, place, (part->count - spot.at) * sizeof(Ranked));
    *place = (Ranked){score, member};
    part->count++;
    note_last(self, spot.part);
    note_count(self, spot.part, 1);
    if (part->count > self->largest)
        split_part(self, spot.part);
    return 1;
}

/* Remove entries of a part, whose references are the caller's then. The part may be empty
   afterwards. */
static void
remove_ranked(Ranking *self, Spot spot, Py_ssize_t count)
{
    Part *part = &self->parts[spot.part];
    Ranked *place = part->entries + spot.at;
    memmove(place, place + count, (part->count - spot.at - count) * sizeof(Ranked));
    part->count -= count;
    note_count(self, spot.part, -count);
    if (part->count)
        note_last(self, spot.part);
}

/* Join or remove a part that has lost entries. */
static void
tidy_part(Ranking *self, Py_ssize_t at)
{
    Part *part = &self->parts[at];
    if (!part->count) {
        drop_parts(self, at, at + 1);
        return;
    }
    if (part->count < part->room / 2)
        resize_part(self, part, part->count + part->count / 8 + 4);
    if (part->count < self->largest / 8) {
        join_part(self, at);
        join_part(self, at - 1);
    }
}

/* Release the members of entries. */
static void
release_ranked(Ranking *self, Ranked *entries, Py_ssize_t count)
{
    while (count--) {
        self->held -= weigh_object(entries->member);
        Py_DECREF(entries++->member);
    }
}

/* Remove the entries from a rank to before another one. */
static void
cut_ranked(Ranking *self, Py_ssize_t start, Py_ssize_t stop)
{
    Spot spot = find_spot(self, start);
    Py_ssize_t left = stop - start, part = spot.part, end;
    if (spot.at) {
        Py_ssize_t count = Py_MIN(left, self->parts[part].count - spot.at);
        release_ranked(self, self->parts[part].entries + spot.at, count);
        remove_ranked(self, spot, count);
        left -= count;
        part++;
    }
    for (end = part; left && left >= self->parts[end].count; end++) {
        Py_ssize_t count = self->parts[end].count;
        release_ranked(self, self->parts[end].entries, count);
        note_count(self, end, -count);
        left -= count;
    }
    if (left) {
        release_ranked(self, self->parts[end].entries, left);
        remove_ranked(self, (Spot){end, 0}, left);
    }
    drop_parts(self, part, end);
    if (part < self->size)
        tidy_part(self, part);
    if (part && part <= self->size)
        tidy_part(self, part - 1);
}
