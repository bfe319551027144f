/* Packed elements: what the fields of a hash and the members of a set have in common.

   The elements are entries in buckets, one after the other. Up to ONE_BUCKET of them are in one
   bucket, in the order in which they were added. Then the number of buckets follows the number of
   entries, one bucket at a time, as table.py explains: no change waits for more than a few dozen
   entries.

   Functions that depend on what an entry looks like take a Layout, and are inlined into those of
   each type. So the compiler replaces the calls through it. */

#define LOAD 8   /* A bucket is split when the average is above this, */
#define SPARSE 2 /* and two are merged when it is below this. */
#define LEAST 8  /* the smallest capacity for several buckets */
/* Buckets move to other blocks as they grow and are split, and the allocator cannot fill all the
   holes that they leave. With 0.5 to 3 million elements, the process grows by 6 to 20% more than
   the blocks take. */
#define HOLES 10 /* So many bytes of several buckets count as one more. */
#define INLINE static inline __attribute__((always_inline))

typedef struct {
    uint32_t count; /* entries */
    uint32_t size;  /* bytes */
    unsigned char data[];
} Bucket;

/* Several buckets. */
typedef struct {
    Bucket **buckets; /* `size` of them. An empty one is NULL. */
    Py_ssize_t size;
    Py_ssize_t mask;     /* the smallest 2**k - 1 that is not below `size` */
    Py_ssize_t capacity; /* of the array of buckets */
    Py_ssize_t count;    /* entries */
    uint32_t peak;       /* No bucket has more entries. */
    Py_ssize_t bytes;    /* of all buckets */
} Spread;

/* Most collections are small, so this object is, too. */
typedef struct {
    PyObject_HEAD
    Bucket *only;    /* while there are no others */
    Spread *spread;  /* or NULL */
    Py_ssize_t room; /* bytes beyond this object */
    int form;        /* the encoding of a set (members.h) */
} Buckets;

typedef struct {
    size_t (*size)(const unsigned char *entry);
    Py_hash_t (*hash)(const unsigned char *entry);
    PyObject *(*name)(const unsigned char *entry);
    /* Find the objects, up to two, that lie apart, and return their number. */
    int (*objects)(const unsigned char *entry, PyObject **found);
} Layout;

static PyObject *
load_object(const unsigned char *from)
{
    PyObject *object;
    memcpy(&object, from, sizeof object);
    return object;
}

static Py_ssize_t
get_size(const Buckets *self)
{
    return self->spread == NULL ? 1 : self->spread->size;
}

static Py_ssize_t
get_mask(const Buckets *self)
{
    return self->spread == NULL ? 1 : self->spread->mask;
}

static Py_ssize_t
get_count(const Buckets *self)
{
    if (self->spread != NULL)
        return self->spread->count;
    return self->only == NULL ? 0 : self->only->count;
}

/* Return the address of the pointer to a bucket. */
static Bucket **
find_bucket(Buckets *self, Py_ssize_t at)
{
    return self->spread == NULL ? &self->only : &self->spread->buckets[at];
}

/* Return the number of the bucket for a hash. There must be several. */
static Py_ssize_t
locate(const Buckets *self, Py_hash_t hash)
{
    Py_ssize_t at = hash & self->spread->mask;
    return at < self->spread->size ? at : at & (self->spread->mask >> 1);
}

/* Memory. */

static size_t
block_size(const Bucket *bucket)
{
    return bucket == NULL ? 0 : round_up(sizeof(Bucket) + bucket->size);
}

/* Account for buckets that have grown by so many bytes, with the holes between them. */
static void
charge(Buckets *self, Py_ssize_t bytes)
{
    Spread *spread = self->spread;
    self->room += bytes;
    if (spread != NULL) {
        self->room += (spread->bytes + bytes) / HOLES - spread->bytes / HOLES;
        spread->bytes += bytes;
    }
}

/* Let a bucket have `size` bytes. Return 0 if there is no memory for more; the bucket is as before
   then. */
