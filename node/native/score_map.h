/* The scores of a large sorted set by member: score_map.py describes them. Each member is an entry
   in a bucket:

       tag: a byte of the member's hash
       the score: a double
       a pointer to the member, a bytes object that the ranking shares */

enum { SCORE_PLACE = 1, MEMBER_PLACE = SCORE_PLACE + sizeof(double) };
enum { SCORE_ENTRY = MEMBER_PLACE + sizeof(PyObject *) };

static size_t
score_entry_size(const unsigned char *entry)
{
    return SCORE_ENTRY;
}

static Py_hash_t
score_entry_hash(const unsigned char *entry)
{
    return PyObject_Hash(load_object(entry + MEMBER_PLACE));
}

static PyObject *
score_entry_name(const unsigned char *entry)
{
    return refer_to(load_object(entry + MEMBER_PLACE));
}

static int
score_entry_objects(const unsigned char *entry, PyObject **found)
{
    found[0] = load_object(entry + MEMBER_PLACE);
    return 1;
}

static const Layout score_layout = {
    score_entry_size,
    score_entry_hash,
    score_entry_name,
    score_entry_objects,
};

/* Find the entry of a member, or NULL, and its bucket. Return 0 with an exception. */
static int
seek_score(Buckets *self, PyObject *member, Py_ssize_t *at, unsigned char **entry)
{
    if (!PyBytes_Check(member)) {
        PyErr_SetString(PyExc_TypeError, "a member must be bytes");
        return 0;
    }
    Py_hash_t hash = PyObject_Hash(member);
    unsigned char tag = (uint64_t)hash >> 56;
    *at = self->spread == NULL ? 0 : locate(self, hash);
    *entry = NULL;
    Bucket *bucket = *find_bucket(self, *at);
    if (bucket == NULL)
        return 1;
    size_t size = PyBytes_GET_SIZE(member);
    for (unsigned char *each = bucket->data; each < bucket->data + bucket->size;
         each += SCORE_ENTRY) {
        if (*each != tag)
            continue;
        PyObject *own = load_object(each + MEMBER_PLACE);
        if (own == member
            || ((size_t)PyBytes_GET_SIZE(own) == size
                && !memcmp(PyBytes_AS_STRING(own), PyBytes_AS_STRING(member), size))) {
            *entry = each;
            return 1;
        }
    }
    return 1;
}

static double
read_entry_score(const unsigned char *entry)
{
    double score;
    memcpy(&score, entry + SCORE_PLACE, sizeof score);
    return score;
}

static int
score_map_contains(Buckets *self, PyObject *member)
{
    Py_ssize_t at;
    unsigned char *entry;
    return seek_score(self, member, &at, &entry) ? entry != NULL : -1;
}

static PyObject *
score_map_get(Buckets *self, PyObject *member)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!seek_score(self, member, &at, &entry))
        return NULL;
    return entry == NULL ? Py_NewRef(Py_None) : PyFloat_FromDouble(read_entry_score(entry));
}

/* Add a member, which must be new, to its bucket. Return 0 with an exception. */
static int
add_score(Buckets *self, Py_ssize_t at, double score, PyObject *member)
{
    Bucket *bucket = *find_bucket(self, at);
    unsigned char *entry = splice(self, at, bucket == NULL ? 0 : bucket->size, 0, SCORE_ENTRY);
    if (entry == NULL)
        return 0;
    *entry = (uint64_t)PyObject_Hash(member) >> 56;
    memcpy(entry + SCORE_PLACE, &score, sizeof score);
    memcpy(entry + MEMBER_PLACE, &member, sizeof member);
    hold(self, member);
    grow(self, &score_layout, at);
    return 1;
}

/* Set the score of a member. Return 0 with an exception. */
static int
put_score(Buckets *self, double score, PyObject *member)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!seek_score(self, member, &at, &entry))
        return 0;
    if (entry == NULL)
        return add_score(self, at, score, member);
    memcpy(entry + SCORE_PLACE, &score, sizeof score);
    return 1;
}

