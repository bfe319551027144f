/* How the key table is iterated, sampled and scanned. */

#define LONGEST_CHAIN 16
#define VISITS 10 /* the most slots that a sample or a scan visits for each key */
#define POSITION_BITS 32
#define SPAN ((int64_t)1 << POSITION_BITS)

/* Iteration and sampling. */

/* Return a new tuple: the key, its deadline or None, and its access clock. */
static PyObject *
describe(const KeyTable *self, Entry *entry)
{
    return Py_BuildValue("NNk", load_key(entry), load_deadline(self, entry),
                         (unsigned long)entry->clock);
}

/* Append an object to a list, and drop the reference. Return 0 with an exception. */
static int
append(PyObject *list, PyObject *item)
{
    int failed = item == NULL || PyList_Append(list, item) < 0;
    Py_XDECREF(item);
    return !failed;
}

static PyObject *
table_timed(KeyTable *self, PyObject *argument)
{
    Py_ssize_t at = PyLong_AsSsize_t(argument);
    if (at == -1 && PyErr_Occurred())
        return NULL;
    if (at < 0 || at >= self->volatiles) {
        PyErr_SetString(PyExc_IndexError, "not so many keys have a deadline");
        return NULL;
    }
    return describe(self, self->timed[at]);
}

/* Return whether a number is from 0 to below 1. Otherwise there is an exception. */
static int
check_share(double share)
{
    if (share >= 0 && share < 1)
        return 1;
    if (!PyErr_Occurred())
        PyErr_SetString(PyExc_ValueError, "expected a number from 0 to below 1");
    return 0;
}

static PyObject *
table_sample(KeyTable *self, PyObject *arguments)
{
    double share;
    Py_ssize_t most;
    if (!PyArg_ParseTuple(arguments, "dn", &share, &most) || !check_share(share))
        return NULL;
    PyObject *found = PyList_New(0);
    Py_ssize_t at = share * self->size;
    Py_ssize_t visits = most < self->size / VISITS ? most * VISITS : self->size;
    for (; found != NULL && visits > 0; visits--) {
        for (Entry *entry = self->slots[at]; entry != NULL; entry = entry->next) {
            if (PyList_GET_SIZE(found) >= most)
                return found;
            if (!append(found, describe(self, entry))) {
                Py_DECREF(found);
                return NULL;
            }
        }
        if (++at == self->size)
            at = 0;
    }
    return found;
}

/* Draw a number from 0 to below 1. Return 0 with an exception. */
static int
draw(PyObject *random, double *drawn)
{
    PyObject *number = PyObject_CallMethod(random, "random", NULL);
    *drawn = number == NULL ? -1 : PyFloat_AsDouble(number);
    Py_XDECREF(number);
    return check_share(*drawn);
}

static PyObject *
table_pick(KeyTable *self, PyObject *random)
{
    if (!self->count) {
        PyErr_SetString(PyExc_IndexError, "a random key of an empty table");
        return NULL;
    }
    if (self->count * SPARSE < self->size) /* Most slots are reserved, but empty. */
        shrink(self, self->size);
    for (;;) {
        /* All chains count as equally long, so that all keys have the same chance. */
        double share, depth;
        if (!draw(random, &share) || !draw(random, &depth))
            return NULL;
        Entry *entry = self->slots[(Py_ssize_t)(share * self->size)];
        for (int steps = depth * LONGEST_CHAIN; entry != NULL && steps; steps--)
            entry = entry->next;
        if (entry != NULL)
            return load_key(entry);
    }
}

/* Return a new tuple: the key, its value, its deadline or None, and its access clock. */
static PyObject *
describe_row(KeyTable *self, Entry *entry)
{
    return Py_BuildValue("NNNk", load_key(entry), view_value(self, entry),
                         load_deadline(self, entry), (unsigned long)entry->clock);
}

/* Append keys (with all that belongs to them, or alone) from a slot on. Return the next slot and
   the list. */
static PyObject *
walk(KeyTable *self, PyObject *arguments, int is_whole)
{
    Py_ssize_t at, most;
    if (!PyArg_ParseTuple(arguments, "nn", &at, &most))
        return NULL;
    if (at < 0) {
        PyErr_SetString(PyExc_IndexError, "no such slot");
        return NULL;
    }
    PyObject *found = PyList_New(0);
    if (found == NULL)
        return NULL;
    for (; at < self->size && PyList_GET_SIZE(found) < most; at++) {
        if (at + 4 < self->size)
            __builtin_prefetch(self->slots[at + 4]);
        for (Entry *entry = self->slots[at]; entry != NULL; entry = entry->next) {
            PyObject *item = is_whole ? describe_row(self, entry) : load_key(entry);
            if (!append(found, item)) {
                Py_DECREF(found);
                return NULL;
            }
        }
    }
    return Py_BuildValue("nN", at, found);
}