static int
resize(Buckets *self, Py_ssize_t at, size_t size)
{
    Bucket **place = find_bucket(self, at), *bucket = *place;
    size_t before = block_size(bucket), after = round_up(sizeof(Bucket) + size);
    if (before != after) {
        Bucket *fresh = PyMem_Realloc(bucket, after);
        if (fresh == NULL && after > before)
            return 0;
        if (bucket == NULL)
            fresh->count = 0;
        if (fresh != NULL)
            *place = bucket = fresh;
        charge(self, weigh(after) - weigh(before));
    }
    bucket->size = size;
    return 1;
}

static void
drop_bucket(Buckets *self, Py_ssize_t at)
{
    Bucket **bucket = find_bucket(self, at);
    if (*bucket != NULL) {
        charge(self, -weigh(block_size(*bucket)));
        PyMem_Free(*bucket);
        *bucket = NULL;
    }
}

/* Replace `old` bytes at an offset in a bucket by `new` others, which are not written yet. Return
   their address, or NULL with an exception. */
static unsigned char *
splice(Buckets *self, Py_ssize_t at, size_t offset, size_t old, size_t new)
{
    Bucket *bucket = *find_bucket(self, at);
    size_t size = bucket == NULL ? 0 : bucket->size;
    size_t rest = size - offset - old;
    if (new > old) {
        if (!resize(self, at, size + new - old)) {
            PyErr_NoMemory();
            return NULL;
        }
        bucket = *find_bucket(self, at);
    }
    memmove(bucket->data + offset + new, bucket->data + offset + old, rest);
    if (new < old)
        resize(self, at, size + new - old);
    return (*find_bucket(self, at))->data + offset;
}

/* Keep an object that lies apart. */
static void
hold(Buckets *self, PyObject *object)
{
    Py_INCREF(object);
    self->room += weigh_object(object);
}

static void
release(Buckets *self, PyObject *object)
{
    if (object != NULL) {
        self->room -= weigh_object(object);
        Py_DECREF(object);
    }
}

INLINE void
release_all(Buckets *self, const Layout *layout, Bucket *bucket)
{
    PyObject *objects[2];
    for (size_t at = 0; bucket != NULL && at < bucket->size; at += layout->size(bucket->data + at))
        for (int many = layout->objects(bucket->data + at, objects); many--;)
            release(self, objects[many]);
}

/* The number of buckets. */

/* Let the array have room for an eighth more buckets than there are. Return 0 if there is no
 * memory. */
static int
resize_array(Buckets *self)
{
    Spread *spread = self->spread;
    Py_ssize_t capacity = spread->size + spread->size / 8 + 7;
    Bucket **fresh = PyMem_Realloc(spread->buckets, capacity * sizeof(Bucket *));
    if (fresh == NULL)
        return 0;
    self->room += weigh(capacity * sizeof(Bucket *)) - weigh(spread->capacity * sizeof(Bucket *));
    spread->buckets = fresh;
    spread->capacity = capacity;
    return 1;
}

/* Let the array have one more bucket. Return 0 if there is no memory. */
static int
extend(Buckets *self)
{
    Spread *spread = self->spread;
    if (spread == NULL) {
        spread = PyMem_Calloc(1, sizeof *spread);
        if (spread == NULL)
            return 0;
        spread->buckets = PyMem_Malloc(LEAST * sizeof(Bucket *));
        if (spread->buckets == NULL) {
            PyMem_Free(spread);
            return 0;
        }
        spread->capacity = LEAST;
        spread->size = spread->mask = 1;
        spread->count = get_count(self);
        spread->bytes = weigh(block_size(self->only));
        spread->buckets[0] = self->only;
        self->only = NULL;
        self->spread = spread;
        self->room += weigh(sizeof *spread) + weigh(LEAST * sizeof(Bucket *));
        self->room += spread->bytes / HOLES;
    } else if (spread->size == spread->capacity && !resize_array(self)) {
        return 0;
    }
    spread->buckets[spread->size] = NULL;
    return 1;
}