/* Remove a member. Return 0 with an exception. */
static int
drop_score(Buckets *self, PyObject *member)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!seek_score(self, member, &at, &entry))
        return 0;
    if (entry == NULL) {
        PyErr_SetObject(PyExc_KeyError, member);
        return 0;
    }
    PyObject *own = load_object(entry + MEMBER_PLACE);
    cut(self, at, entry, SCORE_ENTRY);
    release(self, own);
    return 1;
}

static PyObject *
score_map_put(Buckets *self, PyObject *const *arguments, Py_ssize_t count)
{
    double score;
    if (!read_scores(arguments, count, 1, 1, &score) || !put_score(self, score, arguments[1]))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *
score_map_fill(Buckets *self, PyObject *source)
{
    if (!PyDict_Check(source)) {
        PyErr_SetString(PyExc_TypeError, "fill takes a dict");
        return NULL;
    }
    reserve(self, PyDict_GET_SIZE(source));
    PyObject *member, *score;
    for (Py_ssize_t at = 0; PyDict_Next(source, &at, &member, &score);)
        if (!check_item(member, score) || !put_score(self, PyFloat_AS_DOUBLE(score), member))
            return NULL;
    settle(self);
    Py_RETURN_NONE;
}

static PyObject *
score_map_delete(Buckets *self, PyObject *member)
{
    return drop_score(self, member) ? Py_NewRef(Py_None) : NULL;
}

static PyObject *
score_map_names(Buckets *self, PyObject *number)
{
    Py_ssize_t first, end, at = 0, count = choose(self, number, &first, &end);
    PyObject *found = count < 0 ? NULL : PyList_New(count);
    for (; found != NULL && first < end; first++) {
        const Bucket *bucket = *find_bucket(self, first);
        for (size_t offset = 0; bucket != NULL && offset < bucket->size; offset += SCORE_ENTRY)
            PyList_SET_ITEM(found, at++, score_entry_name(bucket->data + offset));
    }
    return found;
}

static PyObject *
score_map_draw(Buckets *self, PyObject *number)
{
    Py_ssize_t at;
    unsigned char *entry;
    if (!draw(self, &score_layout, number, &at, &entry))
        return NULL;
    return entry == NULL ? Py_NewRef(Py_None) : score_entry_name(entry);
}

static PyObject *
score_map_copy(Buckets *self, PyObject *unused)
{
    return copy(self, &score_layout);
}

static PyObject *
score_map_drain(Buckets *self, PyObject *number)
{
    return drain(self, &score_layout, number);
}

static void
score_map_dealloc(Buckets *self)
{
    destroy(self, &score_layout);
}

static PyMethodDef score_map_methods[] = {
    {"get", (PyCFunction)score_map_get, METH_O, NULL},
    {"put", (PyCFunction)(void (*)(void))score_map_put, METH_FASTCALL, NULL},
    {"fill", (PyCFunction)score_map_fill, METH_O, NULL},
    {"delete", (PyCFunction)score_map_delete, METH_O, NULL},
    {"names", (PyCFunction)score_map_names, METH_O, NULL},
    {"draw", (PyCFunction)score_map_draw, METH_O, NULL},
    {"copy", (PyCFunction)score_map_copy, METH_NOARGS, NULL},
    {"drain", (PyCFunction)score_map_drain, METH_O, NULL},
    {"__sizeof__", (PyCFunction)buckets_sizeof, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef score_map_members[] = {
    {"room", T_PYSSIZET, offsetof(Buckets, room), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PySequenceMethods score_map_sequence = {
    .sq_length = (lenfunc)buckets_length,
    .sq_contains = (objobjproc)score_map_contains,
};

static PyTypeObject ScoreMapType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.ScoreMap",
    .tp_basicsize = sizeof(Buckets),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = make_buckets,
    .tp_dealloc = (destructor)score_map_dealloc,
    .tp_as_sequence = &score_map_sequence,
    .tp_methods = score_map_methods,
    .tp_members = score_map_members,
    .tp_getset = buckets_getters,
};
