/* Unions, intersections and differences of the members of sets. */

enum { UNION, INTERSECTION, DIFFERENCE };

#define FEW 16 /* Among up to so many members, one is found fast enough without an index. */

/* Entries by their hashes, for as long as no set changes. */
typedef struct {
    const unsigned char **slots; /* or NULL */
    size_t mask;
} Index;

/* One of the other sets, or an index of its members. */
typedef struct {
    Buckets *set;
    Index index;
} Target;

/* What an operation finds: entries, unless they are only counted. */
typedef struct {
    const unsigned char **entries; /* or NULL */
    Py_ssize_t count;
    Py_ssize_t most; /* No more are needed. */
} Found;

typedef struct {
    Buckets *set;
    Py_ssize_t at; /* the next bucket */
    const unsigned char *entry, *end;
} Walk;

/* Return the next entry of a set, or NULL. */
static const unsigned char *
step(Walk *walk)
{
    while (walk->entry == walk->end) {
        if (walk->at == get_size(walk->set))
            return NULL;
        const Bucket *bucket = *find_bucket(walk->set, walk->at++);
        if (bucket != NULL) {
            walk->entry = bucket->data;
            walk->end = bucket->data + bucket->size;
        }
    }
    const unsigned char *entry = walk->entry;
    walk->entry += member_size(entry);
    return entry;
}

/* Let an index have room for `count` entries. Return 0 with an exception. */
static int
make_index(Index *index, size_t count)
{
    index->mask = 2 * FEW - 1;
    while (index->mask < count + count / 2)
        index->mask = index->mask * 2 + 1;
    index->slots = PyMem_Calloc(index->mask + 1, sizeof *index->slots);
    return index->slots != NULL || PyErr_NoMemory();
}

/* Return the slot of a member. It is NULL if the member is not there. */
static const unsigned char **
find_slot(const Index *index, Word *word)
{
    for (size_t at = hash_word(word);; at++) {
        const unsigned char **slot = &index->slots[at & index->mask];
        if (*slot == NULL || is_member(*slot, word))
            return slot;
    }
}

static int
has_member(const Target *target, Word *word)
{
    Py_ssize_t at;
    if (target->index.slots != NULL)
        return *find_slot(&target->index, word) != NULL;
    return find_member(target->set, word, &at) != NULL;
}

/* Find the members of a set that all targets have, or that none has. If there is an index, leave
   out those that it has, and add the others to it. */
static void
select_members(Buckets *set, const Target *targets, Py_ssize_t count, int are_shared, Index *seen,
               Found *found)
{
    const unsigned char *entry;
    for (Walk walk = {set}; found->count != found->most && (entry = step(&walk)) != NULL;) {
        Word word = read_entry(entry);
        Py_ssize_t at = 0;
        while (at < count && has_member(&targets[at], &word) == are_shared)
            at++;
        if (at < count)
            continue;
        if (seen != NULL) {
            const unsigned char **slot = find_slot(seen, &word);
            if (*slot != NULL)
                continue;
            *slot = entry;
        }
        if (found->entries != NULL)
            found->entries[found->count] = entry;
        found->count++;
    }
}

/* Make an index of all members of some sets. Return 0 with an exception. */
static int
index_members(Index *index, const Target *sets, Py_ssize_t count, Py_ssize_t total)
{
    Found ignored = {NULL, 0, -1};
    if (!make_index(index, total))
        return 0;
    for (Py_ssize_t at = 0; at < count; at++)
        select_members(sets[at].set, NULL, 0, 1, index, &ignored);
    return 1;
}

/* Make indexes of small sets in which many members are looked for. Return 0 with an exception. */
static int
index_targets(Target *targets, Py_ssize_t count, Py_ssize_t many)
{
    for (Py_ssize_t at = 0; at < count && many > FEW; at++) {
        Py_ssize_t size = get_count(targets[at].set);
        if (targets[at].set->spread == NULL && size > FEW
            && !index_members(&targets[at].index, &targets[at], 1, size))
            return 0;
    }
    return 1;
}

/* Find all members of a set, and those of others that it does not have. Return 0 with an exception.
 */
static int
unite(Target *self, const Target *others, Py_ssize_t count, Py_ssize_t total, Found *found)
{
    Index seen = {NULL};
    if (!index_targets(self, 1, total) || (count > 1 && !make_index(&seen, total)))
        return 0;
    select_members(self->set, NULL, 0, 1, NULL, found);
    for (Py_ssize_t at = 0; at < count; at++)
        select_members(others[at].set, self, 1, 0, count > 1 ? &seen : NULL, found);
    PyMem_Free(seen.slots);
    return 1;
}