/* Forget the last bucket, which must be NULL, and is not the only one. */
static void
shorten(Buckets *self)
{
    Spread *spread = self->spread;
    spread->size--;
    if (spread->size * 2 <= spread->mask)
        spread->mask >>= 1;
    if (spread->size == 1) {
        self->only = spread->buckets[0];
        self->room -= weigh(sizeof *spread) + weigh(spread->capacity * sizeof(Bucket *));
        self->room -= spread->bytes / HOLES;
        PyMem_Free(spread->buckets);
        PyMem_Free(spread);
        self->spread = NULL;
    } else if (spread->size > LEAST && spread->size < spread->capacity / 2) {
        resize_array(self);
    }
}

/* Let a bucket have no more bytes than it needs. */
static void
fit(Buckets *self, Py_ssize_t at, size_t size)
{
    if (size)
        resize(self, at, size);
    else
        drop_bucket(self, at);
}

/* Divide the next bucket into two. Return 0 if there is no memory. */
INLINE int
split(Buckets *self, const Layout *layout)
{
    if (!extend(self))
        return 0;
    Spread *spread = self->spread;
    Py_ssize_t half = (spread->mask + 1) >> 1, target = spread->size, source = target - half;
    Bucket *bucket = spread->buckets[source];
    /* How many entries move is known afterwards, so there is room for all. */
    int is_possible = bucket == NULL || resize(self, target, bucket->size);
    if (bucket != NULL && is_possible) {
        Bucket *upper = spread->buckets[target];
        size_t staying = 0, moving = 0, size;
        for (size_t at = 0; at < bucket->size; at += size) {
            unsigned char *entry = bucket->data + at;
            size = layout->size(entry);
            if (layout->hash(entry) & half) {
                memcpy(upper->data + moving, entry, size);
                moving += size;
                upper->count++;
            } else {
                memmove(bucket->data + staying, entry, size);
                staying += size;
            }
        }
        bucket->count -= upper->count;
        fit(self, source, staying);
        fit(self, target, moving);
    }
    spread->size++;
    if (spread->size > spread->mask)
        spread->mask = spread->mask * 2 + 1;
    if (!is_possible)
        shorten(self);
    return is_possible;
}

/* Add the last bucket to the one from which it was split. */
static void
merge(Buckets *self)
{
    Spread *spread = self->spread;
    Py_ssize_t last = spread->size - 1, mask = spread->mask;
    if (last * 2 <= mask)
        mask >>= 1;
    Py_ssize_t target = last & (mask >> 1);
    Bucket *moved = spread->buckets[last];
    if (moved != NULL) {
        Bucket *bucket = spread->buckets[target];
        size_t size = bucket == NULL ? 0 : bucket->size;
        if (!resize(self, target, size + moved->size))
            return;
        bucket = spread->buckets[target];
        memcpy(bucket->data + size, moved->data, moved->size);
        bucket->count += moved->count;
        if (bucket->count > spread->peak)
            spread->peak = bucket->count;
        drop_bucket(self, last);
    }
    shorten(self);
}

/* Account for a new entry in a bucket. */
INLINE void
grow(Buckets *self, const Layout *layout, Py_ssize_t at)
{
    Spread *spread = self->spread;
    uint32_t count = ++(*find_bucket(self, at))->count;
    if (spread != NULL) {
        if (count > spread->peak)
            spread->peak = count;
        if (++spread->count > spread->size * LOAD)
            split(self, layout);
        return;
    }
    if (count <= ONE_BUCKET)
        return;
    while (get_count(self) > get_size(self) * LOAD && split(self, layout))
        ;
    spread = self->spread;
    for (at = 0; at < get_size(self) && spread != NULL; at++)
        if (spread->buckets[at] != NULL && spread->buckets[at]->count > spread->peak)
            spread->peak = spread->buckets[at]->count;
}

/* Prepare an empty collection for many entries. `settle` must follow, since some may be equal.
   Without memory for this, the collection grows as it needs. */