static PyObject *
table_rows(KeyTable *self, PyObject *arguments)
{
    return walk(self, arguments, 1);
}

static PyObject *
table_keys(KeyTable *self, PyObject *arguments)
{
    return walk(self, arguments, 0);
}

/* Scanning. */

/* Reverse the low 32 bits (find_position in structures/table.py). */
static int64_t
reverse(int64_t position)
{
    uint32_t x = position;
    x = (x >> 1 & 0x55555555) | (x & 0x55555555) << 1;
    x = (x >> 2 & 0x33333333) | (x & 0x33333333) << 2;
    x = (x >> 4 & 0x0F0F0F0F) | (x & 0x0F0F0F0F) << 4;
    return __builtin_bswap32(x);
}

typedef struct {
    int64_t position;
    Entry *entry;
} Placed;

static int
compare_places(const void *one, const void *other)
{
    int64_t a = ((const Placed *)one)->position, b = ((const Placed *)other)->position;
    return (a > b) - (a < b);
}

/* Append about `most` keys of a chain in scan order, from a position on. `start` is the position at
   which the chain begins. Return the position of the next key, -1 if there is none, or -2 with an
   exception. */
static int64_t
scan_chain(Entry *chain, int64_t start, int64_t from, Py_ssize_t most, PyObject *keys)
{
    Py_ssize_t count = 0, at = 0;
    for (Entry *entry = chain; entry != NULL; entry = entry->next)
        count++;
    if (from == start && count <= most) {
        for (Entry *entry = chain; entry != NULL; entry = entry->next)
            if (!append(keys, load_key(entry)))
                return -2;
        return -1;
    }
    Placed *placed = PyMem_Malloc(count * sizeof *placed);
    if (placed == NULL) {
        PyErr_NoMemory();
        return -2;
    }
    for (Entry *entry = chain; entry != NULL; entry = entry->next, at++) {
        placed[at].position = reverse(hash_bytes(entry->data, entry->key_size) & (SPAN - 1));
        placed[at].entry = entry;
    }
    qsort(placed, count, sizeof *placed, compare_places);
    int64_t next = -1;
    for (at = 0; at < count && placed[at].position < from; at++)
        ;
    for (; at < count; at++, most--) {
        /* Keys of equal position stay together. */
        if (most <= 0 && placed[at].position != placed[at - 1].position) {
            next = placed[at].position;
            break;
        }
        if (!append(keys, load_key(placed[at].entry))) {
            next = -2;
            break;
        }
    }
    PyMem_Free(placed);
    return next;
}

static PyObject *
table_scan(KeyTable *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_count(count, 2))
        return NULL;
    int64_t position = PyLong_AsUnsignedLongLongMask(arguments[0]) & (SPAN - 1);
    if (PyErr_Occurred())
        return NULL;
    Py_ssize_t most = PyLong_AsSsize_t(arguments[1]);
    if (most == -1 && PyErr_Occurred()) {
        if (!PyErr_ExceptionMatches(PyExc_OverflowError))
            return NULL;
        PyErr_Clear();
        most = SPAN;
    }
    most = most < 1 ? 1 : most > SPAN ? SPAN : most;
    PyObject *keys = PyList_New(0);
    if (keys == NULL)
        return NULL;
    int bits = 64 - __builtin_clzll(self->mask);
    for (int64_t visits = most * VISITS;;) {
        Py_ssize_t at = reverse(position), low = self->mask >> 1;
        int64_t width = SPAN >> (bits - 1);
        if ((at & low) + low + 1 < self->size) {
            /* This slot has been split already, so its number has one more bit. */
            low = self->mask;
            width >>= 1;
        }
        int64_t start = position & -width;
        Entry *chain = self->slots[at & low];
        if (chain != NULL) {
            /* The scan may begin or end within this slot. */
            int64_t next = scan_chain(chain, start, position, most - PyList_GET_SIZE(keys), keys);
            if (next == -2) {
                Py_DECREF(keys);
                return NULL;
            }
            if (next >= 0)
                return Py_BuildValue("LN", (long long)next, keys);
        }
        position = start + width;
        if (position >= SPAN)
            return Py_BuildValue("LN", 0LL, keys);
        if (PyList_GET_SIZE(keys) >= most || !--visits)
            return Py_BuildValue("LN", (long long)position, keys);
    }
}