/* Find the members of a set that all others have, or that none has. Return 0 with an exception. */
static int
compare(Target *self, Target *others, Py_ssize_t count, Py_ssize_t total, int are_shared,
        Found *found)
{
    Py_ssize_t size = get_count(self->set);
    if (!are_shared && size + total < size * count) {
        /* One index of all others is faster than to look into each. */
        if (!index_members(&others[0].index, others, count, total))
            return 0;
        count = 1;
    } else if (!index_targets(others, count, size)) {
        return 0;
    }
    select_members(self->set, others, count, are_shared, NULL, found);
    return 1;
}

/* Put integers into ascending order. Return 0 with an exception. */
static int
order(Found *found)
{
    Numbered *numbers = PyMem_Malloc((found->count + 1) * sizeof *numbers);
    if (numbers == NULL)
        return PyErr_NoMemory() != NULL;
    Py_ssize_t at = 0;
    for (; at < found->count; at++) {
        numbers[at].entry = found->entries[at];
        if (!parse_integer(numbers[at].entry + 1, *numbers[at].entry, &numbers[at].number))
            break;
    }
    int is_well = at == found->count;
    if (is_well) {
        qsort(numbers, found->count, sizeof *numbers, compare_numbers);
        while (at--)
            found->entries[at] = numbers[at].entry;
    } else {
        PyErr_SetString(PyExc_ValueError, "a member of an intset is no integer");
    }
    PyMem_Free(numbers);
    return is_well;
}

/* Return a new list of the members that were found, or NULL with an exception. */
static PyObject *
list_found(const Found *found)
{
    PyObject *list = PyList_New(found->count);
    for (Py_ssize_t at = 0; list != NULL && at < found->count; at++) {
        PyObject *name = member_name(found->entries[at]);
        if (name == NULL)
            Py_CLEAR(list);
        else
            PyList_SET_ITEM(list, at, name);
    }
    return list;
}

/* Let all members of some sets be found. Return 0 with an exception. */
static int
make_room(Found *found, Py_ssize_t count)
{
    found->entries = PyMem_Malloc((count + 1) * sizeof *found->entries);
    return found->entries != NULL || PyErr_NoMemory();
}

/* Read sets from a list, behind the first one. Return 0 with an exception. */
static int
read_targets(PyObject *others, Target *targets, Py_ssize_t *total, int *are_integers)
{
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(others); at++) {
        PyObject *other = PyList_GET_ITEM(others, at);
        if (Py_TYPE(other) != &MembersType) {
            PyErr_SetString(PyExc_TypeError, "expected a list of Members");
            return 0;
        }
        targets[at + 1].set = (Buckets *)other;
        *total += get_count((Buckets *)other);
        *are_integers &= ((Buckets *)other)->form == INTSET;
    }
    return 1;
}

/* Find the result of an operation: the arguments are its number and a list of other sets. `entries`
   is the caller's afterwards. That of intsets is in ascending order. Return 0 with an exception. */
static int
compute(Buckets *self, PyObject *const *arguments, Py_ssize_t count, Found *found)
{
    if (count < 2 || !PyList_Check(arguments[1])) {
        PyErr_SetString(PyExc_TypeError, "expected an operation and a list of Members");
        return 0;
    }
    long operation = PyLong_AsLong(arguments[0]);
    if (PyErr_Occurred())
        return 0;
    Py_ssize_t total = 0;
    count = PyList_GET_SIZE(arguments[1]);
    Target *targets = PyMem_Calloc(count + 1, sizeof *targets);
    if (targets == NULL)
        return PyErr_NoMemory() != NULL;
    targets[0].set = self;
    int are_integers = 1, is_whole = found->most == -1;
    int is_well = read_targets(arguments[1], targets, &total, &are_integers);
    are_integers = self->form == INTSET && (are_integers || operation != UNION);
    if (is_well && is_whole)
        is_well = make_room(found, get_count(self) + (operation == UNION ? total : 0));
    if (is_well && operation == UNION)
        is_well = unite(targets, targets + 1, count, total, found);
    else if (is_well)
        is_well = compare(targets, targets + 1, count, total, operation == INTERSECTION, found);
    for (; count >= 0; count--)
        PyMem_Free(targets[count].index.slots);
    PyMem_Free(targets);
    return is_well && (!are_integers || !is_whole || order(found));
}

static PyObject *
members_combine(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    Found found = {NULL, 0, -1};
    PyObject *names = compute(self, arguments, count, &found) ? list_found(&found) : NULL;
    PyMem_Free(found.entries);
    return names;
}

static PyObject *
members_count(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    Py_ssize_t most = count == 3 ? PyLong_AsSsize_t(arguments[2]) : 0;
    if (most < 1) {
        if (!PyErr_Occurred())
            PyErr_SetString(PyExc_TypeError, "expected a limit above 0");
        return NULL;
    }
    Found found = {NULL, 0, most};
    return compute(self, arguments, count, &found) ? PyLong_FromSsize_t(found.count) : NULL;
}