static void
reserve(Buckets *self, Py_ssize_t count)
{
    if (count <= ONE_BUCKET || self->only != NULL || self->spread != NULL)
        return;
    Py_ssize_t size = (count + LOAD - 1) / LOAD, capacity = LEAST;
    while (capacity < size)
        capacity += capacity / 8 + 7;
    Spread *spread = PyMem_Calloc(1, sizeof *spread);
    Bucket **buckets = PyMem_Calloc(capacity, sizeof *buckets);
    if (spread == NULL || buckets == NULL) {
        PyMem_Free(spread);
        PyMem_Free(buckets);
        return;
    }
    *spread = (Spread){buckets, size, 1, capacity};
    while (spread->mask < size)
        spread->mask = spread->mask * 2 + 1;
    self->spread = spread;
    self->room += weigh(sizeof *spread) + weigh(capacity * sizeof *buckets);
}

static void
settle(Buckets *self)
{
    for (Py_ssize_t size = get_size(self); size > 1; size--)
        if (self->spread != NULL && self->spread->count < self->spread->size * SPARSE)
            merge(self);
}

/* Delete an entry, but not the objects that lie apart. */
static void
cut(Buckets *self, Py_ssize_t at, const unsigned char *entry, size_t size)
{
    Bucket *bucket = *find_bucket(self, at);
    if (--bucket->count == 0)
        drop_bucket(self, at);
    else
        splice(self, at, entry - bucket->data, size, 0);
    if (self->spread != NULL && --self->spread->count < self->spread->size * SPARSE)
        merge(self);
}

/* What the methods of both types do. */

static PyObject *
make_buckets(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    return type->tp_alloc(type, 0);
}

INLINE void
destroy(Buckets *self, const Layout *layout)
{
    for (Py_ssize_t at = 0; at < get_size(self); at++) {
        Bucket *bucket = *find_bucket(self, at);
        release_all(self, layout, bucket);
        PyMem_Free(bucket);
    }
    if (self->spread != NULL)
        PyMem_Free(self->spread->buckets);
    PyMem_Free(self->spread);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

/* Set the buckets from which a method takes entries: one of them, or all for -1. Return how many
   entries there are, or -1 with an exception. */
static Py_ssize_t
choose(Buckets *self, PyObject *number, Py_ssize_t *first, Py_ssize_t *end)
{
    *first = PyLong_AsSsize_t(number);
    *end = *first + 1;
    if (*first == -1 && PyErr_Occurred())
        return -1;
    if (*first == -1) {
        *first = 0;
        *end = get_size(self);
        return get_count(self);
    }
    if (*first < 0 || *first >= get_size(self)) {
        PyErr_SetString(PyExc_IndexError, "no such bucket");
        return -1;
    }
    const Bucket *bucket = *find_bucket(self, *first);
    return bucket == NULL ? 0 : bucket->count;
}

/* Find the entry at a place from 0 to below 1, and its bucket. Return 0 with an exception. All
   entries have equal shares, and there are places without one, for which it is NULL. */
INLINE int
draw(Buckets *self, const Layout *layout, PyObject *number, Py_ssize_t *at, unsigned char **entry)
{
    double share = PyFloat_AsDouble(number);
    if (share == -1.0 && PyErr_Occurred())
        return 0;
    if (get_count(self) == 0) {
        PyErr_SetString(PyExc_IndexError, "random element of an empty collection");
        return 0;
    }
    if (!(share >= 0 && share < 1)) {
        PyErr_SetString(PyExc_ValueError, "expected a number from 0 to below 1");
        return 0;
    }
    Py_ssize_t rows = self->spread == NULL ? get_count(self) : self->spread->peak;
    Py_ssize_t cell = (Py_ssize_t)(share * (double)(get_size(self) * rows));
    *at = cell / rows;
    Bucket *bucket = *find_bucket(self, *at);
    Py_ssize_t row = cell % rows;
    *entry = NULL;
    if (bucket != NULL && row < bucket->count)
        for (*entry = bucket->data; row; row--)
            *entry += layout->size(*entry);
    return 1;
}

INLINE PyObject *
copy(Buckets *self, const Layout *layout)
{
    Buckets *other = (Buckets *)make_buckets(Py_TYPE(self), NULL, NULL);
    if (other == NULL)
        return NULL;
    if (self->spread != NULL) {
        Spread *spread = other->spread = PyMem_Malloc(sizeof *spread);
        Bucket **buckets = PyMem_Calloc(self->spread->capacity, sizeof(Bucket *));
        if (spread == NULL || buckets == NULL) {
            PyMem_Free(buckets);
            PyMem_Free(spread);
            other->spread = NULL;
            Py_DECREF(other);
            return PyErr_NoMemory();
        }
        *spread = *self->spread;
        spread->buckets = buckets;
    }
    for (Py_ssize_t at = 0; at < get_size(self); at++) {
        const Bucket *bucket = *find_bucket(self, at);
        if (bucket == NULL)
            continue;
        Bucket *fresh = *find_bucket(other, at) = PyMem_Malloc(block_size(bucket));
        if (fresh == NULL) {
            Py_DECREF(other);
            return PyErr_NoMemory();
        }
        memcpy(fresh, bucket, sizeof(Bucket) + bucket->size);
        PyObject *objects[2];
        for (size_t offset = 0; offset < fresh->size; offset += layout->size(fresh->data + offset))
            for (int many = layout->objects(fresh->data + offset, objects); many--;)
                Py_INCREF(objects[many]);
    }
    other->room = self->room;
    other->form = self->form;
    return (PyObject *)other;
}

INLINE PyObject *
drain(Buckets *self, const Layout *layout, PyObject *number)
{
    Py_ssize_t budget = PyLong_AsSsize_t(number), removed = 0;
    if (budget == -1 && PyErr_Occurred())
        return NULL;
    while (removed < budget && get_count(self)) {
        Py_ssize_t last = get_size(self) - 1;
        Bucket *bucket = *find_bucket(self, last);
        if (bucket != NULL) {
            release_all(self, layout, bucket);
            removed += bucket->count;
            if (self->spread != NULL)
                self->spread->count -= bucket->count;
            drop_bucket(self, last);
        }
        if (last)
            shorten(self);
    }
    while (self->spread != NULL && !self->spread->count) {
        drop_bucket(self, self->spread->size - 1);
        shorten(self);
    }
    return PyLong_FromSsize_t(removed);
}

/* Replace elements that could be saved, or none, by `count` others. Return 0 with an exception. */
static int
load_entries(Buckets *self, const unsigned char *from, size_t size, size_t count)
{
    if (!resize(self, 0, size)) {
        PyErr_NoMemory();
        return 0;
    }
    self->only->count = count;
    memcpy(self->only->data, from, size);
    return 1;
}

static PyObject *
unpack(Buckets *self, PyObject *packed, int (*load)(PyObject *, const unsigned char *, size_t))
{
    if (!PyBytes_Check(packed) || get_count(self) || self->spread != NULL) {
        PyErr_SetString(PyExc_TypeError, "unpack takes bytes, and there must be no elements yet");
        return NULL;
    }
    const unsigned char *from = (unsigned char *)PyBytes_AS_STRING(packed);
    return load((PyObject *)self, from, PyBytes_GET_SIZE(packed)) ? Py_NewRef(Py_None) : NULL;
}

static Py_ssize_t
buckets_length(Buckets *self)
{
    return get_count(self);
}

static PyObject *
buckets_sizeof(Buckets *self, PyObject *unused)
{
    return PyLong_FromSsize_t(Py_TYPE(self)->tp_basicsize + self->room);
}

static PyObject *
buckets_size(Buckets *self, void *closure)
{
    return PyLong_FromSsize_t(get_size(self));
}

static PyObject *
buckets_mask(Buckets *self, void *closure)
{
    return PyLong_FromSsize_t(get_mask(self));
}

static PyGetSetDef buckets_getters[] = {
    {"size", (getter)buckets_size, NULL, NULL, NULL},
    {"mask", (getter)buckets_mask, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};
